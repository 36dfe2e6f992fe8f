//! The status of a PodDisruptionBudget.

use super::DELETION_TIMEOUT;
use super::expected_pods::{ExpectedPods, expected_pods};
use crate::extracts::PodExtract;
use crate::kinds::ServedKinds;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kybern_api::meta::selector::Selector;
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{EventRecord, Plan, patch_object, reference, time_after};
use kybern_reconcile::view::PlanContext;
use std::collections::BTreeMap;

const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// Values for the `warning` field of an event.
const WARNING: bool = true;
const NORMAL: bool = false;

/// Updates a budget's status from the pods that it selects.
pub(super) fn update_status(
    kinds: &ServedKinds,
    context: &PlanContext<'_>,
    item: &Item,
    budget: &PodDisruptionBudget,
    pods: &[&Item],
    selector: &Selector,
) -> Result<Plan, Error> {
    let mut events = Vec::new();
    let mut add_event = |warning, reason: &str, message: String| {
        events.push(EventRecord {
            involved_object: reference::<PodDisruptionBudget>(&item.object),
            warning,
            reason: reason.into(),
            message,
        });
    };
    if pods.is_empty() {
        add_event(NORMAL, "NoPods", "No matching pods found".into());
    }
    let mut updated = budget.clone();
    let mut plan = Plan::none();
    match expected_pods(kinds, context.view, budget, pods) {
        Err(error) => {
            add_event(
                WARNING,
                "CalculateExpectedPodCountFailed",
                format!("Failed to calculate the number of expected pods: {error}"),
            );
            updated.status = Some(failed_status(context, budget, &error));
        }
        Ok(expected) => {
            if expected.has_unmanaged_pods {
                let text = "were found to be unmanaged. As a result, the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \".spec.minAvailable\" field of the PDB to an integer value.";
                add_event(
                    WARNING,
                    "UnmanagedPods",
                    format!("Pods selected by this PodDisruptionBudget (selector: {selector}) {text}"),
                );
            }
            let pending = PendingDisruptions::from_budget(context, budget, pods);
            updated.status = Some(calculate_status(context, budget, pods, &expected, &pending));
            if let Some(at) = pending.next_timeout {
                plan.requeue_at(at, context.now);
            }
            pending.overdue_pods.iter().for_each(|pod| plan.add_event(not_deleted_event(item, pod)));
        }
    }
    // Events are only recorded when the status changes, so that they are not repeated.
    if let Some(action) = patch_object(budget, &updated, "status")? {
        events.into_iter().for_each(|event| plan.add_event(event));
        plan.add_action(action);
    }
    Ok(plan)
}

fn not_deleted_event(budget: &Item, pod: &Item) -> EventRecord {
    let message = format!("Pod was expected by PDB {} to be deleted but it wasn't", budget.object.metadata.key());
    EventRecord { involved_object: reference::<Pod>(&pod.object), warning: true, reason: "NotDeleted".into(), message }
}

/// Evictions that the budget has allowed, but whose pods are not being deleted yet.
#[derive(Default)]
struct PendingDisruptions<'a> {
    pods: BTreeMap<String, Time>,
    /// The next time at which one of the evictions in `pods` times out.
    next_timeout: Option<Timestamp>,
    overdue_pods: Vec<&'a Item>,
}

impl<'a> PendingDisruptions<'a> {
    fn from_budget(context: &PlanContext<'_>, budget: &PodDisruptionBudget, pods: &[&'a Item]) -> Self {
        let disrupted_pods = budget.status.as_ref().and_then(|s| s.disrupted_pods.clone()).unwrap_or_default();
        let mut pending = Self::default();
        for pod in pods.iter().filter(|p| p.object.metadata.deletion_timestamp.is_none()) {
            let Some(evicted_at) = disrupted_pods.get(pod.object.metadata.name.as_str()) else { continue };
            let timeout_at = time_after(evicted_at.0, DELETION_TIMEOUT);
            if timeout_at <= context.now {
                pending.overdue_pods.push(pod);
            } else {
                pending.next_timeout = Some(pending.next_timeout.map_or(timeout_at, |n| n.min(timeout_at)));
                pending.pods.insert(pod.object.metadata.name.to_string(), evicted_at.clone());
            }
        }
        pending
    }
}

fn calculate_status(
    context: &PlanContext<'_>,
    budget: &PodDisruptionBudget,
    pods: &[&Item],
    expected: &ExpectedPods,
    pending: &PendingDisruptions<'_>,
) -> PodDisruptionBudgetStatus {
    let healthy_pods = pods.iter().filter(|p| {
        let metadata = &p.object.metadata;
        metadata.deletion_timestamp.is_none()
            && !pending.pods.contains_key(metadata.name.as_str())
            && p.extract::<PodExtract>().is_some_and(|extract| extract.ready)
    });
    let current_healthy = i32::try_from(healthy_pods.count()).unwrap_or(i32::MAX);
    let spare = current_healthy.saturating_sub(expected.desired_healthy).max(0);
    let disruptions_allowed = if expected.pods > 0 { spare } else { 0 };
    let reason = if disruptions_allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
    PodDisruptionBudgetStatus {
        current_healthy: Some(current_healthy),
        desired_healthy: Some(expected.desired_healthy),
        expected_pods: Some(expected.pods),
        disruptions_allowed: Some(disruptions_allowed),
        disrupted_pods: (!pending.pods.is_empty()).then(|| pending.pods.clone()),
        observed_generation: budget.metadata.generation,
        conditions: Some(updated_conditions(context, budget, disruptions_allowed > 0, reason, "")),
    }
}

/// Returns a status that allows no evictions, because the expected number of pods is unknown. Its
/// `observedGeneration` is unchanged, because the pod counts have not been calculated for the current spec.
fn failed_status(context: &PlanContext<'_>, budget: &PodDisruptionBudget, error: &str) -> PodDisruptionBudgetStatus {
    PodDisruptionBudgetStatus {
        disruptions_allowed: Some(0),
        conditions: Some(updated_conditions(context, budget, false, "SyncFailed", error)),
        ..budget.status.clone().unwrap_or_default()
    }
}

/// Returns the budget's conditions with DisruptionAllowed updated. Its `lastTransitionTime` only changes if its status
/// does.
fn updated_conditions(
    context: &PlanContext<'_>,
    budget: &PodDisruptionBudget,
    is_allowed: bool,
    reason: &str,
    message: &str,
) -> Vec<Condition> {
    let mut conditions = budget.status.as_ref().and_then(|s| s.conditions.clone()).unwrap_or_default();
    let status = if is_allowed { "True" } else { "False" };
    let index = conditions.iter().position(|c| c.type_ == DISRUPTION_ALLOWED);
    let old_transition_time =
        index.filter(|i| conditions[*i].status == status).map(|i| conditions[i].last_transition_time.clone());
    let condition = Condition {
        type_: DISRUPTION_ALLOWED.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: budget.metadata.generation,
        last_transition_time: old_transition_time.unwrap_or_else(|| context.time()),
    };
    match index {
        Some(i) => conditions[i] = condition,
        None => conditions.push(condition),
    }
    conditions
}
