//! Rolling updates: replaces pods that were created from older templates.

use super::{StatefulSetSync, identity};
use crate::int_or_percent::{Rounding, scaled_value};
use crate::owned_pods::{OwnedPod, count};
use kybern_reconcile::plan::Plan;

impl StatefulSetSync<'_> {
    /// Deletes outdated pods, highest ordinal first, as many as `maxUnavailable` allows.
    pub(super) fn replace_outdated_pods(&self) -> Plan {
        let mut plan = Plan::none();
        if !self.uses_rolling_update() {
            return plan;
        }
        let (outdated, budget) = (self.outdated_pods(), self.allowed_disruptions());
        // Deleting a pod that is already unavailable does not use up the budget. Otherwise, pods from a broken template
        // would block their own replacement.
        let (unavailable, available): (Vec<_>, Vec<_>) =
            outdated.into_iter().partition(|(_, p)| self.is_unavailable(p));
        let pods_to_delete = unavailable.into_iter().chain(available.into_iter().take(budget));
        plan.add_batch(pods_to_delete.map(|(ordinal, pod)| self.delete_pod(ordinal, pod)).collect());
        plan
    }

    /// Returns the outdated pods at or above the partition, the highest ordinal first.
    fn outdated_pods(&self) -> Vec<(i64, &OwnedPod<'_>)> {
        let first_ordinal = self.start_ordinal().saturating_add(self.partition());
        let is_outdated =
            |p: &OwnedPod<'_>| p.label(identity::REVISION_LABEL) != self.update_revision.name && !p.is_deleting();
        self.pods_in_range().rev().filter(|(ordinal, p)| *ordinal >= first_ordinal && is_outdated(p)).collect()
    }

    /// Returns how many more pods may become unavailable.
    fn allowed_disruptions(&self) -> usize {
        let max_unavailable = self.rolling_update().and_then(|r| r.max_unavailable.as_ref());
        let max_unavailable = max_unavailable.map_or(1, |v| scaled_value(v, self.replicas(), Rounding::Down)).max(1);
        let available = count(self.pods_in_range(), |(_, p)| !self.is_unavailable(p));
        let unavailable = self.replicas().saturating_sub(available);
        usize::try_from(max_unavailable.saturating_sub(unavailable)).unwrap_or(0)
    }
}
