//! Accessors for a Job's spec that apply the API's defaults.

use k8s_openapi::api::batch::v1::{Job, JobSpec};

/// The value of `spec.managedBy` that selects this controller. A Job without that field is also managed here.
const CONTROLLER_NAME: &str = "kubernetes.io/job-controller";

/// The spec of a Job.
#[derive(Clone, Copy)]
pub(super) struct JobSpecView<'a>(pub(super) &'a JobSpec);

impl<'a> JobSpecView<'a> {
    pub(super) fn from_job(job: &'a Job) -> Option<Self> {
        job.spec.as_ref().map(Self)
    }
    /// Returns true if this controller manages the Job.
    pub(super) fn is_managed_here(self) -> bool {
        self.0.managed_by.as_deref().is_none_or(|m| m == CONTROLLER_NAME)
    }
    /// Returns true if this controller supports the completion mode.
    pub(super) fn has_known_completion_mode(self) -> bool {
        self.0.completion_mode.as_deref().is_none_or(|m| matches!(m, "NonIndexed" | "Indexed"))
    }
    pub(super) fn is_indexed(self) -> bool {
        self.0.completion_mode.as_deref() == Some("Indexed")
    }
    pub(super) fn is_suspended(self) -> bool {
        self.0.suspend == Some(true)
    }
    /// Returns the required number of successes, or `None` if a single success is sufficient.
    pub(super) fn completions(self) -> Option<i32> {
        self.0.completions
    }
    /// Returns the number of completion indexes.
    pub(super) fn index_count(self) -> u32 {
        u32::try_from(self.0.completions.unwrap_or(0)).unwrap_or(0)
    }
    pub(super) fn parallelism(self) -> i32 {
        self.0.parallelism.unwrap_or(1)
    }
    pub(super) fn backoff_limit(self) -> i32 {
        self.0.backoff_limit.unwrap_or(6)
    }
    /// Returns the maximum number of failures per index, if failures are counted per index.
    pub(super) fn backoff_limit_per_index(self) -> Option<i32> {
        self.0.backoff_limit_per_index.filter(|_| self.is_indexed())
    }
    /// Returns true if terminating pods are only replaced after they have failed.
    pub(super) fn only_replaces_failed(self) -> bool {
        self.0.pod_replacement_policy.as_deref() == Some("Failed") || self.0.pod_failure_policy.is_some()
    }
    /// Returns true if failed containers are restarted in their pods.
    pub(super) fn restarts_on_failure(self) -> bool {
        self.0.template.spec.as_ref().and_then(|s| s.restart_policy.as_deref()) == Some("OnFailure")
    }
}
