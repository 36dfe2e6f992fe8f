//! The context that all admission steps of a request share.

use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::state::ServerState;
use kybern_api::kind::KindDef;
use kybern_json::Value;

/// The admission pipeline for one request.
#[derive(Clone, Copy)]
pub struct AdmissionPipeline<'a> {
    /// The server.
    pub server: &'a ServerState,
    /// The authorized request.
    pub auth: &'a AuthorizedRequest,
    /// The resource, in the version of the request.
    pub resource: &'a Resource,
    /// The kind's definition.
    pub def: &'a KindDef,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// The object's namespace, or empty.
    pub namespace: &'a str,
    /// True if nothing will be stored.
    pub dry_run: bool,
    /// The request's options, such as DeleteOptions, as sent by the client.
    pub options: &'a Value,
}

impl std::fmt::Debug for AdmissionPipeline<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdmissionPipeline")
            .field("kind", &self.def.kind)
            .field("subresource", &self.subresource)
            .finish()
    }
}

impl<'a> AdmissionPipeline<'a> {
    /// Creates the pipeline for the object that the request path refers to.
    pub fn new(server: &'a ServerState, auth: &'a AuthorizedRequest, resource: &'a Resource) -> Self {
        Self {
            server,
            auth,
            resource,
            def: resource.def(),
            subresource: &auth.attributes.subresource,
            namespace: auth.namespace(),
            dry_run: false,
            options: &Value::Null,
        }
    }
}
