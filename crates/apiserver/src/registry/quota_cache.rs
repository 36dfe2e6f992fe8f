//! A cache of parsed quotas. It pays off because every write in a namespace is charged to the same few quotas.

use crate::cache::reflector::Decoder;
use crate::registry::kinds::Kind;
use bytes::Bytes;
use kybern_api::error::Status;
use kybern_api::quota::Quota;
use kybern_json::Value;
use kybern_raftstore::model::KeyValue;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Caches the parsed quotas by key and revision.
#[derive(Debug, Default)]
pub struct QuotaCache(Mutex<HashMap<Bytes, (u64, Arc<Quota>)>>);

impl QuotaCache {
    /// Maximum number of entries; few clusters reach it. A full cache is cleared.
    const MAX_ENTRIES: usize = 4096;

    /// Returns the parsed quota for a store entry.
    ///
    /// # Errors
    /// 500 if it cannot be decoded.
    pub(super) fn read(&self, quota_kind: &Kind, entry: &KeyValue) -> Result<Arc<Quota>, Status> {
        if let Some((revision, quota)) = self.0.lock().get(&entry.key)
            && *revision == entry.mod_revision
        {
            return Ok(quota.clone());
        }
        let quota = Arc::new(Quota::from_object(&decode_tree(quota_kind, entry)?));
        let mut cache = self.0.lock();
        if cache.len() >= Self::MAX_ENTRIES {
            cache.clear();
        }
        cache.insert(entry.key.clone(), (entry.mod_revision, quota.clone()));
        Ok(quota)
    }
}

/// Decodes a stored entry.
pub(super) fn decode_tree(kind: &Kind, entry: &KeyValue) -> Result<Value, Status> {
    let object = kind.decoder.decode(entry).ok_or_else(|| Status::internal("cannot decode a stored object"))?;
    object.tree().map_err(|e| Status::internal(e.to_string()))
}
