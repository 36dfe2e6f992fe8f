//! Marks the pods of unhealthy nodes as not ready, and deletes the pods that no longer tolerate their node's taints.

use crate::extracts::PodExtract;
use crate::indexes::PODS_BY_NODE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, Taint, Toleration};
use kybern_api::placement::tolerates;
use kybern_client::store::Item;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{EventRecord, OutcomeEvents, Plan, delete, patch_object, reference, time_after};
use kybern_reconcile::view::{PlanContext, decode};
use std::time::Duration;

fn pods_on_node<'a>(
    context: &'a PlanContext<'_>,
    node_name: &'a str,
) -> impl Iterator<Item = (&'a Item, &'a PodExtract)> {
    let pods = context.view.of::<Pod>().lookup(PODS_BY_NODE, None, node_name);
    pods.filter_map(|i| Some((i, i.extract::<PodExtract>()?)))
}

/// Marks the pods of an unreachable node as not ready.
pub(super) fn mark_pods_not_ready(context: &PlanContext<'_>, node_name: &str) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let (mut actions, mut events) = (Vec::new(), Vec::new());
    for (item, _) in pods_on_node(context, node_name).filter(|(_, extract)| extract.ready) {
        let pod: Pod = decode(item)?;
        let mut updated = pod.clone();
        let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
        if let Some(ready) = conditions.iter_mut().find(|c| c.type_ == "Ready") {
            ready.status = "False".into();
            ready.reason = Some("NodeNotReady".into());
            ready.last_transition_time = Some(context.time());
        }
        actions.extend(patch_object(&pod, &updated, "status")?);
        let involved_object = reference::<Pod>(&item.object);
        events.push(EventRecord {
            involved_object,
            warning: true,
            reason: "NodeNotReady".into(),
            message: "Node is not ready".into(),
        });
    }
    plan.add_batch(actions);
    events.into_iter().for_each(|event| plan.add_event(event));
    Ok(plan)
}

/// Deletes the pods that do not tolerate the taints or whose toleration has expired. Requeues the node for the time at
/// which the next toleration expires.
pub(super) fn evict_pods(context: &PlanContext<'_>, node_name: &str, taints: Vec<Taint>) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    if taints.is_empty() {
        return Ok(plan);
    }
    for (item, _) in pods_on_node(context, node_name).filter(|(i, _)| i.object.metadata.deletion_timestamp.is_none()) {
        let pod: Pod = decode(item)?;
        let tolerations = pod.spec.as_ref().and_then(|s| s.tolerations.as_deref()).unwrap_or_default();
        match eviction_time(&taints, tolerations, scheduled_time(&pod), context.now) {
            None => {}
            Some(evict_at) if evict_at <= context.now => plan.extend(evict_pod(context, item, &pod)?),
            Some(evict_at) => plan.requeue_at(evict_at, context.now),
        }
    }
    Ok(plan)
}

/// Returns the time at which a pod must be evicted, or None if it can stay.
fn eviction_time(
    taints: &[Taint],
    tolerations: &[Toleration],
    scheduled_at: Option<Timestamp>,
    now: Timestamp,
) -> Option<Timestamp> {
    let mut earliest: Option<Timestamp> = None;
    for taint in taints {
        let tainted_at = taint.time_added.as_ref().map_or(now, |t| t.0);
        // If the pod was scheduled after the taint was added, its toleration period starts when it was scheduled.
        let tolerated_since = scheduled_at.map_or(tainted_at, |scheduled| scheduled.max(tainted_at));
        // As in Kubernetes, only the first matching toleration counts.
        let evict_at = match tolerations.iter().find(|t| tolerates(t, taint)) {
            None => Some(tolerated_since.min(now)),
            Some(toleration) => toleration
                .toleration_seconds
                .map(|s| time_after(tolerated_since, Duration::from_secs(s.max(0).unsigned_abs()))),
        };
        earliest = [earliest, evict_at].into_iter().flatten().min();
    }
    earliest
}

/// Returns the time at which the pod was scheduled.
fn scheduled_time(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|c| c.type_ == "PodScheduled")?.last_transition_time.as_ref().map(|t| t.0)
}

fn evict_pod(context: &PlanContext<'_>, item: &Item, pod: &Pod) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let mut updated = pod.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != "DisruptionTarget" || c.status == "True");
    if !conditions.iter().any(|c| c.type_ == "DisruptionTarget") {
        conditions.push(PodCondition {
            type_: "DisruptionTarget".into(),
            status: "True".into(),
            reason: Some("DeletionByTaintManager".into()),
            message: Some("Taint manager: deleting due to NoExecute taint".into()),
            last_transition_time: Some(context.time()),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        });
    }
    plan.add_action(patch_object(pod, &updated, "status")?);
    let message = format!("Marking for deletion Pod {}", item.object.metadata.key());
    let events = OutcomeEvents {
        involved_object: reference::<Pod>(&item.object),
        on_success: ("TaintManagerEviction", message.clone()),
        on_failure: ("TaintManagerEviction", format!("{message}: ")),
    };
    plan.add_action(delete(&typed::resource::<Pod>(), &item.object, Some(events)));
    Ok(plan)
}
