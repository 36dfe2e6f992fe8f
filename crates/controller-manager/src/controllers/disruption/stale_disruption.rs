//! Resets the DisruptionTarget condition on pods that were marked for disruption but then not deleted.

use super::DELETION_TIMEOUT;
use crate::extracts::PodExtract;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{Plan, patch_object, time_after};
use kybern_reconcile::view::{PlanContext, decode};

pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Pod>(&key.namespace, &key.name) else { return Ok(plan) };
    let Some(extract) = item.extract::<PodExtract>() else { return Ok(plan) };
    let Some(marked_at) = extract
        .disruption_time
        .filter(|_| item.object.metadata.deletion_timestamp.is_none() && !extract.phase.is_terminal())
    else {
        return Ok(plan);
    };
    let reset_at = time_after(Timestamp::from_second(marked_at).unwrap_or(Timestamp::UNIX_EPOCH), DELETION_TIMEOUT);
    if reset_at > context.now {
        plan.requeue_at(reset_at, context.now);
        return Ok(plan);
    }
    let pod: Pod = decode(item)?;
    let mut restored = pod.clone();
    let conditions = restored.status.get_or_insert_default().conditions.get_or_insert_default();
    // A node terminates a pod without deleting it, which can take longer than the timeout.
    let is_stale =
        |c: &PodCondition| c.type_ == "DisruptionTarget" && c.reason.as_deref() != Some("TerminationByKubelet");
    if let Some(condition) = conditions.iter_mut().find(|c| is_stale(c)) {
        *condition = PodCondition {
            type_: "DisruptionTarget".into(),
            status: "False".into(),
            last_transition_time: Some(context.time()),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        };
    }
    plan.add_action(patch_object(&pod, &restored, "status")?);
    Ok(plan)
}
