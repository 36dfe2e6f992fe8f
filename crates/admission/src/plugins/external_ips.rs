//! DenyServiceExternalIPs: rejects new external IPs on Services, because they can be used to intercept other workloads'
//! traffic (CVE-2020-8554). Enabled by default, unlike in Kubernetes.

use crate::json_fields::list;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::Value;

#[derive(Debug)]
pub(crate) struct DenyServiceExternalIPs;

impl Plugin for DenyServiceExternalIPs {
    fn name(&self) -> &'static str {
        "DenyServiceExternalIPs"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let operations = [Operation::Create, Operation::Update];
        let Some(service) = obj.filter(|_| req.is_main_resource("", "services", &operations)) else { return Ok(()) };
        let pointer = "/spec/externalIPs";
        let old_ips = req.old.map_or(&[][..], |old| list(old, pointer));
        if list(service, pointer).iter().any(|address| !old_ips.contains(address)) {
            return Err(req.forbidden("Use of external IPs is denied by admission control."));
        }
        Ok(())
    }
}
