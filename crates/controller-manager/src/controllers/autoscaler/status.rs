//! Collects an autoscaler's new status and events while its metrics are evaluated.

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus,
};
use kybern_reconcile::view::PlanContext;

/// The `warning` argument of `add_event` for an event of type Warning.
pub(super) const WARNING: bool = true;
/// The `warning` argument of `add_event` for an event of type Normal.
pub(super) const NORMAL: bool = false;
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// A status under construction.
pub(super) struct StatusBuilder<'a> {
    context: &'a PlanContext<'a>,
    pub(super) status: HorizontalPodAutoscalerStatus,
    /// Events as (is a warning, reason, message).
    pub(super) events: Vec<(bool, &'static str, String)>,
}

impl<'a> StatusBuilder<'a> {
    /// Starts with the stored status.
    pub(super) fn from_stored(context: &'a PlanContext<'a>, stored: &HorizontalPodAutoscaler) -> Self {
        let mut status = stored.status.clone().unwrap_or_default();
        status.observed_generation = stored.metadata.generation;
        Self { context, status, events: Vec::new() }
    }
    /// Returns true if the autoscaler, and not a user who wants to pause it, has scaled the target to zero.
    pub(super) fn is_scaled_to_zero(&self) -> bool {
        self.status.conditions.iter().flatten().any(|c| c.type_ == SCALED_TO_ZERO && c.status == "True")
    }
    pub(super) fn set_scaled_to_zero(&mut self, is_true: bool) {
        let (reason, verb) = if is_true { ("ScaledToZero", "scaled") } else { ("NotScaledToZero", "did not scale") };
        self.set_condition(SCALED_TO_ZERO, is_true, reason, format!("the HPA controller {verb} the workload to zero"));
    }
    /// Sets a condition. `lastTransitionTime` only changes if the condition's status does.
    pub(super) fn set_condition(&mut self, condition_type: &str, is_true: bool, reason: &str, message: String) {
        let status = if is_true { "True" } else { "False" };
        let conditions = self.status.conditions.get_or_insert_default();
        let index = conditions.iter().position(|c| c.type_ == condition_type);
        let last_transition_time =
            index.filter(|i| conditions[*i].status == status).and_then(|i| conditions[i].last_transition_time.clone());
        let condition = HorizontalPodAutoscalerCondition {
            type_: condition_type.into(),
            status: status.into(),
            observed_generation: self.status.observed_generation,
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: Some(last_transition_time.unwrap_or_else(|| self.context.time())),
        };
        match index {
            Some(i) => conditions[i] = condition,
            None => conditions.push(condition),
        }
    }
    /// Adds an event.
    pub(super) fn add_event(&mut self, warning: bool, reason: &'static str, message: String) {
        self.events.push((warning, reason, message));
    }
    pub(super) fn set_current_replicas(&mut self, replicas: i32) {
        self.status.current_replicas = Some(replicas);
    }
    pub(super) fn set_desired_replicas(&mut self, replicas: i32) {
        self.status.desired_replicas = replicas;
    }
    pub(super) fn record_scaling(&mut self, replicas: i32) {
        self.set_desired_replicas(replicas);
        self.set_scaled_to_zero(replicas == 0);
        self.status.last_scale_time = Some(self.context.time());
    }
    pub(super) fn set_current_metrics(&mut self, metrics: Vec<MetricStatus>) {
        self.status.current_metrics = (!metrics.is_empty()).then_some(metrics);
    }
}
