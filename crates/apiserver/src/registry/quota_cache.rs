//! A cache of parsed quotas. It pays off because every write in a namespace is charged to the same few quotas.

use crate::cache::reflector::Decoder;
use crate::registry::kinds::Kind;
use bytes::Bytes;
use kybern_api::quota::Quota;
use kybern_json::Value;
use kybern_store::model::KeyValue;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Caches the parsed quotas by key and revision.
#[derive(Debug, Default)]
pub struct QuotaCache(Mutex<HashMap<Bytes, (u64, Arc<Quota>)>>);

impl QuotaCache {
    /// Maximum number of entries; few clusters reach it. A full cache is cleared.
    const MAX_ENTRIES: usize = 4096;

    /// Returns the parsed quota for a store entry. If the entry cannot be decoded, returns the quota's last decodable
    /// state, or `None` if this server has never seen one.
    pub(super) fn read(&self, quota_kind: &Kind, entry: &KeyValue) -> Option<Arc<Quota>> {
        if let Some((revision, quota)) = self.0.lock().get(&entry.key)
            && *revision == entry.mod_revision
        {
            return Some(quota.clone());
        }
        let Some(tree) = decode_tree(quota_kind, entry) else {
            // This is not cached, because the entry may become decodable when a missing encryption key arrives.
            return last_decodable_tree(quota_kind, entry).map(|tree| Arc::new(Quota::from_object(&tree)));
        };
        let quota = Arc::new(Quota::from_object(&tree));
        let mut cache = self.0.lock();
        if cache.len() >= Self::MAX_ENTRIES {
            cache.clear();
        }
        cache.insert(entry.key.clone(), (entry.mod_revision, quota.clone()));
        Some(quota)
    }
}

/// Decodes a stored entry.
pub(super) fn decode_tree(kind: &Kind, entry: &KeyValue) -> Option<Value> {
    kind.decoder.decode(entry)?.tree().ok()
}

/// Returns the state that the watch cache keeps for the object in an undecodable entry, if any.
pub(super) fn last_decodable_tree(kind: &Kind, entry: &KeyValue) -> Option<Value> {
    kind.cache.get(&kind.cache.keys().suffix_of(&entry.key))?.tree().ok()
}
