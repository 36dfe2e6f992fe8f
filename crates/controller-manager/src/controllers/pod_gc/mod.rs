//! Deletes pods that no kubelet will terminate: pods on nodes that do not exist or are out of service, and pods that
//! were deleted before they were scheduled. Also deletes the oldest terminated pods if there are too many.

mod missing_nodes;

use crate::extracts::{NodeExtract, PodExtract};
use crate::indexes::PODS_BY_NODE;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use kybern_client::store::{Delta, Item};
use kybern_client::typed;
use kybern_client::write::DeleteOptions;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{
    Action, ObjectRef, OutcomeEvents, Plan, Precondition, delete, patch_object, reference, time_after,
};
use kybern_reconcile::view::{PlanContext, View, decode};
use missing_nodes::MissingNodes;
use smol_str::SmolStr;
use std::sync::Arc;
use std::time::Duration;

/// How long a node must be missing before its pods are deleted. A node that rejoins within this time keeps its pods.
const QUARANTINE_TIME: Duration = Duration::from_secs(40);
/// Number of terminated pods that are kept.
const TERMINATED_POD_THRESHOLD: usize = 12_500;
/// Maximum number of terminated pods that one plan deletes.
const MAX_DELETIONS_PER_PLAN: usize = 500;
/// The `kind` of the special key whose plan deletes surplus terminated pods.
const TERMINATED_KEY_KIND: &str = "ended";
const DELETED_REASON: &str = "DeletionByPodGC";
const NODE_GONE_MESSAGE: &str = "PodGC: node no longer exists";

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    let missing_nodes = Arc::new(MissingNodes::default());
    let node_keys = {
        let missing_nodes = Arc::clone(&missing_nodes);
        move |delta: &Delta, view: &View| {
            delta.new.iter().for_each(|node| missing_nodes.node_found(&node.object.metadata.name));
            keys_for_node(delta, view)
        }
    };
    ControllerDef {
        name: "pod-garbage-collector",
        watches: vec![Watch::mapped::<Pod>(keys_for_pod).indexed(PODS_BY_NODE), Watch::mapped::<Node>(node_keys)],
        writes: vec![Access::to::<Pod>(&["delete"]), Access::subresource::<Pod>("status", &["patch", "update"])],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(move |context, key| plan(context, key, &missing_nodes)),
    }
}

/// The reason for deleting a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeletionReason {
    /// The pod's node does not exist.
    Orphaned,
    /// The pod was deleted before it was scheduled.
    Unscheduled,
    /// The pod is being deleted, and its node is not ready and has the out-of-service taint.
    OutOfService,
}

fn deletion_reason(item: &Item, view: &View) -> Option<DeletionReason> {
    let extract = item.extract::<PodExtract>()?;
    let is_deleting = item.object.metadata.deletion_timestamp.is_some();
    if extract.node.is_empty() {
        return is_deleting.then_some(DeletionReason::Unscheduled);
    }
    let Some(node) = view.get::<Node>("", &extract.node) else { return Some(DeletionReason::Orphaned) };
    let is_out_of_service = node.extract::<NodeExtract>().is_some_and(|n| n.out_of_service && !n.ready);
    (is_deleting && is_out_of_service).then_some(DeletionReason::OutOfService)
}

fn terminated_pods_key() -> Key {
    Key { kind: SmolStr::new_static(TERMINATED_KEY_KIND), ..Key::default() }
}

fn keys_for_pod(delta: &Delta, view: &View) -> Vec<Key> {
    let mut keys: Vec<Key> = delta.new.iter().filter(|i| deletion_reason(i, view).is_some()).map(Key::of).collect();
    let is_terminated =
        |i: &Option<Item>| i.as_ref().and_then(Item::extract::<PodExtract>).is_some_and(|pod| pod.phase.is_terminal());
    if is_terminated(&delta.new) && !is_terminated(&delta.old) && view.of::<Pod>().len() > TERMINATED_POD_THRESHOLD {
        keys.push(terminated_pods_key());
    }
    keys
}

/// Returns the keys of the pods to delete when a node is deleted or goes out of service.
fn keys_for_node(delta: &Delta, view: &View) -> Vec<Key> {
    let is_out_of_service = |i: &Option<Item>| {
        i.as_ref().and_then(Item::extract::<NodeExtract>).is_some_and(|n| n.out_of_service && !n.ready)
    };
    let Some(node) = delta
        .latest()
        .filter(|_| delta.new.is_none() || (is_out_of_service(&delta.new) && !is_out_of_service(&delta.old)))
    else {
        return Vec::new();
    };
    let pods = view.of::<Pod>().lookup(PODS_BY_NODE, None, &node.object.metadata.name);
    pods.filter(|i| deletion_reason(i, view).is_some()).map(Key::of).collect()
}

fn plan(context: &PlanContext<'_>, key: &Key, missing_nodes: &MissingNodes) -> Result<Plan, Error> {
    if key.kind == TERMINATED_KEY_KIND {
        return Ok(collect_terminated_pods(context.view, TERMINATED_POD_THRESHOLD));
    }
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Pod>(&key.namespace, &key.name) else { return Ok(plan) };
    let Some(reason) = deletion_reason(item, context.view) else { return Ok(plan) };
    if reason == DeletionReason::Orphaned {
        let node_name = item.extract::<PodExtract>().map(|pod| pod.node.clone()).unwrap_or_default();
        let quarantine_end = time_after(missing_nodes.missing_since(&node_name, context.steady_now), QUARANTINE_TIME);
        if context.steady_now < quarantine_end {
            plan.requeue_at(quarantine_end, context.steady_now);
            return Ok(plan);
        }
        // The view may not yet contain a node that has just joined, so check with the API server.
        plan.require(Precondition::Absent { object: ObjectRef::typed::<Node>("", node_name), uid: SmolStr::default() });
    }
    plan.extend(mark_failed(context, item, reason)?);
    let options = DeleteOptions {
        uid: Some(item.object.metadata.uid.to_string()),
        grace_period_seconds: Some(0),
        ..DeleteOptions::default()
    };
    let to = ObjectRef::typed::<Pod>(key.namespace.clone(), key.name.clone());
    let event = || OutcomeEvents::on_success(reference::<Pod>(&item.object), DELETED_REASON, NODE_GONE_MESSAGE);
    plan.add_action(Action::Delete { to, options, events: (reason == DeletionReason::Orphaned).then(event) });
    Ok(plan)
}

/// Deletes terminated pods until only `limit` remain, but at most `MAX_DELETIONS_PER_PLAN` of them: first the evicted
/// ones, then the oldest.
fn collect_terminated_pods(view: &View, limit: usize) -> Plan {
    let mut plan = Plan::none();
    let is_terminated = |i: &&Item| {
        i.object.metadata.deletion_timestamp.is_none()
            && i.extract::<PodExtract>().is_some_and(|pod| pod.phase.is_terminal())
    };
    let mut terminated_pods: Vec<&Item> = view.of::<Pod>().iter().filter(is_terminated).collect();
    let surplus = terminated_pods.len().saturating_sub(limit).min(MAX_DELETIONS_PER_PLAN);
    if surplus == 0 {
        return plan;
    }
    let is_evicted = |i: &Item| i.extract::<PodExtract>().is_some_and(|pod| pod.is_evicted);
    terminated_pods
        .sort_by_key(|i| (!is_evicted(i), i.object.metadata.creation_timestamp, i.object.metadata.name.clone()));
    let resource = typed::resource::<Pod>();
    let message = format!("PodGC: the cluster has more than {limit} terminated pods");
    let delete_pod = |pod: &Item| {
        let event = OutcomeEvents::on_success(reference::<Pod>(&pod.object), DELETED_REASON, &message);
        delete(&resource, &pod.object, Some(event))
    };
    plan.add_batch(terminated_pods.into_iter().take(surplus).map(delete_pod).collect());
    plan
}

/// Marks a pod as failed if it has not terminated, so that clients waiting for it see a terminal phase.
fn mark_failed(context: &PlanContext<'_>, item: &Item, reason: DeletionReason) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    if item.extract::<PodExtract>().is_some_and(|extract| extract.phase.is_terminal()) {
        return Ok(plan);
    }
    let pod: Pod = decode(item)?;
    let mut failed_pod = pod.clone();
    let status = failed_pod.status.get_or_insert_default();
    status.phase = Some("Failed".into());
    status.observed_generation = pod.metadata.generation;
    if reason == DeletionReason::Orphaned {
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|c| c.type_ != "DisruptionTarget");
        conditions.push(PodCondition {
            type_: "DisruptionTarget".into(),
            status: "True".into(),
            reason: Some(DELETED_REASON.into()),
            message: Some(NODE_GONE_MESSAGE.into()),
            last_transition_time: Some(context.time()),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        });
    }
    plan.add_action(patch_object(&pod, &failed_pod, "status")?);
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_client::store::Store;
    use kybern_json::json;
    use kybern_reconcile::plan::describe;
    use kybern_reconcile::view::Source;

    #[test]
    fn the_oldest_terminated_pods_are_deleted_if_there_are_too_many() {
        let mut store = Store::default();
        for (name, phase, day) in [("a", "Succeeded", 3), ("b", "Failed", 1), ("c", "Running", 1), ("d", "Failed", 2)] {
            let created_at = format!("2030-01-0{day}T00:00:00Z");
            let metadata = json!({"name": name, "namespace": "n", "uid": name, "creationTimestamp": created_at});
            let reason = if name == "d" { "Evicted" } else { "" };
            let tree = json!({"metadata": metadata, "status": {"phase": phase, "reason": reason}});
            let object = kybern_client::codec::parse_object(tree.to_string().as_bytes()).expect("an object");
            let extract = PodExtract::from_object(&object);
            store.insert(Item { object, extract: Some(std::sync::Arc::new(extract)) });
        }
        let view = View::new([Source::Fixed(typed::resource::<Pod>(), store)].into());
        let plan = describe(&collect_terminated_pods(&view, 1));
        assert_eq!(plan, json!([{"batch": [{"delete": "pods n d", "uid": "d"}, {"delete": "pods n b", "uid": "b"}]}]));
        assert!(collect_terminated_pods(&view, 3).is_empty());
    }
}
