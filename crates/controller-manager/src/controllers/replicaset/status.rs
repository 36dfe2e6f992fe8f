//! The status of a ReplicaSet or ReplicationController.

use super::ReplicaSetView;
use crate::owned_pods::{OwnedPod, count, nonzero};
use k8s_openapi::Resource as Kind;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use kybern_api::meta::selector::Selector;
use kybern_api::object::Object;
use kybern_reconcile::view::PlanContext;
use std::cmp::Ordering;

const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Returns the status. `all_pods` holds every owned pod, and `active_pods` only the active pods.
pub(super) fn calculate_status<K: Kind>(
    context: &PlanContext<'_>,
    owner: &Object,
    set: &ReplicaSetView,
    all_pods: &[OwnedPod<'_>],
    active_pods: &[OwnedPod<'_>],
) -> ReplicaSetStatus {
    let min_ready_seconds = set.spec.min_ready_seconds;
    let template_labels = template_selector(set);
    let old_status = set.status.clone().unwrap_or_default();
    // Only ReplicaSets have this field.
    let terminating = (K::KIND == ReplicaSet::KIND).then(|| count(all_pods, |p| p.is_terminating()));
    // Iterate once, because there may be many pods.
    let (mut labeled, mut ready, mut available) = (0, 0, 0);
    for pod in active_pods {
        labeled += i32::from(template_labels.matches(&*pod.object.metadata));
        ready += i32::from(pod.extract.ready);
        available += i32::from(pod.is_available(min_ready_seconds, context.now));
    }
    ReplicaSetStatus {
        replicas: count(active_pods, |_| true),
        fully_labeled_replicas: nonzero(labeled),
        ready_replicas: nonzero(ready),
        available_replicas: nonzero(available),
        terminating_replicas: terminating,
        observed_generation: Some(owner.metadata.generation),
        conditions: replica_failure_conditions(
            context,
            old_status.conditions,
            failure_reason(active_pods.len().cmp(&set.desired_replicas())),
        ),
    }
}

fn template_selector(set: &ReplicaSetView) -> Selector {
    let template = set.spec.template.as_ref().and_then(|t| t.metadata.as_ref());
    let labels = template.and_then(|m| m.labels.as_ref()).map(|l| kybern_json::json!(l));
    Selector::from_map(labels.as_ref())
}

/// Returns the reason to put in a ReplicaFailure condition, or None if there are neither too few nor too many pods.
fn failure_reason(actual_vs_desired: Ordering) -> Option<&'static str> {
    match actual_vs_desired {
        Ordering::Less => Some("FailedCreate"),
        Ordering::Greater => Some("FailedDelete"),
        Ordering::Equal => None,
    }
}

/// Returns the conditions with ReplicaFailure brought up to date. The first failure's message is kept until an attempt
/// succeeds, because later messages differ only in the names of the rejected pods.
fn replica_failure_conditions(
    context: &PlanContext<'_>,
    old_conditions: Option<Vec<ReplicaSetCondition>>,
    reason: Option<&str>,
) -> Option<Vec<ReplicaSetCondition>> {
    let mut conditions = old_conditions.unwrap_or_default();
    let old_condition =
        conditions.iter().position(|c| c.type_.as_deref() == Some(REPLICA_FAILURE)).map(|i| conditions.remove(i));
    if let (Some(message), Some(reason)) = (context.failure, reason) {
        conditions.push(old_condition.unwrap_or_else(|| ReplicaSetCondition {
            type_: Some(REPLICA_FAILURE.into()),
            status: Some("True".into()),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_transition_time: Some(context.time()),
        }));
    }
    (!conditions.is_empty()).then_some(conditions)
}
