//! Subresources whose body is the object itself, such as status, finalize and resize.

use crate::error::not_allowed;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::RequestBody;
use crate::request::info::Verb;
use crate::response::VerbOutput;
use crate::state::ServerState;
use crate::verbs::{get, patch, update};
use kybern_api::error::Status;

/// Handles the request in the same way as a request for the object itself.
pub(super) async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: AuthorizedRequest,
    payload: RequestBody,
) -> Result<VerbOutput, Status> {
    match auth.verb {
        Verb::Get => get::run(server, resource, auth).await,
        Verb::Update => update::run(server, resource, auth, payload).await,
        Verb::Patch => patch::run(server, resource, auth, payload).await,
        verb => Err(not_allowed(&resource.def().group, &resource.def().plural, verb)),
    }
}
