//! Determines when an autoscaler is evaluated again.
//!
//! An evaluation changes the autoscaler's status and its target, and both changes trigger another plan. That plan must
//! not evaluate the autoscaler again: it would scale a second time on the same metrics, and repeat the events.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use kybern_reconcile::plan::Plan;
use kybern_reconcile::view::PlanContext;
use std::time::Duration;

/// Interval between evaluations of the metrics.
pub(super) const SYNC_PERIOD: Duration = Duration::from_secs(15);

/// A completed evaluation of an autoscaler.
#[derive(Debug, Clone, PartialEq)]
struct Evaluation {
    /// The time on the steady clock.
    at: Timestamp,
    uid: Option<String>,
    spec: HorizontalPodAutoscalerSpec,
    /// The target's replica count after the evaluation, or `None` if there was no target.
    replicas: Option<i32>,
}

/// Appends a step that remembers the evaluation, which leaves the target with `replicas`.
pub(super) fn remember_evaluation(
    plan: &mut Plan,
    context: &PlanContext<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    replicas: Option<i32>,
) {
    let (uid, spec) = (autoscaler.metadata.uid.clone(), autoscaler.spec.clone());
    plan.remember(Some(Evaluation { at: context.steady_now, uid, spec, replicas }));
}

/// Returns a plan that waits for the next evaluation, or `None` if one is due. It is due early if another client has
/// changed the autoscaler's spec or the target's `replicas`.
pub(super) fn wait_for_evaluation(
    context: &PlanContext<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    replicas: Option<i32>,
) -> Option<Plan> {
    let last = context.memory.get::<Option<Evaluation>>()?;
    let elapsed = Duration::try_from(context.steady_now.duration_since(last.at)).ok()?;
    let is_unchanged = last.uid == autoscaler.metadata.uid && last.spec == autoscaler.spec && last.replicas == replicas;
    let delay = SYNC_PERIOD.checked_sub(elapsed).filter(|delay| is_unchanged && !delay.is_zero())?;
    let mut plan = Plan::remembering(Some(last));
    plan.requeue_after(delay);
    Some(plan)
}
