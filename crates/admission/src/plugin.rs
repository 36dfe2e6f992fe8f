//! The trait that admission plugins implement, and the types that its methods receive.

use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::environment::{IdGenerator, Lister};
use kybern_api::error::Status;
use kybern_api::external::ExternalCall;
use kybern_api::kind::KindDef;
use kybern_json::Value;

/// The operation that a request performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A create request.
    Create,
    /// An update, patch or apply request.
    Update,
    /// A delete or deletecollection request. The latter is admitted once per object.
    Delete,
    /// An exec, attach, portforward or proxy request.
    Connect,
}

/// A request that is being admitted. Its objects are in the storage version.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The user who sent the request.
    pub user: &'a UserInfo,
    /// The requested operation.
    pub operation: Operation,
    /// The definition of the requested kind.
    pub def: &'a KindDef,
    /// The subresource, or an empty string.
    pub subresource: &'a str,
    /// The namespace, or an empty string.
    pub namespace: &'a str,
    /// The object's name. With generateName, it is empty until the name has been generated.
    pub name: &'a str,
    /// The currently stored object. Set for updates, deletions and evictions.
    pub old: Option<&'a Value>,
    /// True if nothing will be stored.
    pub dry_run: bool,
    /// The request's options (CreateOptions, DeleteOptions, PodExecOptions, ...).
    pub options: &'a Value,
}

impl Request<'_> {
    /// Returns true if the request is for the resource that `group` and `plural` name, or for one of its subresources.
    pub fn is_for(&self, group: &str, plural: &str) -> bool {
        self.def.group == group && self.def.plural == plural
    }
    /// Returns true if the request is for the main resource (not for a subresource) and performs one of `operations`.
    pub fn is_main_resource(&self, group: &str, plural: &str, operations: &[Operation]) -> bool {
        self.subresource.is_empty() && self.is_for(group, plural) && operations.contains(&self.operation)
    }
    /// Returns a 403 error for this request.
    pub fn forbidden(&self, reason: &str) -> Status {
        Status::forbidden(&self.def.group, &self.def.plural, self.name, reason)
    }
}

/// The data and callbacks that the API server provides to plugins.
#[derive(Clone, Copy)]
pub struct AdmissionContext<'a> {
    /// The stored objects.
    pub objects: &'a dyn Lister,
    /// Generates random names, such as the suffix of a volume's name.
    pub ids: &'a dyn IdGenerator,
    /// Returns true if the authorizer allows a request with these attributes.
    pub is_allowed: &'a (dyn Fn(&Attributes) -> bool + Sync),
    /// Asks the API server to make an external call, for example to a webhook. The server then ignores the result of
    /// the plugin's current run, and runs the plugin again when the call has finished.
    pub call_external: &'a (dyn Fn(ExternalCall<'static>) + Sync),
    /// Signals that the plugin rejected the request because a controller has not yet created a required object. The
    /// plugin is retried until the object exists, for about a second at most.
    pub await_object: &'a (dyn Fn() + Sync),
    /// Adds an annotation (key and value) to the request's audit event.
    pub add_annotation: &'a (dyn Fn(String, String) + Sync),
    /// Sends a warning to the client (a Warning header).
    pub warn: &'a (dyn Fn(String) + Sync),
    /// Time of the request.
    pub now: jiff::Timestamp,
}

impl std::fmt::Debug for AdmissionContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdmissionContext").field("now", &self.now).finish_non_exhaustive()
    }
}

/// An admission plugin.
pub trait Plugin: Send + Sync + 'static {
    /// Returns the plugin's name in Kubernetes, for example `NamespaceLifecycle`.
    fn name(&self) -> &'static str;
    /// Mutates the object, which is `None` for delete and connect requests. Must be idempotent.
    ///
    /// # Errors
    /// Returns the reason if the request is rejected.
    fn mutate(&self, _req: &Request<'_>, _obj: Option<&mut Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        Ok(())
    }
    /// Validates the object after all mutations.
    ///
    /// # Errors
    /// Returns the reason if the request is rejected.
    fn validate(&self, _req: &Request<'_>, _obj: Option<&Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        Ok(())
    }
}
