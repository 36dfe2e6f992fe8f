//! Deletes old certificate signing requests.

use super::has_condition;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, delete, time_after};
use kybern_reconcile::view::{PlanContext, decode};
use std::sync::Arc;
use std::time::Duration;

/// How long a request is kept after its certificate was issued, or after the request was denied or failed.
const FINISHED_RETENTION: Duration = Duration::from_secs(3600);
/// How long a pending request is kept after its creation.
const PENDING_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "csr-cleaner",
        watches: vec![Watch::primary::<CertificateSigningRequest>()],
        writes: vec![Access::to::<CertificateSigningRequest>(&["delete"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<CertificateSigningRequest>("", &key.name) else { return Ok(plan) };
    let csr: CertificateSigningRequest = decode(item)?;
    let delete_at =
        deletion_time(&csr, Timestamp::from_second(item.object.metadata.creation_timestamp).unwrap_or_default());
    if delete_at <= context.now {
        plan.add_action(delete(&typed::resource::<CertificateSigningRequest>(), &item.object, None));
    } else {
        plan.requeue_at(delete_at, context.now);
    }
    Ok(plan)
}

fn deletion_time(csr: &CertificateSigningRequest, created_at: Timestamp) -> Timestamp {
    let is_issued = csr.status.as_ref().is_some_and(|s| s.certificate.is_some());
    let is_finished = is_issued || has_condition(csr, "Denied") || has_condition(csr, "Failed");
    let conditions = csr.status.as_ref().and_then(|s| s.conditions.as_ref());
    let last_update = conditions.into_iter().flatten().filter_map(|c| c.last_update_time.as_ref().map(|t| t.0)).max();
    match last_update.filter(|_| is_finished) {
        Some(at) => time_after(at, FINISHED_RETENTION),
        None => time_after(created_at, PENDING_RETENTION),
    }
}
