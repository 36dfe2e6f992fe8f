//! A task that watches the store and keeps all caches up to date.

use crate::cache::kind::{KindCache, StoredValue};
use crate::cache::window::WindowLimits;
use crate::registry::keys::{ROOT, resource_prefix};
use arc_swap::ArcSwap;
use bytes::Bytes;
use kybern_api::environment::Clock;
use kybern_api::object::Object;
use kybern_store::model::{Event, KeyValue, WatchItem};
use kybern_store::store::{Error, Store, View, Watch};
use kybern_supervise::{catch_unwind, restart_on_panic};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Interval in seconds at which old changes are dropped from all caches. Otherwise a cache would drop them only when
/// its kind changes. Undecodable objects are retried at the same interval.
const PRUNE_INTERVAL_SECONDS: i64 = 30;

/// The number of revisions at the start of the store's history that each attempt to load the caches leaves out. A busy
/// store may drop them during the attempt.
const SKIPPED_REVISIONS: [u64; 3] = [0, 2_048, 16_384];

/// The revision that the caches have reached.
pub struct Position {
    revision: u64,
    /// The changes after the revision, if they are already watched.
    watch: Option<Box<dyn Watch>>,
}

impl Position {
    fn at(revision: u64) -> Self {
        Self { revision, watch: None }
    }
}

impl std::fmt::Debug for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Position").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// Decodes stored values: decrypts them if the kind is encrypted at rest, and parses their metadata.
pub trait Decoder: Send + Sync {
    /// Returns the object, or `None` (and logs an error) if the value cannot be decoded.
    fn decode(&self, entry: &KeyValue) -> Option<Object>;
}

struct CacheEntry {
    cache: Arc<KindCache>,
    decoder: Arc<dyn Decoder>,
}

type CachesByPrefix = HashMap<Bytes, Arc<CacheEntry>>;

/// Samples of the applied revision, as (time in seconds, revision), oldest first.
#[derive(Default)]
struct PastRevisions(VecDeque<(i64, u64)>);

impl PastRevisions {
    /// Records the revision at `now`. Returns the newest recorded revision that is older than the age limit for a
    /// cache's window of recent changes.
    fn add(&mut self, now: i64, revision: u64) -> Option<u64> {
        let is_expired = |sample: &(i64, u64)| now - sample.0 > WindowLimits::default().max_age_seconds;
        self.0.push_back((now, revision));
        while self.0.get(1).is_some_and(is_expired) {
            self.0.pop_front();
        }
        self.0.front().filter(|sample| is_expired(sample)).map(|sample| sample.1)
    }
}

/// The caches of all kinds, and the revision that all of them have reached.
pub struct Caches {
    table: ArcSwap<CachesByPrefix>,
    applied_revision: watch::Sender<u64>,
    oldest_listable_revision: AtomicU64,
    clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for Caches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caches").field("applied", &*self.applied_revision.borrow()).finish_non_exhaustive()
    }
}

impl Caches {
    /// Creates an empty set of caches.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            table: ArcSwap::default(),
            applied_revision: watch::Sender::new(0),
            oldest_listable_revision: AtomicU64::new(0),
            clock,
        }
    }

    /// Adds the cache of a kind. It is filled when the reflector starts or restarts.
    pub fn add(&self, cache: Arc<KindCache>, decoder: Arc<dyn Decoder>) {
        let entry = Arc::new(CacheEntry { cache, decoder });
        self.table.rcu(|table| {
            let mut table = CachesByPrefix::clone(table);
            table.insert(entry.cache.keys().prefix().clone(), entry.clone());
            table
        });
    }

    /// Adds the cache of a kind while the reflector is running, and fills it with the kind's existing objects.
    pub(crate) fn add_filled(&self, cache: Arc<KindCache>, decoder: Arc<dyn Decoder>, store: &dyn Store) {
        self.add(cache.clone(), decoder.clone());
        cache.fill(|| {
            let view = store.view();
            (decoded_objects(&cache, decoder.as_ref(), view.as_ref()).collect(), view.revision())
        });
    }

    /// Drops the changes of all kinds that are older than `max_age_seconds`, ahead of their time.
    pub(crate) fn shorten_windows(&self, max_age_seconds: i64) {
        let later = self.clock.now().as_second() + WindowLimits::default().max_age_seconds - max_age_seconds;
        self.table.load().values().for_each(|entry| entry.cache.drop_old_changes(later));
    }

    /// Removes a cache.
    pub(crate) fn remove(&self, cache: &Arc<KindCache>) {
        self.table.rcu(|table| {
            let mut table = CachesByPrefix::clone(table);
            let prefix = cache.keys().prefix();
            if table.get(prefix).is_some_and(|entry| Arc::ptr_eq(&entry.cache, cache)) {
                table.remove(prefix);
            }
            table
        });
    }

    /// Returns the revision up to which all caches are complete.
    pub fn applied_revision(&self) -> u64 {
        *self.applied_revision.borrow()
    }

    /// Returns the oldest revision whose state may be listed. The cache of a kind that rarely changes could serve older
    /// states, but clients expect every continue token to expire eventually.
    pub fn oldest_listable_revision(&self) -> u64 {
        self.oldest_listable_revision.load(Ordering::Relaxed)
    }

    /// Waits until all caches are complete up to `revision`. Returns false if that takes longer than `timeout`.
    pub async fn wait_applied(&self, revision: u64, timeout: Duration) -> bool {
        if self.applied_revision() >= revision {
            return true;
        }
        tokio::time::timeout(timeout, self.wait_until_applied(revision)).await.is_ok()
    }

    /// Waits until all caches are complete up to `revision`.
    pub async fn wait_until_applied(&self, revision: u64) {
        // The sender is a field of `self`, so this cannot fail.
        self.applied_revision.subscribe().wait_for(|r| *r >= revision).await.ok();
    }

    /// Applies all changes after `loaded` until the store stops. Reloads the caches if they fall behind the store's
    /// history, and after a panic, which may have left a revision partly applied.
    pub async fn run(&self, store: Arc<dyn Store>, loaded: Position) {
        let (store, mut loaded) = (store.as_ref(), Some(loaded));
        let start = move || {
            let position = loaded.take().unwrap_or_else(|| Position::at(self.fill_all(store.view().as_ref())));
            self.apply_changes_until_stopped(store, position)
        };
        restart_on_panic("watch-cache", start).await;
    }

    async fn apply_changes_until_stopped(&self, store: &dyn Store, mut position: Position) {
        loop {
            let (start_revision, was_watching) = (position.revision, position.watch.is_some());
            position = Position::at(match self.apply_changes(store, position).await {
                Error::Stopped => return,
                // The watch's queue has overflowed, but the history may still have the missing changes.
                Error::Lagged if was_watching || self.applied_revision() > start_revision => self.applied_revision(),
                error => {
                    tracing::debug!(%error, "the watch of the store fell behind; reloading the caches");
                    let _loading = store.begin_loading();
                    self.fill_all(store.view().as_ref())
                }
            });
        }
    }

    /// Fills all caches for the first time. They start at the oldest revision in the store's history, so that clients
    /// can resume their watches after a server restart, or at the current revision if there is no history.
    pub fn load(&self, store: &dyn Store) -> Position {
        for skipped_revisions in SKIPPED_REVISIONS {
            let revision = store.oldest_revision() + skipped_revisions;
            // The watch comes first, because the history moves on while the caches are filled.
            if let Ok(watch) = store.watch(Bytes::from_static(ROOT), revision + 1)
                && let Ok(view) = store.view_at(revision)
            {
                return Position { revision: self.fill_all(view.as_ref()), watch: Some(watch) };
            }
        }
        Position::at(self.fill_all(store.view().as_ref()))
    }

    /// Fills all caches from a view of the store and returns the view's revision. After the reflector has fallen
    /// behind, pass the current view, not the oldest, for two reasons: under load, the next commit would drop the
    /// oldest revision, and clients have already been served newer state.
    fn fill_all(&self, view: &dyn View) -> u64 {
        let revision = view.revision();
        for entry in self.table.load().values() {
            entry.cache.reset(decoded_objects(&entry.cache, entry.decoder.as_ref(), view), revision);
        }
        self.applied_revision.send_replace(revision);
        revision
    }

    async fn apply_changes(&self, store: &dyn Store, Position { revision: start_revision, watch }: Position) -> Error {
        let mut watch = match watch.map_or_else(|| store.watch(Bytes::from_static(ROOT), start_revision + 1), Ok) {
            Ok(w) => w,
            // There was no write after `start_revision`, so watch from the next write (which revision 0 requests). If a
            // write has happened in the meantime, the watch would miss it, so the caches must be reloaded.
            Err(Error::FutureRevision(_)) => match store.watch(Bytes::from_static(ROOT), 0) {
                Ok(_) if store.view().revision() > start_revision => return Error::Lagged,
                Ok(w) => w,
                Err(e) => return e,
            },
            Err(e) => return e,
        };
        let mut has_caught_up = false;
        let mut last_pruned = self.clock.now().as_second();
        let mut past_revisions = PastRevisions::default();
        loop {
            if !has_caught_up && self.applied_revision() >= store.view().revision() {
                // From now on, the caches' own windows of recent changes serve the clients.
                store.shrink_replay_window();
                has_caught_up = true;
            }
            let revision = match watch.next().await {
                Ok(WatchItem::Events(revision, events)) => {
                    self.apply(revision, &events);
                    revision
                }
                Ok(WatchItem::Progress(revision)) => revision,
                Err(e) => return e,
            };
            let now = self.clock.now().as_second();
            if now - last_pruned >= PRUNE_INTERVAL_SECONDS {
                for CacheEntry { cache, decoder } in self.table.load().values().map(Arc::as_ref) {
                    cache.drop_old_changes(now);
                    cache.retry_undecodable(&|entry| try_decode(decoder.as_ref(), entry), revision);
                }
                if let Some(expired_revision) = past_revisions.add(now, revision) {
                    self.oldest_listable_revision.fetch_max(expired_revision, Ordering::Relaxed);
                }
                last_pruned = now;
            }
            self.applied_revision.send_if_modified(|applied_revision| {
                let advanced = revision > *applied_revision;
                *applied_revision = revision.max(*applied_revision);
                advanced
            });
        }
    }

    fn apply(&self, revision: u64, events: &[Event]) {
        let table = self.table.load();
        let now = self.clock.now().as_second();
        let mut rest = events;
        while let Some(first) = rest.first() {
            // Consecutive events for the same kind are applied together. Few transactions change several kinds.
            let prefix = resource_prefix(&first.key);
            let same_kind_count = rest.iter().take_while(|e| resource_prefix(&e.key) == prefix).count();
            let (same_kind_events, others) = rest.split_at(same_kind_count);
            rest = others;
            let Some(cache_entry) = prefix.and_then(|p| table.get(p)) else { continue };
            let changes = same_kind_events.iter().map(|event| {
                let value = match &event.current {
                    Some(entry) => decode_entry(cache_entry.decoder.as_ref(), entry),
                    None => StoredValue::Deleted,
                };
                (cache_entry.cache.keys().suffix_of(&event.key), value)
            });
            cache_entry.cache.apply(changes, revision, now);
            cache_entry.cache.notifier.notify();
        }
    }

    /// Returns the cache for the kind that is stored under this key prefix.
    pub fn find(&self, prefix: &[u8]) -> Option<Arc<KindCache>> {
        self.table.load().get(prefix).map(|entry| entry.cache.clone())
    }
}

/// Decodes a kind's objects from a view of the store, and pairs each with its key suffix.
fn decoded_objects<'a>(
    cache: &'a KindCache,
    decoder: &'a dyn Decoder,
    view: &dyn View,
) -> impl Iterator<Item = (Bytes, StoredValue)> + 'a {
    let prefix = cache.keys().prefix();
    let (entries, _) = view.range(prefix, &prefix_range_end(prefix), 0);
    entries.into_iter().map(move |e| (cache.keys().suffix_of(&e.key), decode_entry(decoder, &e)))
}

/// Decodes a value. If the decoder panics, the value counts as undecodable. Otherwise every reload would panic on the
/// same value, and one object would stop the caches of all kinds.
fn try_decode(decoder: &dyn Decoder, entry: &KeyValue) -> Option<Object> {
    catch_unwind("watch-cache-decoder", || decoder.decode(entry)).flatten()
}

fn decode_entry(decoder: &dyn Decoder, entry: &KeyValue) -> StoredValue {
    try_decode(decoder, entry).map_or_else(|| StoredValue::Undecodable(entry.clone()), StoredValue::Decoded)
}

/// Returns the first key after all keys that start with `prefix`, which must end with `/`.
pub fn prefix_range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::keys::Keys;
    use kybern_api::environment::SystemClock;
    use kybern_store::Retention;
    use kybern_store::memory::MemoryStore;
    use kybern_store::model::{Op, Txn};
    use std::sync::atomic::AtomicBool;

    struct NoopDecoder;

    impl Decoder for NoopDecoder {
        fn decode(&self, _: &KeyValue) -> Option<Object> {
            None
        }
    }

    #[tokio::test]
    async fn caches_that_fell_behind_reload_the_current_state() {
        let store = MemoryStore::with_retention(Retention { bytes: 3_000, age: Duration::from_secs(300) });
        for _ in 0..100 {
            let put =
                Op::Put { key: "/registry/x".into(), value: "v".into(), revision_offset: None, lease: 0, ttl: None };
            store.txn(Txn { ops: vec![put], ..Txn::default() }).await.expect("written");
        }
        let newest_revision = store.view().revision();
        let caches = Caches::new(Arc::new(SystemClock::default()));
        let pods = Arc::new(KindCache::new(Keys::new("", "pods", true), None, WindowLimits::default()));
        caches.add(pods.clone(), Arc::new(NoopDecoder));
        caches.load(store.as_ref());
        assert!(pods.oldest_revision() < newest_revision, "clients can resume their watches after a restart");
        let mut applied = caches.applied_revision.subscribe();
        tokio::select! {
            biased;
            // The store has already dropped the changes that followed revision 1.
            () = caches.run(store.clone(), Position::at(1)) => panic!("the store has not stopped"),
            changed = applied.changed() => changed.expect("the caches still exist"),
        }
        assert_eq!((pods.oldest_revision(), caches.applied_revision()), (newest_revision, newest_revision));
    }

    #[tokio::test]
    async fn writes_during_the_first_load_do_not_cost_the_history() {
        // In the second case, the writes also overflow the queue of the store's watch.
        for (retained_bytes, write_count) in [(3_000, 100), (100 << 20, 17_000)] {
            let store = MemoryStore::with_retention(Retention { bytes: retained_bytes, ..Retention::default() });
            let put =
                Op::Put { key: "/registry/x".into(), value: "v".into(), revision_offset: None, lease: 0, ttl: None };
            let write = async |count: usize| {
                for _ in 0..count {
                    store.txn(Txn { ops: vec![put.clone()], ..Txn::default() }).await.expect("written");
                }
                store.view().revision()
            };
            let caches = Caches::new(Arc::new(SystemClock::default()));
            let pods = Arc::new(KindCache::new(Keys::new("", "pods", true), None, WindowLimits::default()));
            caches.add(pods.clone(), Arc::new(NoopDecoder));
            let revision_at_start = write(100).await;
            let loaded = caches.load(store.as_ref());
            let newest_revision = write(write_count).await;
            tokio::select! {
                () = caches.run(store.clone(), loaded) => panic!("the store has not stopped"),
                () = caches.wait_until_applied(newest_revision) => {}
            }
            assert!(pods.oldest_revision() < revision_at_start, "{write_count} writes");
        }
    }

    /// Panics on the value `bad`.
    struct PanickingDecoder;

    impl Decoder for PanickingDecoder {
        fn decode(&self, entry: &KeyValue) -> Option<Object> {
            assert!(entry.value != "bad", "injected");
            Some(Object { metadata: Arc::default(), revision: entry.mod_revision, bytes: entry.value.clone() })
        }
    }

    /// Panics once after `should_panic` is set.
    #[derive(Default)]
    struct PanickingClock {
        should_panic: AtomicBool,
    }

    impl Clock for PanickingClock {
        fn now(&self) -> jiff::Timestamp {
            assert!(!self.should_panic.swap(false, Ordering::Relaxed), "injected");
            jiff::Timestamp::UNIX_EPOCH
        }
        fn monotonic(&self) -> std::time::Instant {
            SystemClock::default().monotonic()
        }
    }

    /// Runs a reflector while the pods `a` and `b` are written with the given values, and returns their cache. If
    /// `should_panic` is true, the reflector panics before it applies the first write.
    async fn reflect_pods(values: [&'static str; 2], should_panic: bool) -> Arc<KindCache> {
        let (store, clock) = (MemoryStore::with_retention(Retention::default()), Arc::new(PanickingClock::default()));
        let caches = Caches::new(clock.clone());
        let pods = Arc::new(KindCache::new(Keys::new("", "pods", true), None, WindowLimits::default()));
        caches.add(pods.clone(), Arc::new(PanickingDecoder));
        let loaded = caches.load(store.as_ref());
        let write_pods = async {
            clock.should_panic.store(should_panic, Ordering::Relaxed);
            for (name, value) in ["a", "b"].into_iter().zip(values) {
                let key = pods.keys().object_key("default", name);
                let put = Op::Put { key, value: value.into(), revision_offset: None, lease: 0, ttl: None };
                store.txn(Txn { ops: vec![put], ..Txn::default() }).await.expect("written");
                caches.wait_until_applied(store.view().revision()).await;
            }
        };
        tokio::select! {
            biased;
            () = caches.run(store.clone(), loaded) => panic!("the store has not stopped"),
            () = write_pods => {}
        }
        pods
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_panic_the_caches_are_reloaded_and_follow_the_store_again() {
        let should_panic = true;
        let pods = reflect_pods(["good", "good"], should_panic).await;
        assert!(pods.get(b"default/a").is_some() && pods.get(b"default/b").is_some());
        assert_eq!(kybern_supervise::panic_counts()["watch-cache"], 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_the_decoder_affects_only_its_object() {
        let should_panic = false;
        let pods = reflect_pods(["bad", "good"], should_panic).await;
        assert!(pods.snapshot(0).check_decodable("default/", Some("a")).is_err());
        assert!(pods.get(b"default/b").is_some());
    }
}
