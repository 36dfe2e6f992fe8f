//! CertificateSigning: setting the certificate of a CSR requires the verb `sign` on its signer.

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::attributes::Attributes;
use kybern_api::error::Status;
use kybern_json::Value;

const GROUP: &str = "certificates.k8s.io";

#[derive(Debug)]
pub(crate) struct CertificateSigning;

impl Plugin for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let applies = req.is_for(GROUP, "certificatesigningrequests")
            && req.operation == Operation::Update
            && req.subresource == "status";
        let (Some(new), Some(old)) = (obj.filter(|_| applies), req.old) else { return Ok(()) };
        let is_unchanged = |pointer: &str| new.pointer(pointer) == old.pointer(pointer);
        if is_unchanged("/status/certificate") && is_unchanged("/status/conditions") {
            return Ok(());
        }
        authorize_for_signer(req, "sign", ctx)
    }
}

/// Checks that the user may perform `verb` on the signer that the stored CSR names. The permission can be for the
/// signer's name or for its whole domain (`example.com/*`).
pub(crate) fn authorize_for_signer(req: &Request<'_>, verb: &str, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
    // Read the signer from the stored CSR, because the updated CSR could name another signer.
    let signer = req.old.map(|old| text(old, "/spec/signerName")).unwrap_or_default();
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    let allowed = [Some(signer.to_owned()), domain].into_iter().flatten().any(|name| {
        (ctx.is_allowed)(&Attributes {
            user: req.user.clone().into(),
            verb: verb.into(),
            group: GROUP.into(),
            version: "*".into(),
            resource: "signers".into(),
            name,
            ..Attributes::default()
        })
    });
    if allowed {
        return Ok(());
    }
    Err(req.forbidden(&format!("user not permitted to {verb} requests with signerName \"{signer}\"")))
}
