//! Restricts which pods a node may create, update and delete.

use super::node::{changed_labels, field_differs, is_valid_mirror_pod_owner};
use super::{NodeRequest, list, text};
use crate::plugin::Operation;
use kybern_api::error::Status;
use kybern_api::static_pods::{find_api_reference, is_mirror_pod};
use kybern_json::Value;

impl NodeRequest<'_> {
    pub(super) fn check_pod(&self, obj: Option<&Value>) -> Result<(), Status> {
        match (self.req.subresource, self.req.operation) {
            ("", Operation::Create) => obj.map_or(Ok(()), |pod| self.check_mirror_pod(pod)),
            ("", Operation::Delete) | ("eviction", Operation::Create) => self.require_bound_to_node(),
            ("status", Operation::Update) => {
                self.require_bound_to_node()?;
                obj.map_or(Ok(()), |pod| self.check_pod_status(pod))
            }
            ("", _) => self.deny("can only create and delete mirror pods, and delete pods bound to itself"),
            (other, _) => self.deny(&format!("may not use the pod subresource \"{other}\"")),
        }
    }

    /// Checks that the pod is bound to the node. Uses `req.old` if it is set, and otherwise looks up the pod.
    fn require_bound_to_node(&self) -> Result<(), Status> {
        let is_bound = match self.req.old {
            Some(pod) => text(pod, "/spec/nodeName") == self.node,
            None => self.bound_pod(self.req.name).is_some(),
        };
        match is_bound {
            true => Ok(()),
            false => self.deny("can only act on pods with spec.nodeName set to itself"),
        }
    }

    /// The only pods that a node may create are the mirror pods for its static pods, and these must not refer to other
    /// API objects. Any such reference would give the node access to the object.
    fn check_mirror_pod(&self, pod: &Value) -> Result<(), Status> {
        if !is_mirror_pod(pod) {
            return self.deny("can only create mirror pods");
        }
        if text(pod, "/spec/nodeName") != self.node {
            return self.deny("can only create pods with spec.nodeName set to itself");
        }
        if !matches!(list(pod, "/metadata/ownerReferences"), [owner] if is_valid_mirror_pod_owner(self, owner)) {
            return self.deny("can only create pods with an owner reference set to itself");
        }
        match find_api_reference(pod) {
            Some(kind) => self.deny(&format!("can not create pods that reference {kind}")),
            None => Ok(()),
        }
    }

    /// Nodes may not change labels, because Services and network policies select pods by label.
    fn check_pod_status(&self, pod: &Value) -> Result<(), Status> {
        let old = self.req.old.unwrap_or(&Value::Null);
        if !changed_labels(pod, old).is_empty() {
            return self.deny("cannot update labels through pod status");
        }
        if field_differs(pod, old, "/metadata/ownerReferences") {
            return self.deny("cannot update ownerReferences through pod status");
        }
        // By adding a ResourceClaim to the status, the node would gain access to that claim (CVE-2025-4563).
        if field_differs(pod, old, "/status/resourceClaimStatuses") {
            return self.deny("cannot update resource claim statuses");
        }
        if field_differs(pod, old, "/status/extendedResourceClaimStatus") {
            return self.deny("cannot update extended resource claim status");
        }
        Ok(())
    }
}
