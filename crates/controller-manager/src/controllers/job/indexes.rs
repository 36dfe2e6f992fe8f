//! The completion indexes of an Indexed Job: succeeded, failed, or waiting for a retry.

use super::failure::{FailureAction, FailureActions};
use super::pods::TrackedPod;
use super::spec::JobSpecView;
use k8s_openapi::api::batch::v1::JobStatus;
use kybern_api::completion_indexes::Indexes;
use std::collections::HashMap;

/// The state of a Job's indexes.
#[derive(Default)]
pub(super) struct IndexState<'a> {
    /// Indexes that have succeeded according to the Job's status.
    pub(super) succeeded_in_status: Indexes,
    /// Indexes that have succeeded, including those that the status does not list yet.
    pub(super) succeeded: Indexes,
    /// Indexes that have failed permanently, or `None` if failures are not counted per index.
    pub(super) failed: Option<Indexes>,
    /// For each index that can be retried, its last failed pod. That pod keeps its finalizer until its replacement
    /// exists, because the index's failure count is stored in an annotation on the pod.
    pub(super) last_failed_pods: HashMap<u32, TrackedPod<'a>>,
}

impl<'a> IndexState<'a> {
    pub(super) fn new(
        spec: JobSpecView<'_>,
        status: &JobStatus,
        pods: &[TrackedPod<'a>],
        actions: &FailureActions<'_>,
    ) -> Self {
        if !spec.is_indexed() {
            return Self::default();
        }
        let parse_indexes =
            |text: &Option<String>| Indexes::parse_stored(text.as_deref().unwrap_or(""), spec.index_count());
        let tracked = || pods.iter().filter(|p| p.is_tracked());
        let succeeded_in_status = parse_indexes(&status.completed_indexes);
        let newly_succeeded: Indexes = tracked().filter(|p| p.has_succeeded()).filter_map(|p| p.index(&spec)).collect();
        let succeeded = succeeded_in_status.union(&newly_succeeded);
        let Some(limit) = spec.backoff_limit_per_index() else {
            return Self { succeeded_in_status, succeeded, ..Self::default() };
        };
        let is_final_failure = |p: &&TrackedPod<'_>| {
            p.has_failed(&spec)
                && match actions.action(p) {
                    FailureAction::FailIndex => true,
                    FailureAction::Ignore => false,
                    _ => {
                        let (counted_failures, _) = p.job_data.index_failures;
                        counted_failures >= limit
                    }
                }
        };
        let newly_failed: Indexes = tracked().filter(is_final_failure).filter_map(|p| p.index(&spec)).collect();
        let failed = parse_indexes(&status.failed_indexes).union(&newly_failed);
        let last_failed_pods = retryable_pods(spec, pods, &succeeded.union(&failed));
        Self { succeeded_in_status, succeeded, failed: Some(failed), last_failed_pods }
    }

    /// Returns true if the pod must be kept until its index has a new pod.
    pub(super) fn retains_pod(&self, pod: &TrackedPod<'_>, spec: JobSpecView<'_>) -> bool {
        pod.index(&spec)
            .and_then(|i| self.last_failed_pods.get(&i))
            .is_some_and(|retained_pod| retained_pod.uid() == pod.uid())
    }

    /// Returns the first `count` indexes that need a pod.
    pub(super) fn indexes_needing_pods(
        &self,
        spec: JobSpecView<'_>,
        pods: &[TrackedPod<'_>],
        count: usize,
    ) -> Vec<u32> {
        let occupies_index =
            |p: &&TrackedPod<'_>| p.inner.is_active() || spec.only_replaces_failed() && p.inner.is_terminating();
        let occupied: Indexes = pods.iter().filter(occupies_index).filter_map(|p| p.index(&spec)).collect();
        let excluded = self.succeeded.union(&occupied).union(self.failed.as_ref().unwrap_or(&Indexes::default()));
        excluded.first_missing(count, spec.index_count())
    }
}

/// Returns the last failed pod of each index that is not finished and has no active pod.
fn retryable_pods<'a>(
    spec: JobSpecView<'_>,
    pods: &[TrackedPod<'a>],
    finished_indexes: &Indexes,
) -> HashMap<u32, TrackedPod<'a>> {
    let active_indexes: Indexes = pods.iter().filter(|p| p.inner.is_active()).filter_map(|p| p.index(&spec)).collect();
    let mut last_failed_pods: HashMap<u32, TrackedPod<'a>> = HashMap::new();
    for pod in pods.iter().filter(|p| p.is_tracked() && p.has_failed(&spec)) {
        let Some(index) = pod.index(&spec).filter(|i| !finished_indexes.contains(*i) && !active_indexes.contains(*i))
        else {
            continue;
        };
        let failure_order = |p: &TrackedPod<'_>| (p.job_data.total_index_failures(), p.job_data.finish_time);
        if last_failed_pods.get(&index).is_none_or(|latest| failure_order(latest) <= failure_order(pod)) {
            last_failed_pods.insert(index, *pod);
        }
    }
    last_failed_pods
}
