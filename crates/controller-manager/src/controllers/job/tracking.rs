//! Counts each finished pod exactly once, even if writes fail or are repeated.
//!
//! This takes three steps, and each starts from the stored state:
//! 1. The pod's UID is added to `status.uncountedTerminatedPods`.
//! 2. The pod's finalizer is removed.
//! 3. Once the cache contains the pod without its finalizer, one write removes the UID and increments the counter.
//!
//! The UIDs of succeeded pods in an Indexed Job need not be recorded, because their indexes are.

use super::outcome::JobOutcome;
use super::pods::{TRACKING_FINALIZER, TrackedPod};
use super::sync::JobSync;
use crate::owned_pods::nonzero;
use k8s_openapi::api::batch::v1::{JobStatus, UncountedTerminatedPods};
use kybern_api::completion_indexes::Indexes;
use kybern_api::object::Object;
use kybern_client::transport::MERGE_PATCH;
use kybern_client::typed;
use kybern_json::json;
use kybern_reconcile::plan::{Action, ObjectRef};
use std::collections::HashSet;

/// Maximum number of uncounted pods, which limits the size of the status.
const MAX_UNCOUNTED_PODS: usize = 500;

/// The pod UIDs in `status.uncountedTerminatedPods`.
#[derive(Default)]
pub(super) struct UncountedPods<'a> {
    pub(super) succeeded: HashSet<&'a str>,
    pub(super) failed: HashSet<&'a str>,
}

impl<'a> UncountedPods<'a> {
    pub(super) fn from_status(status: &'a JobStatus) -> Self {
        let Some(uncounted) = &status.uncounted_terminated_pods else { return Self::default() };
        let to_set = |list: &'a Option<Vec<String>>| list.iter().flatten().map(String::as_str).collect();
        Self { succeeded: to_set(&uncounted.succeeded), failed: to_set(&uncounted.failed) }
    }
    fn contains(&self, pod: &TrackedPod<'_>) -> bool {
        self.succeeded.contains(pod.uid()) || self.failed.contains(pod.uid())
    }
}

/// Returns true if all finished pods are counted and have no finalizer.
pub(super) fn is_everything_counted(sync: &JobSync<'_>) -> bool {
    let uncounted = UncountedPods::from_status(&sync.status);
    uncounted.succeeded.is_empty() && uncounted.failed.is_empty() && !sync.pods.iter().any(TrackedPod::is_tracked)
}

/// Updates the counters and lists in the status. Returns actions that remove the finalizer from each pod that the new
/// status accounts for.
pub(super) fn track_finished_pods(sync: &mut JobSync<'_>, outcome: Option<&JobOutcome>) -> Vec<Action> {
    let mut status = std::mem::take(&mut sync.status);
    count_pods_without_finalizer(&mut status, &sync.pods);
    let uncounted = UncountedPods::from_status(&status);
    let mut status_update = StatusUpdate::from_status(&status);
    let mut finalizer_removals = Vec::new();
    let mut pods: Vec<&TrackedPod<'_>> = sync.pods.iter().filter(|p| p.is_tracked()).collect();
    pods.sort_by_key(|p| p.job_data.index);
    for pod in pods.into_iter().filter(|p| can_remove_finalizer(sync, p, outcome)) {
        // A pod that is already listed stays in its list: a pod that was recorded as failed remains failed. Remove its
        // finalizer even if `MAX_UNCOUNTED_PODS` has been reached, because this makes room for other pods.
        if !uncounted.contains(pod) {
            if status_update.len() >= MAX_UNCOUNTED_PODS {
                continue;
            }
            status_update.add_pod(sync, pod, outcome);
        }
        finalizer_removals.push(remove_finalizer(pod.inner.object));
    }
    status_update.apply_to_status(&mut status, sync);
    sync.status = status;
    finalizer_removals
}

/// Moves the pods that have lost their finalizer or no longer exist from `uncountedTerminatedPods` to the `succeeded`
/// and `failed` counters.
fn count_pods_without_finalizer(status: &mut JobStatus, pods: &[TrackedPod<'_>]) {
    let tracked_uids: HashSet<&str> = pods.iter().filter(|p| p.is_tracked()).map(TrackedPod::uid).collect();
    let Some(uncounted) = &mut status.uncounted_terminated_pods else { return };
    for (list, counter) in
        [(&mut uncounted.succeeded, &mut status.succeeded), (&mut uncounted.failed, &mut status.failed)]
    {
        let count_before = list.as_ref().map_or(0, Vec::len);
        if let Some(list) = list {
            list.retain(|uid| tracked_uids.contains(uid.as_str()));
        }
        let removed = count_before - list.as_ref().map_or(0, Vec::len);
        *counter = nonzero(counter.unwrap_or(0).saturating_add(i32::try_from(removed).unwrap_or(i32::MAX)));
    }
}

/// Returns true if the pod's finalizer can be removed.
fn can_remove_finalizer(sync: &JobSync<'_>, pod: &TrackedPod<'_>, outcome: Option<&JobOutcome>) -> bool {
    if sync.owner.metadata.deletion_timestamp.is_some() || outcome.is_some() || pod.has_succeeded() {
        return true;
    }
    pod.has_failed(&sync.spec) && !sync.indexes.retains_pod(pod, sync.spec)
}

/// The new contents of `status.uncountedTerminatedPods`, and the newly succeeded indexes.
struct StatusUpdate {
    succeeded: Vec<String>,
    failed: Vec<String>,
    indexes: Vec<u32>,
}

impl StatusUpdate {
    fn from_status(status: &JobStatus) -> Self {
        let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
        Self {
            succeeded: uncounted.succeeded.unwrap_or_default(),
            failed: uncounted.failed.unwrap_or_default(),
            indexes: Vec::new(),
        }
    }
    fn len(&self) -> usize {
        self.succeeded.len() + self.failed.len() + self.indexes.len()
    }

    /// Adds a finished pod.
    fn add_pod(&mut self, sync: &JobSync<'_>, pod: &TrackedPod<'_>, outcome: Option<&JobOutcome>) {
        if !pod.counts_toward_status(&sync.spec) {
            return;
        }
        let uid = pod.uid();
        if pod.has_succeeded() {
            match pod.index(&sync.spec) {
                Some(index) if sync.spec.is_indexed() => {
                    if !sync.indexes.succeeded_in_status.contains(index) {
                        self.indexes.push(index);
                    }
                }
                _ => self.succeeded.push(uid.to_owned()),
            }
            return;
        }
        // If a Job fails, its running pods count as failed too.
        let job_failed = outcome.is_some_and(|o| !o.is_success);
        if (pod.has_failed(&sync.spec) || job_failed) && sync.failure_actions.is_counted(pod) {
            self.failed.push(uid.to_owned());
        }
    }

    fn apply_to_status(self, status: &mut JobStatus, sync: &JobSync<'_>) {
        let non_empty = |uids: Vec<String>| (!uids.is_empty()).then_some(uids);
        let uncounted =
            UncountedTerminatedPods { succeeded: non_empty(self.succeeded), failed: non_empty(self.failed) };
        status.uncounted_terminated_pods = Some(uncounted);
        if !sync.spec.is_indexed() {
            return;
        }
        let completed_indexes = sync.indexes.succeeded_in_status.union(&self.indexes.into_iter().collect::<Indexes>());
        status.succeeded = nonzero(i32::try_from(completed_indexes.len()).unwrap_or(i32::MAX));
        status.completed_indexes = Some(completed_indexes.to_string()).filter(|text| !text.is_empty());
        status.failed_indexes = sync.indexes.failed.as_ref().map(Indexes::to_string);
    }
}

/// Returns an action that removes the tracking finalizer from a pod. The action fails if the pod has changed in the
/// meantime.
pub(super) fn remove_finalizer(pod: &Object) -> Action {
    let other_finalizers: Vec<&str> =
        pod.metadata.finalizers.iter().map(|f| f.as_str()).filter(|f| *f != TRACKING_FINALIZER).collect();
    Action::Patch {
        to: ObjectRef::to(&typed::resource::<k8s_openapi::api::core::v1::Pod>(), pod),
        subresource: "",
        media_type: MERGE_PATCH,
        patch: json!({"metadata": {"finalizers": other_finalizers, "resourceVersion": pod.revision.to_string()}}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::kinds::ServedKinds;
    use kybern_json::Value;
    use kybern_reconcile::def::Key;
    use kybern_reconcile::memory::Memory;
    use kybern_reconcile::plan::PlanStep;
    use kybern_reconcile::view::{PlanContext, View};

    #[test]
    fn listed_pods_lose_their_finalizer_first_when_the_uncounted_list_is_full() {
        let owner = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "work", "uid": "j", "controller": true}]);
        let pod = |i: usize| {
            let metadata = json!({"name": format!("p{i}"), "namespace": "shop", "uid": format!("u{i}"), "resourceVersion": "11",
                "labels": {"job": "work"}, "ownerReferences": owner, "finalizers": [TRACKING_FINALIZER]});
            json!({"kind": "Pod", "metadata": metadata, "status": {"phase": "Succeeded"}})
        };
        // The first three pods to be processed are not in the list, and there is no room to add them.
        let listed_uids: Vec<String> = (3..3 + MAX_UNCOUNTED_PODS).map(|i| format!("u{i}")).collect();
        let template = json!({"metadata": {"labels": {"job": "work"}}, "spec": {"containers": [{"name": "c"}]}});
        let job = json!({"kind": "Job", "apiVersion": "batch/v1",
            "metadata": {"name": "work", "namespace": "shop", "uid": "j", "resourceVersion": "10"},
            "spec": {"parallelism": 0, "completions": 1000, "selector": {"matchLabels": {"job": "work"}}, "template": template},
            "status": {"startTime": "2030-01-01T00:00:00Z", "uncountedTerminatedPods": {"succeeded": listed_uids}}});
        let objects: Vec<Value> = std::iter::once(job).chain((0..3 + MAX_UNCOUNTED_PODS).map(pod)).collect();
        let view = View::new(sources(&ServedKinds::default(), &objects));
        let now = "2030-01-01T00:00:00Z".parse().expect("a time");
        let context = PlanContext { view: &view, now, steady_now: now, failure: None, memory: &Memory::default() };
        let plan = (super::super::def().plan)(&context, &Key::new("shop", "work")).expect("a plan");
        let patched_pods: Vec<&ObjectRef> = plan
            .steps
            .iter()
            .flat_map(|step| if let PlanStep::Batch(actions) = step { actions.as_slice() } else { &[] })
            .filter_map(|action| if let Action::Patch { to, .. } = action { Some(to) } else { None })
            .collect();
        assert_eq!(patched_pods.len(), MAX_UNCOUNTED_PODS);
        assert!(!patched_pods.iter().any(|pod| ["p0", "p1", "p2"].contains(&pod.name.as_str())));
    }
}
