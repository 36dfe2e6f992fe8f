//! PersistentVolumeClaimResize: only allows the expansion of claims whose storage class supports it.

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_api::meta::quantity::Quantity;
use kybern_json::Value;

#[derive(Debug)]
pub(crate) struct PersistentVolumeClaimResize;

impl Plugin for PersistentVolumeClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_update = req.is_main_resource("", "persistentvolumeclaims", &[Operation::Update]);
        let (Some(claim), Some(old)) = (obj.filter(|_| is_update), req.old) else { return Ok(()) };
        let requested_size = |claim: &Value| {
            let requested = claim.pointer("/spec/resources/requests/storage")?;
            Quantity::from_value(requested).ok()
        };
        if requested_size(claim) <= requested_size(old) {
            return Ok(());
        }
        if text(old, "/status/phase") != "Bound" {
            return Err(req.forbidden("Only bound persistent volume claims can be expanded"));
        }
        let class = ctx.objects.get("storage.k8s.io", "storageclasses", "", text(claim, "/spec/storageClassName"));
        let class = class.and_then(|c| c.tree().ok()).unwrap_or_default();
        if class.get("allowVolumeExpansion").and_then(Value::as_bool) == Some(true) {
            return Ok(());
        }
        Err(req.forbidden(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
        ))
    }
}
