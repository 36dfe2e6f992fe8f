//! CertificateSigning: setting the certificate of a CSR requires the verb `sign` on its signer.

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::attributes::{Attributes, UserInfo};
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

/// Checks that the user may perform `verb` on the signer that the stored CSR names.
pub(crate) fn authorize_for_signer(req: &Request<'_>, verb: &str, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
    // Read the signer from the stored CSR, because the updated CSR could name another signer.
    let signer = req.old.map(|old| text(old, "/spec/signerName")).unwrap_or_default();
    if is_allowed_for_signer(req.user, verb, signer, ctx.is_allowed) {
        return Ok(());
    }
    Err(req.forbidden(&format!("user not permitted to {verb} requests with signerName \"{signer}\"")))
}

/// Returns true if the user may perform `verb` on a signer. The permission can be for the signer's name or for its whole
/// domain (`example.com/*`).
pub fn is_allowed_for_signer(
    user: &UserInfo,
    verb: &str,
    signer: &str,
    is_allowed: impl Fn(&Attributes) -> bool,
) -> bool {
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    [Some(signer.to_owned()), domain].into_iter().flatten().any(|name| {
        is_allowed(&Attributes {
            user: user.clone().into(),
            verb: verb.into(),
            group: GROUP.into(),
            version: "*".into(),
            resource: "signers".into(),
            name,
            ..Attributes::default()
        })
    })
}
