//! Evaluates pod failures according to the Job's podFailurePolicy.

use super::pods::TrackedPod;
use super::spec::JobSpecView;
use k8s_openapi::api::batch::v1::{PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use kybern_reconcile::Error;
use kybern_reconcile::view::decode;
use std::collections::HashMap;

/// The action of the first rule that matches a failed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// The failure counts towards the backoff limit. This is also the action if no rule matches.
    Count,
    /// The failure does not count.
    Ignore,
    /// The pod's completion index fails and is not retried.
    FailIndex,
    /// The Job fails, with this message.
    FailJob(String),
}

/// The actions for failed pods that still have the tracking finalizer, keyed by pod UID.
#[derive(Default)]
pub(super) struct FailureActions<'a>(HashMap<&'a str, FailureAction>);

impl<'a> FailureActions<'a> {
    /// Matches the failed pods against the policy. Without a policy, all failures count, and no pod needs to be
    /// decoded.
    pub(super) fn evaluate(spec: JobSpecView<'_>, pods: &[TrackedPod<'a>]) -> Result<Self, Error> {
        let Some(policy) = &spec.0.pod_failure_policy else { return Ok(Self::default()) };
        let mut actions = HashMap::new();
        for pod in pods.iter().filter(|p| p.is_tracked() && p.has_failed(&spec)) {
            actions.insert(pod.uid(), match_rules(&policy.rules, &decode(pod.item)?));
        }
        Ok(Self(actions))
    }
    pub(super) fn action(&self, pod: &TrackedPod<'_>) -> &FailureAction {
        self.0.get(pod.uid()).unwrap_or(&FailureAction::Count)
    }
    pub(super) fn is_counted(&self, pod: &TrackedPod<'_>) -> bool {
        *self.action(pod) != FailureAction::Ignore
    }
    /// Returns the failure message for the first pod that matches a `FailJob` rule.
    pub(super) fn job_failure_message(&self, pods: &[TrackedPod<'_>]) -> Option<&str> {
        pods.iter().find_map(|p| match self.action(p) {
            FailureAction::FailJob(message) => Some(message.as_str()),
            _ => None,
        })
    }
}

fn match_rules(rules: &[PodFailurePolicyRule], pod: &k8s_openapi::api::core::v1::Pod) -> FailureAction {
    let empty_status = PodStatus::default();
    let status = pod.status.as_ref().unwrap_or(&empty_status);
    let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
    let pod = format!("{}/{}", namespace.unwrap_or_default(), name.unwrap_or_default());
    for (i, rule) in rules.iter().enumerate() {
        let Some(description) = match_description(rule, status, &pod) else { continue };
        return match rule.action.as_str() {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => FailureAction::FailJob(format!("{description} matching {} rule at index {i}", rule.action)),
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// If the pod matches a rule, returns a description of the match for the Job's failure message.
fn match_description(rule: &PodFailurePolicyRule, status: &PodStatus, pod_key: &str) -> Option<String> {
    if let Some(requirement) = &rule.on_exit_codes {
        let status_lists = [&status.container_statuses, &status.init_container_statuses];
        let (container, code) = status_lists
            .into_iter()
            .flatten()
            .flatten()
            .find_map(|c| Some((&c.name, matching_exit_code(c, requirement)?)))?;
        return Some(format!("Container {container} for pod {pod_key} failed with exit code {code}"));
    }
    let patterns = rule.on_pod_conditions.as_deref().unwrap_or_default();
    let matches_pattern = |condition_type: &str, status: &str| {
        patterns.iter().any(|p| p.type_ == condition_type && p.status.as_deref().unwrap_or("True") == status)
    };
    let condition = status.conditions.iter().flatten().find(|c| matches_pattern(&c.type_, &c.status))?;
    Some(format!("Pod {pod_key} has condition {}", condition.type_))
}

fn matching_exit_code(
    container: &ContainerStatus,
    requirement: &PodFailurePolicyOnExitCodesRequirement,
) -> Option<i32> {
    let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
    let name_matches = requirement.container_name.as_ref().is_none_or(|name| *name == container.name);
    let code_matches = requirement.values.contains(&code) == (requirement.operator == "In");
    (code != 0 && name_matches && code_matches).then_some(code)
}
