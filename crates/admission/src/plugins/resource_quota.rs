//! ResourceQuota: rejects pods that omit a request or limit that one of the namespace's quotas tracks.
//!
//! This plugin does not count usage itself. If the plugin is enabled, the API server updates a quota's usage later, in
//! the transaction that writes the object.

use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_api::quota::Quota;
use kybern_json::Value;

#[derive(Debug)]
pub(crate) struct ResourceQuota;

impl Plugin for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let applies = req.operation == Operation::Create && req.subresource.is_empty() && !req.namespace.is_empty();
        let Some(object) = obj.filter(|_| applies && req.def.strategy.usage_varies()) else { return Ok(()) };
        for stored in ctx.objects.list("", "resourcequotas", Some(req.namespace)) {
            // A damaged quota must not block all pods in its namespace.
            let Ok(tree) = stored.tree() else { continue };
            let quota = Quota::from_object(&tree);
            if !quota.matches_scopes(req.def, object) {
                continue;
            }
            if let Some(missing) = req.def.strategy.missing_for_quota(object, &quota) {
                return Err(req.forbidden(&format!("failed quota: {}: {missing}", quota.name)));
            }
        }
        Ok(())
    }
}
