//! Handles GET requests for a single object.

use crate::error::too_large_revision;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::query;
use crate::response::VerbOutput;
use crate::state::ServerState;
use crate::storage::Storage;
use kybern_api::error::Status;
use kybern_api::object::Object;
use std::time::Duration;

/// How long a server waits to catch up with a revision that a client has requested.
pub(crate) const REVISION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the requested object.
pub async fn run(server: &ServerState, resource: &Resource, auth: AuthorizedRequest) -> Result<VerbOutput, Status> {
    if auth.query.flag("export") {
        let text = "the export parameter, deprecated since v1.14, is no longer supported";
        return Err(Status::bad_request(text));
    }
    let (storage, namespace, name) = (server.storage.as_ref(), auth.namespace(), auth.name());
    let cached = match auth.query.get("resourceVersion") {
        None => {
            let revision = storage.read_barrier().await?;
            read_cached(storage, resource, namespace, name, revision)
        }
        Some("0") => None,
        Some(text) => {
            wait_for_revision(storage, query::parse_revision(text)?).await?;
            None
        }
    };
    let mut object = cached.map_or_else(|| read_current(storage, resource, namespace, name), Ok)?;
    if !auth.in_process && resource.kind.conversion.is_some() {
        object = Box::pin(server.converter.convert_object(resource, object)).await?;
    }
    Ok(VerbOutput::Object(object, 200))
}

/// Returns the object from the watch cache, if the cache has its state at `revision` or later. This saves the lookup in
/// the store.
fn read_cached(storage: &Storage, resource: &Resource, namespace: &str, name: &str, revision: u64) -> Option<Object> {
    // The cache of a custom resource stops following the store when the definition changes.
    if resource.def().is_custom() || storage.caches.applied_revision() < revision {
        return None;
    }
    let cache = &resource.kind.cache;
    let (snapshot, suffix) = (cache.snapshot(revision), cache.keys().suffix(namespace, name));
    // For an object that cannot be decoded, the cache keeps an older state.
    snapshot.check_decodable(&suffix, None).ok()?;
    snapshot.objects.get(suffix.as_bytes()).cloned()
}

/// Returns the object from this server's copy of the store, without waiting for that copy to catch up (no read
/// barrier). If converting the object needs a webhook, it is returned in its stored version.
pub fn read_current(storage: &Storage, resource: &Resource, namespace: &str, name: &str) -> Result<Object, Status> {
    let (def, key) = (resource.def(), resource.kind.cache.keys().object_key(namespace, name));
    let entry = storage.store.get(&key).ok_or_else(|| Status::not_found(&def.group, &def.plural, name))?;
    resource.decode(&entry)
}

/// Waits until this server's store has reached `revision`.
///
/// # Errors
/// 504 if the store has not reached it after three seconds.
pub(crate) async fn wait_for_revision(storage: &Storage, revision: u64) -> Result<(), Status> {
    if storage.store.view().revision() >= revision || storage.store.wait_for(revision, REVISION_TIMEOUT).await.is_ok() {
        return Ok(());
    }
    Err(too_large_revision(revision, storage.store.view().revision()))
}
