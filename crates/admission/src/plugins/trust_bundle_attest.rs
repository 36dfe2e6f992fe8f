//! ClusterTrustBundleAttest: writing a signer's ClusterTrustBundle requires the verb `attest` on that signer.

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use crate::plugins::certificate_signing::is_allowed_for_signer;
use kybern_api::error::Status;
use kybern_json::Value;

/// The fields that only the signer may change. Owner references and finalizers are exempt, for the garbage collector.
const ATTESTED_FIELDS: [&str; 4] = ["/spec", "/metadata/labels", "/metadata/annotations", "/metadata/generateName"];

#[derive(Debug)]
pub(crate) struct ClusterTrustBundleAttest;

impl Plugin for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let operations = [Operation::Create, Operation::Update];
        let applies = req.is_main_resource("certificates.k8s.io", "clustertrustbundles", &operations);
        let Some(bundle) = obj.filter(|_| applies) else { return Ok(()) };
        // Validation has checked that an update keeps the signer.
        let signer = text(bundle, "/spec/signerName");
        let is_unchanged =
            req.old.is_some_and(|old| ATTESTED_FIELDS.iter().all(|field| old.pointer(field) == bundle.pointer(field)));
        if signer.is_empty() || is_unchanged || is_allowed_for_signer(req.user, "attest", signer, ctx.is_allowed) {
            return Ok(());
        }
        Err(req.forbidden(&format!("user not permitted to attest for signerName {signer:?}")))
    }
}
