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
    match auth.query.get("resourceVersion") {
        None => drop(server.storage.read_barrier().await?),
        Some("0") => {}
        Some(text) => wait_for_revision(&server.storage, query::parse_revision(text)?).await?,
    }
    let mut object = read_current(&server.storage, resource, auth.namespace(), auth.name())?;
    if !auth.in_process && resource.kind.conversion.is_some() {
        object = Box::pin(server.converter.convert_object(resource, object)).await?;
    }
    Ok(VerbOutput::Object(object, 200))
}

/// Returns the object from this server's copy of the store, without waiting for that copy to catch up (no read
/// barrier). If converting the object needs a webhook, it is returned in its stored version.
pub fn read_current(storage: &Storage, resource: &Resource, namespace: &str, name: &str) -> Result<Object, Status> {
    let (def, key) = (resource.def(), resource.kind.cache.keys().object(namespace, name));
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
