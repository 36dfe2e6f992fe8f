//! The pods of a Job, with the data needed to count them in its status.

use super::spec::JobSpecView;
use crate::extracts::{JobPodExtract, Phase};
use crate::owned_pods::OwnedPod;
use kybern_client::store::Item;

/// Finalizer that keeps a pod until the Job's status has counted it.
pub(super) const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// A pod of a Job.
#[derive(Clone, Copy)]
pub(super) struct TrackedPod<'a> {
    pub(super) inner: OwnedPod<'a>,
    pub(super) job_data: &'a JobPodExtract,
    pub(super) item: &'a Item,
}

impl<'a> TrackedPod<'a> {
    /// Returns `None` if the pod's extract (its pre-decoded fields) has no `JobPodExtract`.
    pub(super) fn from_item(item: &'a Item) -> Option<Self> {
        let inner = OwnedPod::from_item(item)?;
        Some(Self { inner, job_data: inner.extract.job.as_deref()?, item })
    }
    pub(super) fn uid(&self) -> &'a str {
        &self.inner.object.metadata.uid
    }
    /// Returns true if the pod still has the tracking finalizer, which means that it is not fully counted yet.
    pub(super) fn is_tracked(&self) -> bool {
        self.inner.object.metadata.finalizers.iter().any(|f| f == TRACKING_FINALIZER)
    }
    pub(super) fn has_succeeded(&self) -> bool {
        self.inner.extract.phase == Phase::Succeeded
    }
    /// Returns true if the pod counts as failed. A pod that is being deleted counts too, because its result may never
    /// be reported. The exception is a Job that only replaces terminating pods after they have failed.
    pub(super) fn has_failed(&self, spec: &JobSpecView<'_>) -> bool {
        match self.inner.extract.phase {
            Phase::Failed => true,
            Phase::Succeeded => false,
            _ => self.inner.is_deleting() && !spec.only_replaces_failed(),
        }
    }
    /// Returns the pod's completion index if it is valid for the Job.
    pub(super) fn index(&self, spec: &JobSpecView<'_>) -> Option<u32> {
        self.job_data.index.filter(|i| *i < spec.index_count())
    }
    /// Returns true if the pod counts towards the Job's status. In an Indexed Job, pods without a valid index do not.
    pub(super) fn counts_toward_status(&self, spec: &JobSpecView<'_>) -> bool {
        !spec.is_indexed() || self.index(spec).is_some()
    }
}
