//! Removes the tracking finalizer from pods that no Job will count.

use super::pods::TRACKING_FINALIZER;
use super::spec::JobSpecView;
use super::{outcome, tracking};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{ObjectRef, Plan, Precondition};
use kybern_reconcile::view::{PlanContext, View, decode};

/// The `kind` of keys that refer to a pod instead of a Job.
const POD_KEY_KIND: &str = "pod";

/// Returns true if the key refers to a pod.
pub(super) fn is_pod_key(key: &Key) -> bool {
    key.kind == POD_KEY_KIND
}

/// Returns the pod's key if it has the tracking finalizer.
pub(super) fn orphan_key(pod: &Item) -> Option<Key> {
    let is_tracked = pod.object.metadata.finalizers.iter().any(|f| f == TRACKING_FINALIZER);
    is_tracked.then(|| Key { kind: POD_KEY_KIND.into(), ..Key::of(pod) })
}

/// Returns true if the pod's Job is not in the cache, or the pod has no controller. An adoption adds the
/// finalizer again.
pub(super) fn is_orphan(pod: &Item, view: &View) -> bool {
    let metadata = &pod.object.metadata;
    match metadata.controller() {
        None => true,
        Some(owner) if owner.kind != "Job" || !owner.api_version.starts_with("batch/") => false,
        Some(owner) => {
            view.get::<Job>(&metadata.namespace, &owner.name).is_none_or(|j| j.object.metadata.uid != owner.uid)
        }
    }
}

/// Removes the tracking finalizer if the pod's Job does not exist or has finished.
pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(pod) = context.view.get::<Pod>(&key.namespace, &key.name).filter(|p| orphan_key(p).is_some()) else {
        return Ok(plan);
    };
    if is_orphan(pod, context.view) {
        if let Some(owner) = pod.object.metadata.controller() {
            // The cache may not yet contain a Job that was just created, so check with the API server.
            let object = ObjectRef::typed::<Job>(key.namespace.clone(), owner.name.clone());
            plan.require(Precondition::Absent { object, uid: owner.uid.clone() });
        }
        plan.add_action(tracking::remove_finalizer(&pod.object));
        return Ok(plan);
    }
    let owner = pod.object.metadata.controller().filter(|o| o.kind == "Job" && o.api_version.starts_with("batch/"));
    let Some(job) = owner.and_then(|o| context.view.get::<Job>(&key.namespace, &o.name)) else { return Ok(plan) };
    let job: Job = decode(job)?;
    let is_managed = JobSpecView::from_job(&job).is_some_and(JobSpecView::is_managed_here);
    if is_managed && job.status.as_ref().is_some_and(outcome::is_finished) {
        plan.add_action(tracking::remove_finalizer(&pod.object));
    }
    Ok(plan)
}
