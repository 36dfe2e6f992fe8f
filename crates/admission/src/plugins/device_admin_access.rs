//! DeviceAdminAccess: a ResourceClaim may only request admin access to devices if its namespace has the admin-access
//! label, because such access includes devices that pods in other namespaces use. Kubernetes makes this check in the
//! resource's REST storage code, not in an admission plugin.

use crate::json_fields::{list, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::{Cause, Status};
use kybern_json::Value;

const GROUP: &str = "resource.k8s.io";
const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

#[derive(Debug)]
pub(crate) struct DeviceAdminAccess;

impl Plugin for DeviceAdminAccess {
    fn name(&self) -> &'static str {
        "DeviceAdminAccess"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_claim = req.is_for(GROUP, "resourceclaims") || req.is_for(GROUP, "resourceclaimtemplates");
        let is_write = matches!(req.operation, Operation::Create | Operation::Update);
        let Some(obj) = obj.filter(|_| is_claim && is_write) else { return Ok(()) };
        let Some(field) = admin_access_field(obj) else { return Ok(()) };
        // Admin access that the stored object already has is not checked again.
        if req.old.and_then(admin_access_field).as_ref() == Some(&field) {
            return Ok(());
        }
        let namespace = ctx.objects.get("", "namespaces", "", req.namespace);
        if namespace
            .is_some_and(|n| n.metadata.labels.iter().any(|(key, value)| key == ADMIN_ACCESS_LABEL && value == "true"))
        {
            return Ok(());
        }
        let message = format!(
            "Forbidden: admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing \
             namespace"
        );
        let cause = Cause { reason: "FieldValueForbidden".into(), message, field };
        Err(Status::invalid(&req.def.group, &req.def.kind, text(obj, "/metadata/name"), vec![cause]))
    }
}

/// Returns the path of the first field that requests or grants admin access.
fn admin_access_field(claim: &Value) -> Option<String> {
    const ADMIN_ACCESS_POINTERS: [(&str, &str); 3] = [
        ("/spec/devices/requests", "/exactly/adminAccess"),
        ("/spec/spec/devices/requests", "/exactly/adminAccess"),
        ("/status/allocation/devices/results", "/adminAccess"),
    ];
    let to_field_path = |pointer: &str| pointer.trim_start_matches('/').replace('/', ".");
    ADMIN_ACCESS_POINTERS.iter().rev().find_map(|(list_pointer, flag_pointer)| {
        let index =
            list(claim, list_pointer).iter().position(|item| item.pointer(flag_pointer) == Some(&Value::Bool(true)))?;
        Some(format!("{}[{index}].{}", to_field_path(list_pointer), to_field_path(flag_pointer)))
    })
}
