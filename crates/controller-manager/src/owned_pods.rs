//! The pods of a workload, with the properties that its controller needs.

use crate::extracts::{Phase, PodExtract};
use jiff::Timestamp;
use kybern_api::object::Object;
use kybern_client::store::Item;
use kybern_reconcile::plan::time_after;
use std::time::Duration;

/// A pod and its extract, which holds the pod's pre-parsed fields.
#[derive(Clone, Copy)]
pub(crate) struct OwnedPod<'a> {
    pub(crate) object: &'a Object,
    pub(crate) extract: &'a PodExtract,
}

impl<'a> OwnedPod<'a> {
    /// Returns None if the item has no pod extract, which never happens for pods.
    pub(crate) fn from_item(item: &'a Item) -> Option<Self> {
        Some(Self { object: &item.object, extract: item.extract()? })
    }
    /// Returns true if the pod is running or will run.
    pub(crate) fn is_active(&self) -> bool {
        !self.extract.phase.is_terminal() && !self.is_deleting()
    }
    pub(crate) fn is_deleting(&self) -> bool {
        self.object.metadata.deletion_timestamp.is_some()
    }
    /// Returns true if the pod is being deleted, but has not terminated yet.
    pub(crate) fn is_terminating(&self) -> bool {
        self.is_deleting() && !self.extract.phase.is_terminal()
    }
    pub(crate) fn is_running_and_ready(&self) -> bool {
        self.extract.phase == Phase::Running && self.extract.ready
    }
    /// Returns when the pod becomes available, which may be in the past or the future. Returns None if it is not ready.
    pub(crate) fn available_time(&self, min_ready_seconds: i32) -> Option<Timestamp> {
        let since = Timestamp::from_second(self.extract.ready_since).ok()?;
        self.extract
            .ready
            .then(|| time_after(since, Duration::from_secs(min_ready_seconds.max(0).unsigned_abs().into())))
    }
    /// Returns true if the pod is available. If `min_ready_seconds` is 0, every ready pod is available, regardless of
    /// the node's clock.
    pub(crate) fn is_available(&self, min_ready_seconds: i32, now: Timestamp) -> bool {
        self.extract.ready
            && (min_ready_seconds <= 0 || self.available_time(min_ready_seconds).is_some_and(|at| at <= now))
    }
    /// Returns the value of a label, or an empty string.
    pub(crate) fn label(&self, key: &str) -> &'a str {
        self.object.metadata.label(key).unwrap_or_default()
    }
}

/// Returns the next time at which one of the pods becomes available just by staying ready.
pub(crate) fn next_available_time<'a>(
    pods: impl Iterator<Item = OwnedPod<'a>>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Timestamp> {
    if min_ready_seconds <= 0 {
        return None;
    }
    pods.filter_map(|pod| pod.available_time(min_ready_seconds)).filter(|at| *at > now).min()
}

/// Counts the matching items. The result is an `i32`, like the counts in a status.
pub(crate) fn count<T>(items: impl IntoIterator<Item = T>, predicate: impl Fn(&T) -> bool) -> i32 {
    i32::try_from(items.into_iter().filter(|i| predicate(i)).count()).unwrap_or(i32::MAX)
}

/// Returns None for zero, so that the field is omitted from the status, as in Kubernetes.
pub(crate) fn nonzero(n: i32) -> Option<i32> {
    (n != 0).then_some(n)
}
