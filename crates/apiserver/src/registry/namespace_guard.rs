//! Keeps new objects out of a namespace that was deleted during their admission, or that a late cache still shows.
//! Kubernetes narrows this race by waiting five seconds before it empties a namespace.

use crate::registry::keys::Keys;
use crate::registry::writer::ObjectWriter;
use kybern_api::error::Status;
use kybern_store::model::Guard;

/// After this many conflicts, the namespace only has to exist, so that constant updates to it cannot block a create.
const MAX_CONFLICTS: usize = 3;

impl ObjectWriter<'_> {
    /// Returns the guard for creating the object `name`, after earlier guards have failed `conflicts` times.
    pub(super) fn namespace_guard(&self, name: &str, conflicts: usize) -> Result<Option<Guard>, Status> {
        let def = self.resource.def();
        if !def.namespaced() || !self.server.admission.plugins.is_enabled("NamespaceLifecycle") {
            return Ok(None);
        }
        if conflicts > MAX_CONFLICTS {
            return Err(Status::not_found("", "namespaces", self.namespace));
        }
        let objects = self.server.storage.kinds.as_ref();
        let revision = kybern_admission::active_namespace(objects, def, self.namespace, name)?.revision;
        let key = Keys::new("", "namespaces", false).object_key("", self.namespace);
        Ok(Some(if conflicts < MAX_CONFLICTS { Guard::Revision(key, revision) } else { Guard::Present(key) }))
    }
}
