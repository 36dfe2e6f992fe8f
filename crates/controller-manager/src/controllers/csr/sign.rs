//! Signs approved CertificateSigningRequests.

use super::request::{CertificateRequest, has_exact_usages};
use super::{CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER, add_condition, has_condition};
use crate::CertificateSigner;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use kybern_api::certificates::FORBIDDEN_GROUPS;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_object};
use kybern_reconcile::view::PlanContext;
use std::sync::Arc;

/// Returns the controller's definition. The caller provides the signer, because this crate has no access to private
/// keys.
pub(crate) fn def(signer: Arc<dyn CertificateSigner>) -> ControllerDef {
    ControllerDef {
        name: "certificate-controller",
        watches: vec![Watch::primary::<CertificateSigningRequest>()],
        writes: vec![
            Access::subresource::<CertificateSigningRequest>("status", &["update", "patch"]),
            Access {
                group: "certificates.k8s.io".into(),
                resource: "signers".into(),
                verbs: &["sign"],
                names: Vec::new(),
            }
            .named(&[CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER]),
        ],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(move |context, key| plan(context, key, &*signer)),
    }
}

fn plan(context: &PlanContext<'_>, key: &Key, signer: &dyn CertificateSigner) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(csr) = context.view.find::<CertificateSigningRequest>("", &key.name)? else { return Ok(plan) };
    let is_issued = csr.status.as_ref().is_some_and(|s| s.certificate.is_some());
    let is_known_signer =
        [CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVING_SIGNER].contains(&csr.spec.signer_name.as_str());
    if !is_known_signer
        || is_issued
        || !has_condition(&csr, "Approved")
        || has_condition(&csr, "Denied")
        || has_condition(&csr, "Failed")
    {
        return Ok(plan);
    }
    let mut updated = csr.clone();
    match sign(context, &csr.spec, signer) {
        Ok(chain) => updated.status.get_or_insert_default().certificate = Some(ByteString(chain.into_bytes())),
        Err(message) => add_condition(context, &mut updated, "Failed", "SignerValidationFailure", &message),
    }
    plan.add_action(patch_object(&csr, &updated, "status")?);
    Ok(plan)
}

/// Checks that the request meets the requirements of its `signerName`, and signs it.
fn sign(
    context: &PlanContext<'_>,
    spec: &CertificateSigningRequestSpec,
    signer: &dyn CertificateSigner,
) -> Result<String, String> {
    let request = CertificateRequest::parse(&spec.request.0).map_err(|e| e.to_string())?;
    let is_valid = match spec.signer_name.as_str() {
        NODE_CLIENT_SIGNER => request.node_name().is_some() && has_exact_usages(spec, "client auth"),
        NODE_SERVING_SIGNER => request.node_name().is_some() && has_exact_usages(spec, "server auth"),
        _ => has_client_usages(spec),
    };
    if !is_valid {
        return Err(format!("the request does not meet the requirements of the signer {}", spec.signer_name));
    }
    if let Some(group) = FORBIDDEN_GROUPS.iter().find(|group| request.organizations.iter().any(|o| o == *group)) {
        return Err(format!("no certificate is issued for {group}"));
    }
    let pem = std::str::from_utf8(&spec.request.0).map_err(|_| "the request is not PEM".to_owned())?;
    let usages = spec.usages.clone().unwrap_or_default();
    let expiration_seconds = spec.expiration_seconds.and_then(|s| u32::try_from(s).ok());
    signer.sign(&spec.signer_name, pem, &usages, expiration_seconds, context.now)
}

fn has_client_usages(spec: &CertificateSigningRequestSpec) -> bool {
    let usages: Vec<&str> = spec.usages.iter().flatten().map(String::as_str).collect();
    usages.contains(&"client auth")
        && usages.iter().all(|u| ["digital signature", "key encipherment", "client auth"].contains(u))
}
