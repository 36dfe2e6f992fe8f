//! CertificateApproval: approving or denying a CSR requires the verb `approve` on its signer.

use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use crate::plugins::certificate_signing::authorize_for_signer;
use kybern_api::error::Status;
use kybern_json::Value;

#[derive(Debug)]
pub(crate) struct CertificateApproval;

impl Plugin for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn validate(&self, req: &Request<'_>, _obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let applies = req.is_for("certificates.k8s.io", "certificatesigningrequests")
            && req.operation == Operation::Update
            && req.subresource == "approval";
        if applies { authorize_for_signer(req, "approve", ctx) } else { Ok(()) }
    }
}
