//! The in-memory form of an object: its bytes plus a small amount of parsed metadata. No other parsed form is ever
//! cached.

use crate::codec;
use crate::table_cells::CachedRow;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::sync::Arc;

/// An owner reference, with the fields that controllers and the garbage collector need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnerRef {
    /// `group/version` of the owner.
    pub api_version: SmolStr,
    /// Kind of the owner.
    pub kind: SmolStr,
    /// Name of the owner.
    pub name: SmolStr,
    /// UID of the owner.
    pub uid: SmolStr,
    /// True when the owner is the object's managing controller.
    #[serde(default)]
    pub controller: bool,
    /// True when the reference blocks the owner's foreground deletion.
    #[serde(default)]
    pub block_owner_deletion: bool,
}

/// The metadata that is parsed once, when a write is committed, and kept with the object's bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectMeta {
    /// metadata.name
    pub name: SmolStr,
    /// metadata.namespace; empty for cluster-scoped objects.
    pub namespace: SmolStr,
    /// metadata.uid
    pub uid: SmolStr,
    /// metadata.generation; 0 for kinds without one.
    pub generation: i64,
    /// metadata.creationTimestamp, seconds since the epoch.
    pub creation_timestamp: i64,
    /// metadata.deletionTimestamp, seconds since the epoch, while the object is being deleted.
    pub deletion_timestamp: Option<i64>,
    /// metadata.labels, sorted by key.
    pub labels: Vec<(SmolStr, SmolStr)>,
    /// metadata.ownerReferences
    pub owner_references: Vec<OwnerRef>,
    /// metadata.finalizers
    pub finalizers: Vec<SmolStr>,
    /// The values of the fields that field selectors can match (other than metadata.name and metadata.namespace), in
    /// the order of the kind's [`crate::kind::KindDef::selectable_fields`].
    pub selectable_fields: Vec<SmolStr>,
    /// The object's row in a Table response (as printed by `kubectl get`), cached when it is first requested.
    pub table_row: CachedRow,
}

impl ObjectMeta {
    /// Returns the value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        let found = self.labels.binary_search_by(|(k, _)| k.as_str().cmp(key));
        found.ok().map(|index| self.labels[index].1.as_str())
    }
    /// Returns the owner reference to the managing controller.
    pub fn controller(&self) -> Option<&OwnerRef> {
        self.owner_references.iter().find(|o| o.controller)
    }
    /// Returns `namespace/name`, or the name of a cluster-scoped object.
    pub fn key(&self) -> String {
        if self.namespace.is_empty() { self.name.to_string() } else { format!("{}/{}", self.namespace, self.name) }
    }
}

/// An object as it is stored, listed and watched.
///
/// `bytes` is one JSON object that begins with `{"metadata":{`, without `kind` and `apiVersion` (see
/// [`crate::kind::ServedVersion::prefix`]), and with `metadata.resourceVersion` filled in. Cloning is cheap: it only
/// increments two reference counts.
#[derive(Debug, Clone)]
pub struct Object {
    /// The parsed metadata.
    pub metadata: Arc<ObjectMeta>,
    /// metadata.resourceVersion: the revision of the last write.
    pub revision: u64,
    /// The JSON.
    pub bytes: Bytes,
}

impl Object {
    /// Decodes the object into `T`, which may declare only some of the fields. Callers should not cache the result.
    /// `metadata.managedFields` is left out, because no component reads it, an update that omits it preserves it, and
    /// it can make up half of an object.
    ///
    /// # Errors
    /// When `T` does not match the stored JSON.
    pub fn deserialize<T: serde::de::DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        let stripped = codec::without_managed_fields(&self.bytes);
        serde_json::from_slice(stripped.as_deref().unwrap_or(&self.bytes))
    }
    /// Decodes the object into a JSON tree, for code that modifies it or handles any kind.
    ///
    /// # Errors
    /// When the bytes are not JSON, which indicates a bug in the store.
    pub fn tree(&self) -> Result<serde_json::Value, serde_json::Error> {
        serde_json::from_slice(&self.bytes)
    }
}

/// The type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EventType {
    /// The object was created, or started to match the watch's selectors.
    Added,
    /// The object changed.
    Modified,
    /// The object was deleted, or stopped matching the watch's selectors.
    Deleted,
}

impl EventType {
    /// Returns the type's name on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}
