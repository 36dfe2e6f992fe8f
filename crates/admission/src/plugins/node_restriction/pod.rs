//! Restricts which pods a node may create, update and delete.

use super::node::{changed_labels, field_differs, is_valid_mirror_pod_owner};
use super::{NodeRequest, is_mirror_pod, list, text};
use crate::plugin::Operation;
use kybern_api::error::Status;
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
    /// API objects.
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
        match forbidden_reference(pod) {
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

/// Finds the pod's first reference to another API object, and describes it for the error message, as in "secrets". Any
/// such reference would give the node access to the object.
fn forbidden_reference(pod: &Value) -> Option<&'static str> {
    if !text(pod, "/spec/serviceAccountName").is_empty() {
        return Some("a service account");
    }
    if !list(pod, "/spec/imagePullSecrets").is_empty() {
        return Some("secrets");
    }
    if !list(pod, "/spec/resourceClaims").is_empty() {
        return Some("resource claims");
    }
    let from_volume = list(pod, "/spec/volumes").iter().find_map(volume_reference);
    let list_names = ["containers", "initContainers", "ephemeralContainers"];
    let mut containers = list_names.iter().flat_map(|list_name| list(pod, &format!("/spec/{list_name}")));
    from_volume.or_else(|| containers.find_map(env_reference))
}

/// The volume types that refer to no API object, unless they have a `secretRef`.
const SELF_CONTAINED_VOLUME_TYPES: &[&str] = &[
    "awsElasticBlockStore",
    "azureDisk",
    "cephfs",
    "cinder",
    "downwardAPI",
    "emptyDir",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "hostPath",
    "image",
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

/// Describes the objects that a volume or a projected source refers to, as in "config maps". Returns `None` if it
/// refers to no API object. An unknown type counts as a reference.
fn volume_reference(volume: &Value) -> Option<&'static str> {
    let mut sources = volume.as_object()?.iter().filter(|(_, settings)| !settings.is_null());
    sources.find_map(|(key, settings)| match key.as_str() {
        "name" => None,
        "persistentVolumeClaim" | "ephemeral" => Some("persistent volume claims"),
        "configMap" => Some("config maps"),
        "projected" => list(settings, "/sources").iter().find_map(volume_reference),
        other if SELF_CONTAINED_VOLUME_TYPES.contains(&other) => settings.get("secretRef").map(|_| "secrets"),
        _ => Some("secrets"),
    })
}

fn env_reference(container: &Value) -> Option<&'static str> {
    let reference_in_env = list(container, "/env").iter().find_map(|variable| {
        let source = variable.get("valueFrom")?;
        source.get("secretKeyRef").map(|_| "secrets").or(source.get("configMapKeyRef").map(|_| "config maps"))
    });
    let reference_in_env_from = || {
        list(container, "/envFrom").iter().find_map(|source| {
            source.get("secretRef").map(|_| "secrets").or(source.get("configMapRef").map(|_| "config maps"))
        })
    };
    reference_in_env.or_else(reference_in_env_from)
}
