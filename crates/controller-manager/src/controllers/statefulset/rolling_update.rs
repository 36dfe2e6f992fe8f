//! Rolling updates: replaces pods that were created from older templates.

use super::{StatefulSetSync, identity};
use crate::int_or_percent::{Rounding, scaled_value};
use crate::owned_pods::{OwnedPod, count};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kybern_reconcile::plan::Plan;

impl StatefulSetSync<'_> {
    /// Deletes outdated pods, highest ordinal first: one at a time, or as many as `maxUnavailable` allows if it is set.
    pub(super) fn replace_outdated_pods(&self) -> Plan {
        let mut plan = Plan::none();
        if !self.uses_rolling_update() {
            return plan;
        }
        let pods_to_delete = match self.rolling_update().and_then(|r| r.max_unavailable.as_ref()) {
            Some(max_unavailable) => self.outdated_pods_within(max_unavailable),
            None => self.next_outdated_pod().into_iter().collect(),
        };
        plan.add_batch(pods_to_delete.into_iter().map(|(ordinal, pod)| self.delete_pod(ordinal, pod)).collect());
        plan
    }

    /// Returns the outdated pod with the highest ordinal, once all higher ordinals have available pods. As in
    /// Kubernetes, the pods with lower ordinals do not matter.
    fn next_outdated_pod(&self) -> Option<(i64, &OwnedPod<'_>)> {
        let (ordinal, pod) = self.outdated_pods().into_iter().next()?;
        let has_available_pod = |higher: i64| self.pods.get(&higher).is_some_and(|p| !self.is_unavailable(p));
        let is_next = (ordinal + 1..=*self.ordinal_range().end()).all(has_available_pod);
        // `sync_pod` deletes terminated pods.
        (is_next && !pod.extract.phase.is_terminal()).then_some((ordinal, pod))
    }

    /// Returns the outdated pods that can be deleted without exceeding `max_unavailable`.
    fn outdated_pods_within(&self, max_unavailable: &IntOrString) -> Vec<(i64, &OwnedPod<'_>)> {
        let (outdated, budget) = (self.outdated_pods(), self.allowed_disruptions(max_unavailable));
        // Deleting a pod that is already unavailable does not use up the budget. Otherwise, pods from a broken template
        // would block their own replacement.
        let (unavailable, available): (Vec<_>, Vec<_>) =
            outdated.into_iter().partition(|(_, p)| self.is_unavailable(p));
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
