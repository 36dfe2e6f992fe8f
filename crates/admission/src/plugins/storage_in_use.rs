//! StorageObjectInUseProtection: adds a finalizer to claims, volumes and volume attributes classes, so that
//! they are only deleted when they are no longer in use.

use crate::json_fields::{list_mut, object_mut};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::Value;

/// The API group and resource name of each protected kind, and the finalizer that it gets.
const FINALIZERS: [(&str, &str, &str); 3] = [
    ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
    ("", "persistentvolumes", "kubernetes.io/pv-protection"),
    ("storage.k8s.io", "volumeattributesclasses", "kubernetes.io/vac-protection"),
];

#[derive(Debug)]
pub(crate) struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let entry =
            FINALIZERS.iter().find(|(group, resource, _)| req.is_main_resource(group, resource, &[Operation::Create]));
        let (Some((_, _, finalizer)), Some(object)) = (entry, obj) else { return Ok(()) };
        if let Some(finalizers) = object_mut(object, "metadata").and_then(|metadata| list_mut(metadata, "finalizers"))
            && !finalizers.iter().any(|existing| existing == finalizer)
        {
            finalizers.push((*finalizer).into());
        }
        Ok(())
    }
}
