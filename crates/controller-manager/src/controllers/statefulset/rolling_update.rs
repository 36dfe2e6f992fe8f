//! Rolling updates: replaces pods of older templates.

use super::{StatefulSetSync, identity};
use crate::int_or_percent::{Rounding, scaled_value};
use crate::owned_pods::{OwnedPod, count};
use kybern_reconcile::plan::Plan;

impl StatefulSetSync<'_> {
    /// Deletes outdated pods, the highest ordinal first, as far as the availability allows.
    pub(super) fn replace_outdated_pods(&self) -> Plan {
        let mut plan = Plan::none();
        if !self.is_rolling() {
            return plan;
        }
        let (old, budget) = (self.outdated_pods(), self.allowed_disruptions());
        // Unavailable pods do not use up the budget, because a broken template would otherwise block its own
        // replacement.
        let (down, up): (Vec<_>, Vec<_>) = old.into_iter().partition(|(_, m)| self.is_unavailable(m));
        let pods_to_delete = down.into_iter().chain(up.into_iter().take(budget));
        plan.batch(pods_to_delete.map(|(ordinal, pod)| self.delete_pod(ordinal, pod)).collect());
        plan
    }

    /// Returns the outdated pods at or above the partition, the highest ordinal first.
    fn outdated_pods(&self) -> Vec<(i64, &OwnedPod<'_>)> {
        let from = self.start_ordinal().saturating_add(self.partition());
        let is_outdated =
            |m: &OwnedPod<'_>| m.label(identity::REVISION_LABEL) != self.update_revision.name && !m.is_deleting();
        self.pods_in_range().rev().filter(|(ordinal, m)| *ordinal >= from && is_outdated(m)).collect()
    }

    /// Returns how many more pods may become unavailable.
    fn allowed_disruptions(&self) -> usize {
        let allowed = self.rolling_update().and_then(|r| r.max_unavailable.as_ref());
        let allowed = allowed.map_or(1, |v| scaled_value(v, self.replicas(), Rounding::Down)).max(1);
        let available = count(self.pods_in_range(), |(_, m)| !self.is_unavailable(m));
        let unavailable = self.replicas().saturating_sub(available);
        usize::try_from(allowed.saturating_sub(unavailable)).unwrap_or(0)
    }
}
