//! The status of a StatefulSet.

use super::{StatefulSetSync, identity};
use crate::owned_pods::{OwnedPod, count, nonzero};
use k8s_openapi::api::apps::v1::StatefulSetStatus;

impl StatefulSetSync<'_> {
    pub(super) fn status(&self) -> StatefulSetStatus {
        let pods = || self.pods.values();
        let count_at_revision =
            |name: &str| count(pods(), |p| !p.is_deleting() && p.label(identity::REVISION_LABEL) == name);
        let is_available =
            |p: &OwnedPod<'_>| p.is_running_and_ready() && p.is_available(self.min_ready_seconds(), self.context.now);
        let old_status = self.set.status.clone().unwrap_or_default();
        let mut status = StatefulSetStatus {
            observed_generation: Some(self.owner.metadata.generation),
            replicas: count(pods(), |_| true),
            ready_replicas: nonzero(count(pods(), |p| p.is_running_and_ready())),
            available_replicas: Some(count(pods(), |p| is_available(p))),
            current_replicas: nonzero(count_at_revision(&self.current_revision.name)),
            updated_replicas: nonzero(count_at_revision(&self.update_revision.name)),
            current_revision: Some(self.current_revision.name.clone()),
            update_revision: Some(self.update_revision.name.clone()),
            collision_count: Some(old_status.collision_count.unwrap_or(0)),
            conditions: old_status.conditions,
        };
        if self.is_update_complete(&status) {
            status.current_replicas = status.updated_replicas;
            status.current_revision.clone_from(&status.update_revision);
        }
        status
    }

    /// Returns true if all pods have the latest template and are ready.
    fn is_update_complete(&self, status: &StatefulSetStatus) -> bool {
        let desired = self.replicas();
        let equals_desired = |n: Option<i32>| n.unwrap_or(0) == desired;
        equals_desired(status.updated_replicas) && equals_desired(status.ready_replicas) && status.replicas == desired
    }

    /// Returns the number of pods with the current revision.
    pub(super) fn current_replicas(&self) -> i64 {
        let is_current =
            |p: &&OwnedPod<'_>| !p.is_deleting() && p.label(identity::REVISION_LABEL) == self.current_revision.name;
        count(self.pods.values(), is_current).into()
    }
}
