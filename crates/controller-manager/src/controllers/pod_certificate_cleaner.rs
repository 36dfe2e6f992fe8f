//! Deletes old PodCertificateRequests. A node that still waits for a certificate creates a new request.

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, delete, time_after};
use kybern_reconcile::view::PlanContext;
use std::sync::Arc;
use std::time::Duration;

/// The age at which a request is deleted, whatever its state.
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "podcertificaterequestcleaner",
        watches: vec![Watch::primary::<PodCertificateRequest>()],
        writes: vec![Access::to::<PodCertificateRequest>(&["delete"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<PodCertificateRequest>(&key.namespace, &key.name) else { return Ok(plan) };
    let metadata = &item.object.metadata;
    let delete_at = time_after(Timestamp::from_second(metadata.creation_timestamp).unwrap_or_default(), RETENTION);
    if context.now < delete_at {
        plan.requeue_at(delete_at, context.now);
    } else if metadata.deletion_timestamp.is_none() {
        plan.add_action(delete(&typed::resource::<PodCertificateRequest>(), &item.object, None));
    }
    Ok(plan)
}
