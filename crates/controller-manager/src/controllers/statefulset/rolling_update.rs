//! Rolling updates: replaces pods that were created from older templates.

use super::{StatefulSetSync, identity};
use crate::int_or_percent::{Rounding, scaled_value};
use crate::owned_pods::{OwnedPod, count};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kybern_reconcile::plan::Plan;

impl StatefulSetSync<'_> {
    /// Deletes outdated pods, highest ordinal first, as many as `maxUnavailable` allows.
    pub(super) fn replace_outdated_pods(&self) -> Plan {
        let mut plan = Plan::none();
        if !self.uses_rolling_update() {
            return plan;
        }
        let max_unavailable = self.rolling_update().and_then(|r| r.max_unavailable.clone());
        let pods_to_delete = self.outdated_pods_within(&max_unavailable.unwrap_or(IntOrString::Int(1)));
        plan.add_batch(pods_to_delete.into_iter().map(|(ordinal, pod)| self.delete_pod(ordinal, pod)).collect());
        plan
    }

    /// Returns true if the pod's replacement would have the same revision. Without a `rollingUpdate` block, the lowest
    /// ordinals keep the current revision until the update reaches them.
    fn would_return_unchanged(&self, ordinal: i64, pod: &OwnedPod<'_>) -> bool {
        self.rolling_update().is_none()
            && pod.label(identity::REVISION_LABEL) == self.current_revision.name
            && ordinal < self.start_ordinal() + self.current_replicas() - 1
    }

    /// Returns the outdated pods that can be deleted without exceeding `max_unavailable`.
    fn outdated_pods_within(&self, max_unavailable: &IntOrString) -> Vec<(i64, &OwnedPod<'_>)> {
        let (outdated, budget) = (self.outdated_pods(), self.allowed_disruptions(max_unavailable));
        // Deleting a pod that is already unavailable does not use up the budget. Otherwise, pods from a broken template
        // would block their own replacement.
        let (mut unavailable, available): (Vec<_>, Vec<_>) =
            outdated.into_iter().partition(|(_, p)| self.is_unavailable(p));
        // `sync_pod` deletes terminated pods.
        unavailable.retain(|(ordinal, p)| !p.extract.phase.is_terminal() && !self.would_return_unchanged(*ordinal, p));
        unavailable.into_iter().chain(available.into_iter().take(budget)).collect()
    }

    /// Returns the outdated pods at or above the partition, the highest ordinal first.
    fn outdated_pods(&self) -> Vec<(i64, &OwnedPod<'_>)> {
        let first_ordinal = self.start_ordinal().saturating_add(self.partition());
        let is_outdated =
            |p: &OwnedPod<'_>| p.label(identity::REVISION_LABEL) != self.update_revision.name && !p.is_deleting();
        self.pods_in_range().rev().filter(|(ordinal, p)| *ordinal >= first_ordinal && is_outdated(p)).collect()
    }

    /// Returns how many more pods may become unavailable.
    fn allowed_disruptions(&self, max_unavailable: &IntOrString) -> usize {
        let max_unavailable = scaled_value(max_unavailable, self.replicas(), Rounding::Down).max(1);
        let available = count(self.pods_in_range(), |(_, p)| !self.is_unavailable(p));
        let unavailable = self.replicas().saturating_sub(available);
        usize::try_from(max_unavailable.saturating_sub(unavailable)).unwrap_or(0)
    }
}
