//! Remembers when the pods of each Job finished, so that deleting a pod does not shorten the Job's backoff.
//!
//! As in Kubernetes, the history is held only in memory. After a restart, the backoff depends on the remaining pods.

use super::backoff::FAILURES_FOR_MAX_BACKOFF;
use super::pods::TrackedPod;
use super::spec::JobSpecView;
use kybern_client::store::Item;
use kybern_reconcile::memory::Memory;
use smol_str::SmolStr;
use std::cmp::Reverse;

/// The results of a Job's pods that determine its backoff. Times are in Unix seconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PodResults {
    job_uid: SmolStr,
    last_success: Option<i64>,
    /// The time and the pod's UID for each of the latest failures since the last success, newest first.
    failures: Vec<(i64, SmolStr)>,
}

impl PodResults {
    /// Returns the Job's remembered results, plus those of the `pods` that still have the tracking finalizer. Pods that
    /// the controller deletes as surplus lose the finalizer first, so they are not recorded as failed.
    pub(super) fn update(memory: &Memory, job_uid: &SmolStr, pods: &[&Item], spec: &JobSpecView<'_>) -> Self {
        let mut results: Self = memory.get();
        if results.job_uid != *job_uid {
            results = Self { job_uid: job_uid.clone(), ..Self::default() };
        }
        let pods = pods.iter().copied().filter_map(TrackedPod::from_item);
        pods.filter(|pod| pod.is_tracked() && !pod.inner.is_active()).for_each(|pod| results.add(&pod, spec));
        results
    }

    /// Adds the pod's result, if it has one. A pod that has already failed keeps the time of that failure.
    pub(super) fn add(&mut self, pod: &TrackedPod<'_>, spec: &JobSpecView<'_>) {
        let finish_time = pod.job_data.finish_time;
        if pod.has_succeeded() {
            self.last_success = self.last_success.max(Some(finish_time));
        } else if pod.has_failed(spec) && !self.failures.iter().any(|(_, uid)| uid == pod.uid()) {
            self.failures.push((finish_time, pod.uid().into()));
        }
        self.failures.retain(|(at, _)| Some(*at) > self.last_success);
        self.failures.sort_by_key(|(at, _)| Reverse(*at));
        self.failures.truncate(FAILURES_FOR_MAX_BACKOFF);
    }

    /// Returns the number of failures since the last success and the time of the latest one, if there are any.
    pub(super) fn recent_failures(&self) -> Option<(i32, i64)> {
        let (last_failure, _) = self.failures.first()?;
        Some((i32::try_from(self.failures.len()).unwrap_or(i32::MAX), *last_failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::controllers::job::pods::TRACKING_FINALIZER;
    use crate::kinds::ServedKinds;
    use kybern_json::{Value, json};
    use kybern_reconcile::def::Key;
    use kybern_reconcile::view::{PlanContext, View};
    use std::time::Duration;

    #[test]
    fn a_force_deleted_pod_is_replaced_after_a_backoff() {
        let template = json!({"metadata": {"labels": {"job": "work"}}, "spec": {"containers": [{"name": "c"}]}});
        let job = json!({"kind": "Job", "apiVersion": "batch/v1",
            "metadata": {"name": "work", "namespace": "shop", "uid": "j", "resourceVersion": "10"},
            "spec": {"parallelism": 1, "selector": {"matchLabels": {"job": "work"}}, "template": template}});
        let owners = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "work", "uid": "j", "controller": true}]);
        let now = "2030-01-01T00:00:01Z".parse().expect("a time");
        let def = crate::controllers::job::def();
        let mut memory = Memory::default();
        let mut plan = |objects: &[Value]| {
            let view = View::new(sources(&ServedKinds::default(), objects));
            let context = PlanContext { view: &view, now, steady_now: now, failure: None, memory: &memory };
            let plan = (def.plan)(&context, &Key::new("shop", "work")).expect("a plan");
            memory = plan.memory();
            plan
        };
        let deleted_pod = |name: &str, finalizers: &[&str]| {
            let metadata = json!({"name": name, "namespace": "shop", "uid": name, "ownerReferences": owners,
                "labels": {"job": "work"}, "finalizers": finalizers, "deletionTimestamp": "2030-01-01T00:00:00Z"});
            json!({"kind": "Pod", "metadata": metadata})
        };
        let without_pods = [job.clone()];

        plan(&[job.clone(), deleted_pod("surplus", &[])]);
        assert_eq!(plan(&without_pods).requeue, None);
        for (name, seconds) in [("a", 9), ("a", 9), ("b", 19)] {
            plan(&[job.clone(), deleted_pod(name, &[TRACKING_FINALIZER])]);
            assert_eq!(plan(&without_pods).requeue, Some(Duration::from_secs(seconds)), "{name}");
        }
        plan(&[]);
        assert_eq!(plan(&without_pods).requeue, None, "the history of a deleted Job is forgotten");
    }
}
