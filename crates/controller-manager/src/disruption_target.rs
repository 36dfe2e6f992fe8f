//! Sets the DisruptionTarget condition on a pod that is about to be evicted because of a taint.

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, patch_object};
use kybern_reconcile::view::PlanContext;

/// Returns the patch that sets the condition, or `None` if it is already true.
pub(crate) fn mark(context: &PlanContext<'_>, pod: &Pod, reason: &str, message: &str) -> Result<Option<Action>, Error> {
    let mut updated = pod.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != "DisruptionTarget" || c.status == "True");
    if !conditions.iter().any(|c| c.type_ == "DisruptionTarget") {
        conditions.push(PodCondition {
            type_: "DisruptionTarget".into(),
            status: "True".into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_transition_time: Some(context.time()),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        });
    }
    patch_object(pod, &updated, "status")
}
