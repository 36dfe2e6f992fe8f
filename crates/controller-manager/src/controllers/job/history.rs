//! Remembers when the pods of each Job finished, so that deleting a pod does not shorten the Job's backoff.
//!
//! As in Kubernetes, the history is held only in memory. After a restart, the backoff depends on the remaining pods.

use super::backoff::FAILURES_FOR_MAX_BACKOFF;
use super::pods::TrackedPod;
use super::spec::JobSpecView;
use k8s_openapi::api::batch::v1::Job;
use kybern_client::store::{Delta, Item};
use kybern_reconcile::view::{View, decode};
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::cmp::Reverse;
use std::collections::HashMap;

/// The results of a Job's pods that determine its backoff. Times are in Unix seconds.
#[derive(Clone, Default)]
pub(super) struct PodResults {
    last_success: Option<i64>,
    /// The time and the pod's UID for each of the latest failures since the last success, newest first.
    failures: Vec<(i64, SmolStr)>,
}

impl PodResults {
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

/// The pod results of all Jobs, by Job UID. The watches update them, and plans only read them.
#[derive(Default)]
pub(super) struct JobHistory(Mutex<HashMap<SmolStr, PodResults>>);

impl JobHistory {
    /// Records the result of a pod that still has the tracking finalizer. Pods that the controller deletes as surplus
    /// lose the finalizer first, so they are not recorded as failed.
    pub(super) fn record_pod(&self, item: &Item, view: &View) {
        let Some(pod) = TrackedPod::from_item(item).filter(|p| p.is_tracked() && !p.inner.is_active()) else { return };
        let Some(owner) = item.object.metadata.controller() else { return };
        // The Job is looked up under the lock, so that no entry is added after `forget_deleted_job` has run.
        let mut jobs = self.0.lock();
        let job = view.get::<Job>(&item.object.metadata.namespace, &owner.name);
        let job = job.filter(|job| job.object.metadata.uid == owner.uid).and_then(|job| decode::<Job>(job).ok());
        if let Some(spec) = job.as_ref().and_then(JobSpecView::from_job) {
            jobs.entry(owner.uid.clone()).or_default().add(&pod, &spec);
        }
    }

    /// Forgets a Job that was deleted, or replaced by another one with the same name.
    pub(super) fn forget_deleted_job(&self, delta: &Delta) {
        let Some(old_uid) = delta.old.as_ref().map(|old| &old.object.metadata.uid) else { return };
        if delta.new.as_ref().is_none_or(|new| new.object.metadata.uid != *old_uid) {
            self.0.lock().remove(old_uid);
        }
    }

    /// Returns the recorded results of a Job's pods.
    pub(super) fn results(&self, job_uid: &str) -> PodResults {
        self.0.lock().get(job_uid).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::controllers::job::pods::TRACKING_FINALIZER;
    use crate::kinds::ServedKinds;
    use k8s_openapi::api::core::v1::Pod;
    use kybern_json::json;
    use kybern_reconcile::def::Key;
    use kybern_reconcile::view::PlanContext;
    use std::time::Duration;

    #[test]
    fn a_force_deleted_pod_is_replaced_after_a_backoff() {
        let template = json!({"metadata": {"labels": {"job": "work"}}, "spec": {"containers": [{"name": "c"}]}});
        let job = json!({"kind": "Job", "apiVersion": "batch/v1",
            "metadata": {"name": "work", "namespace": "shop", "uid": "j", "resourceVersion": "10"},
            "spec": {"parallelism": 1, "selector": {"matchLabels": {"job": "work"}}, "template": template}});
        let owners = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "work", "uid": "j", "controller": true}]);
        let view = View::new(sources(&ServedKinds::default(), &[job]));
        let now = "2030-01-01T00:00:01Z".parse().expect("a time");
        let context = PlanContext { view: &view, now, steady_now: now, failure: None };
        let def = crate::controllers::job::def();
        let delete_pod = |name: &str, finalizers: &[&str]| {
            let metadata = json!({"name": name, "namespace": "shop", "uid": name, "ownerReferences": owners,
                "finalizers": finalizers, "deletionTimestamp": "2030-01-01T00:00:00Z"});
            let pods = View::new(sources(&ServedKinds::default(), &[json!({"kind": "Pod", "metadata": metadata})]));
            (def.watches[1].keys)(&Delta { old: None, new: pods.get::<Pod>("shop", name).cloned() }, &view);
        };
        let backoff = || (def.plan)(&context, &Key::new("shop", "work")).expect("a plan").requeue;

        delete_pod("surplus", &[]);
        assert_eq!(backoff(), None);
        for (name, seconds) in [("a", 9), ("a", 9), ("b", 19)] {
            delete_pod(name, &[TRACKING_FINALIZER]);
            assert_eq!(backoff(), Some(Duration::from_secs(seconds)), "{name}");
        }
        (def.watches[0].keys)(&Delta { old: view.get::<Job>("shop", "work").cloned(), new: None }, &view);
        assert_eq!(backoff(), None, "the history of a deleted Job is forgotten");
    }
}
