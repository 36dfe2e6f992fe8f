//! Restricts how a node may change the PersistentVolumeClaims that its pods use.

use super::NodeRequest;
use crate::plugin::Operation;
use kybern_api::error::Status;
use kybern_json::Value;

/// The status fields that a node updates when it expands the file system on a claim's volume.
const EXPANSION_FIELDS: [&str; 4] = ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"];

impl NodeRequest<'_> {
    pub(super) fn check_claim(&self, obj: Option<&Value>) -> Result<(), Status> {
        let updates_status = self.req.subresource == "status" && self.req.operation == Operation::Update;
        let (Some(new), Some(old)) = (obj.filter(|_| updates_status), self.req.old) else {
            return self.deny("may only update PVC status");
        };
        if without_expansion_fields(new) == without_expansion_fields(old) {
            return Ok(());
        }
        self.deny("is not allowed to update fields other than status.quantity and status.conditions")
    }
}

/// Returns a claim without the fields that a node may change.
fn without_expansion_fields(claim: &Value) -> Value {
    let mut stripped = claim.clone();
    let changeable_fields =
        [("metadata", &["resourceVersion", "managedFields"][..]), ("status", &EXPANSION_FIELDS[..])];
    for (part_name, fields) in changeable_fields {
        if let Some(part) = stripped.get_mut(part_name).and_then(Value::as_object_mut) {
            part.retain(|key, _| !fields.contains(&key.as_str()));
        }
    }
    stripped
}
