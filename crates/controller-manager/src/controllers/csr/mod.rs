//! CertificateSigningRequests: approves the requests from nodes, signs approved requests, and deletes old ones.
//!
//! `request` parses the requests, and `serving` checks which node owns the names in them. `approve`, `sign` and
//! `cleaner` are the three controllers.

mod approve;
mod cleaner;
mod request;
mod serving;
mod sign;

pub(crate) use approve::def as approver;
pub(crate) use cleaner::def as cleaner;
pub(crate) use sign::def as signer;

use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use kybern_reconcile::view::PlanContext;

/// Signer name for node client certificates.
const NODE_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signer name for node serving certificates.
const NODE_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
/// Signer name for all other client certificates. An administrator has to approve these requests.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

fn has_condition(csr: &CertificateSigningRequest, condition_type: &str) -> bool {
    csr.status
        .as_ref()
        .and_then(|s| s.conditions.as_ref())
        .is_some_and(|conditions| conditions.iter().any(|c| c.type_ == condition_type && c.status == "True"))
}

fn add_condition(
    context: &PlanContext<'_>,
    csr: &mut CertificateSigningRequest,
    condition_type: &str,
    reason: &str,
    message: &str,
) {
    let conditions = csr.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.push(CertificateSigningRequestCondition {
        type_: condition_type.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_update_time: Some(context.time()),
        last_transition_time: Some(context.time()),
    });
}
