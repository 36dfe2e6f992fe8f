//! Recreates the objects that every cluster must have (system objects) as soon as they are deleted, for example after a
//! namespace was emptied. Every server watches these objects, and the first server to create one wins.

use crate::error::Error;
use crate::registry::bootstrap::create_if_missing;
use crate::registry::kinds::Kinds;
use crate::storage::Storage;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{select_all, try_join_all};
use kybern_api::error::Status;
use kybern_api::kinds::by_kind;
use kybern_client::transport::{Resource, Transport};
use kybern_json::Value;
use kybern_store::model::WatchItem;
use kybern_store::store::{Error as StoreError, Store, Watch};
use std::collections::BTreeSet;

/// A system object and its key in the store.
struct SystemObject {
    resource: Resource,
    namespace: String,
    key: Bytes,
    body: Value,
}

impl SystemObject {
    fn new(kinds: &Kinds, body: Value) -> Result<Self, Error> {
        let text = |path: &str| body.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (api_version, kind) = (text("/apiVersion"), text("/kind"));
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        let served_kind = by_kind(group, &kind).and_then(|def| kinds.by_plural(group, &def.plural));
        let Some(served_kind) = served_kind else {
            let source = Status::internal(format!("no kind {kind} in {api_version}"));
            return Err(Error::Bootstrap { object_name: text("/metadata/name"), source });
        };
        let namespace = text("/metadata/namespace");
        let key = served_kind.cache.keys().object_key(&namespace, &text("/metadata/name"));
        Ok(Self { resource: Resource::new(group, version, &served_kind.def.plural), namespace, key, body })
    }

    /// Returns the key prefix to watch: the whole kind for a cluster-scoped object, since such kinds have few objects,
    /// and otherwise only this object.
    fn watch_prefix(&self, kinds: &Kinds) -> Bytes {
        match kinds.by_plural(&self.resource.group, &self.resource.plural) {
            Some(kind) if self.namespace.is_empty() => kind.cache.keys().prefix().clone(),
            _ => self.key.clone(),
        }
    }
}

/// The system objects, and the watches that report their deletion.
pub(super) struct SystemObjects {
    objects: Vec<SystemObject>,
    watches: Vec<Box<dyn Watch>>,
}

impl SystemObjects {
    /// Starts to watch the objects in `bodies`, whether they exist or not.
    ///
    /// # Errors
    /// When the store has stopped, or for an object of an unknown kind.
    pub(super) fn watch(storage: &Storage, bodies: Vec<Value>) -> Result<Self, Error> {
        let to_system_object = |body| SystemObject::new(&storage.kinds, body);
        let objects = bodies.into_iter().map(to_system_object).collect::<Result<Vec<_>, _>>()?;
        let prefixes: BTreeSet<Bytes> = objects.iter().map(|object| object.watch_prefix(&storage.kinds)).collect();
        let watches = prefixes.into_iter().map(|prefix| storage.store.watch(prefix, 0)).collect::<Result<_, _>>()?;
        Ok(Self { objects, watches })
    }

    /// Creates the missing objects, namespaces before their contents.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub(super) async fn create_missing(&mut self, store: &dyn Store, client: &dyn Transport) -> Result<(), Error> {
        let is_missing = |o: &&SystemObject| store.get(&o.key).is_none();
        let create = |o: &SystemObject| {
            let (resource, namespace, body) = (o.resource.clone(), o.namespace.clone(), o.body.clone());
            async move { create_if_missing(client, &resource, &namespace, body).await }
        };
        for is_cluster_scoped in [true, false] {
            let batch = self.objects.iter().filter(|o| o.namespace.is_empty() == is_cluster_scoped);
            try_join_all(batch.filter(is_missing).map(create)).await?;
        }
        Ok(())
    }

    /// Waits until one of the objects may have been deleted.
    ///
    /// # Errors
    /// When the watches have ended.
    pub(super) async fn wait_for_deletion(&mut self) -> Result<(), StoreError> {
        while !next_change(&mut self.watches).await? {}
        Ok(())
    }
}

/// Waits for the next change on any of the watches; returns true for a deletion.
///
/// # Errors
/// When a watch has ended.
pub(super) async fn next_change(watches: &mut [Box<dyn Watch>]) -> Result<bool, StoreError> {
    select_all(watches.iter_mut().map(|watch| next_change_of(watch.as_mut()).boxed())).await.0
}

async fn next_change_of(watch: &mut dyn Watch) -> Result<bool, StoreError> {
    loop {
        if let WatchItem::Events(_, events) = watch.next().await? {
            return Ok(events.iter().any(|event| event.current.is_none()));
        }
    }
}
