//! A size-limited cache of converted objects, keyed by revision. It also tracks the webhook calls in progress.

use crate::registry::kinds::Resource;
use kybern_api::error::Status;
use kybern_api::object::Object;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// Maximum size in bytes of the `recent` objects. When they exceed it, they replace the `older` objects, so the cache
/// holds about twice this size.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// Approximate memory overhead of an object in addition to its JSON, in bytes.
const OVERHEAD: usize = 512;

/// Identifies one revision of an object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The unique number that this server has assigned to the kind. It changes when the kind's definition changes.
    kind_id: u32,
    revision: u64,
    uid: SmolStr,
}

impl Key {
    pub(super) fn new(resource: &Resource, object: &Object) -> Self {
        Self { kind_id: resource.kind.id, revision: object.revision, uid: object.metadata.uid.clone() }
    }
}

/// The converted objects of all kinds.
pub(crate) struct ConversionCache(Mutex<State>);

#[derive(Default)]
struct State {
    max_bytes: usize,
    recent: HashMap<Key, Object>,
    recent_bytes: usize,
    older: HashMap<Key, Object>,
    pending: HashMap<Key, Arc<PendingConversion>>,
}

impl State {
    fn get(&mut self, key: &Key) -> Option<Object> {
        if let Some(object) = self.recent.get(key) {
            return Some(object.clone());
        }
        let object = self.older.remove(key)?;
        self.insert(key.clone(), object.clone());
        Some(object)
    }

    fn insert(&mut self, key: Key, object: Object) {
        self.recent_bytes += object.bytes.len() + OVERHEAD;
        self.recent.insert(key, object);
        if self.recent_bytes > self.max_bytes {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
    }
}

/// A conversion in progress, which other requests may wait for.
#[derive(Debug, Default)]
pub(super) struct PendingConversion {
    done: CancellationToken,
    failure: OnceLock<Status>,
}

impl PendingConversion {
    /// Waits for the call to finish. Its objects are then in the cache, unless they have already been evicted.
    ///
    /// # Errors
    /// The error that the call failed with, so that waiting requests do not call a failing webhook again.
    pub(super) async fn wait(&self) -> Result<(), Status> {
        self.done.cancelled().await;
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// The objects that one request converts on behalf of all requests. If the claim is dropped without a result, the
/// waiting requests convert the objects themselves.
pub(super) struct Claim<'c> {
    cache: &'c ConversionCache,
    call: Arc<PendingConversion>,
    keys: Vec<Key>,
    indexes: Vec<usize>,
    other_call: Option<Arc<PendingConversion>>,
}

impl ConversionCache {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self(Mutex::new(State { max_bytes, ..State::default() }))
    }

    /// Fills `converted` from the cache, and claims the missing objects that no other request is converting.
    pub(super) fn claim(&self, keys: &[Key], converted: &mut [Option<Object>]) -> Claim<'_> {
        let call = Arc::<PendingConversion>::default();
        let mut claim = Claim { cache: self, call, keys: Vec::new(), indexes: Vec::new(), other_call: None };
        let mut state = self.0.lock();
        for (index, (key, slot)) in keys.iter().zip(converted).enumerate().filter(|(_, (_, slot))| slot.is_none()) {
            *slot = state.get(key);
            if slot.is_some() {
                continue;
            }
            match state.pending.get(key) {
                Some(other_call) if Arc::ptr_eq(other_call, &claim.call) => {}
                Some(other_call) => claim.other_call = Some(other_call.clone()),
                None => {
                    state.pending.insert(key.clone(), claim.call.clone());
                    claim.keys.push(key.clone());
                    claim.indexes.push(index);
                }
            }
        }
        claim
    }
}

impl Claim<'_> {
    /// Returns the indexes of the objects to convert.
    pub(super) fn indexes(&self) -> &[usize] {
        &self.indexes
    }

    /// Returns another request's call that converts some of the remaining objects.
    pub(super) fn other_call(&self) -> Option<Arc<PendingConversion>> {
        self.other_call.clone()
    }

    /// Stores the result in `converted` and in the cache, and wakes the requests that wait for it.
    pub(super) fn finish(
        self,
        result: Result<Vec<Object>, Status>,
        converted: &mut [Option<Object>],
    ) -> Result<(), Status> {
        let objects = result.inspect_err(|status| drop(self.call.failure.set(status.clone())))?;
        let mut state = self.cache.0.lock();
        for ((key, index), object) in self.keys.iter().zip(&self.indexes).zip(objects) {
            converted[*index] = Some(object.clone());
            state.insert(key.clone(), object);
        }
        Ok(())
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if self.keys.is_empty() {
            return;
        }
        let mut state = self.cache.0.lock();
        for key in &self.keys {
            state.pending.remove(key);
        }
        drop(state);
        self.call.done.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn key(revision: u64) -> Key {
        Key { kind_id: 1, revision, uid: "u".into() }
    }

    fn object(revision: u64, size: usize) -> Object {
        Object { metadata: Arc::default(), revision, bytes: Bytes::from(vec![0; size]).into() }
    }

    #[tokio::test]
    async fn concurrent_requests_share_one_conversion() {
        let cache = ConversionCache::new(MAX_BYTES);
        let (mut first_slots, mut second_slots) = (vec![None, None], vec![None]);
        let claim = cache.claim(&[key(1), key(1)], &mut first_slots);
        assert_eq!(claim.indexes(), [0], "an object that is requested twice is converted once");
        let second_claim = cache.claim(&[key(1)], &mut second_slots);
        let call = second_claim.other_call().expect("the first call");
        drop(second_claim);
        claim.finish(Ok(vec![object(1, 1)]), &mut first_slots).expect("an object");
        call.wait().await.expect("an object");
        cache.claim(&[key(1), key(1)], &mut first_slots);
        cache.claim(&[key(1)], &mut second_slots);
        assert!(first_slots.iter().chain(&second_slots).all(Option::is_some));
    }

    #[tokio::test]
    async fn waiters_fail_if_the_call_fails_but_not_if_it_is_cancelled() {
        let cache = ConversionCache::new(MAX_BYTES);
        let mut slots = vec![None];
        for fails in [true, false] {
            let claim = cache.claim(&[key(1)], &mut slots);
            let call = cache.claim(&[key(1)], &mut slots).other_call().expect("a call");
            if fails {
                claim.finish(Err(Status::internal("down")), &mut slots).expect_err("a failure");
            } else {
                drop(claim);
            }
            assert_eq!(call.wait().await.is_err(), fails);
        }
    }

    #[test]
    fn memory_is_bounded_and_recently_used_objects_are_kept() {
        let cache = ConversionCache::new(MAX_BYTES);
        let size = MAX_BYTES / 4;
        for revision in 0..20 {
            let mut slot = vec![None];
            let claim = cache.claim(&[key(revision)], &mut slot);
            claim.finish(Ok(vec![object(revision, size)]), &mut slot).expect("an object");
            let mut reused_slot = vec![None];
            cache.claim(&[key(0)], &mut reused_slot);
            assert!(reused_slot[0].is_some(), "{revision}");
        }
        let state = cache.0.lock();
        assert!(state.recent.len() + state.older.len() <= 9);
        assert!(state.pending.is_empty());
    }
}
