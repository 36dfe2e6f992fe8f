//! Proportional scaling: if a Deployment is resized during a rollout, every active ReplicaSet keeps its share.

use super::sets::DecodedSet;
use super::{Rollout, annotations};
use kybern_reconcile::Error;
use kybern_reconcile::plan::Plan;
use std::cmp::Reverse;

impl Rollout<'_> {
    /// Scales the ReplicaSets to the Deployment's new size without continuing the rollout.
    pub(super) fn scale_proportionally(&self) -> Result<Plan, Error> {
        let active_sets: Vec<&DecodedSet<'_>> = self.sets.all().filter(|s| s.replicas() > 0).collect();
        if active_sets.len() <= 1 {
            let single_set = active_sets.first().copied().or(self.sets.new.as_ref()).or(self.sets.old.last());
            return single_set.map_or(Ok(Plan::none()), |set| self.scale_set(set, self.desired_replicas()));
        }
        if self.is_saturated() {
            return self.scale_sets(self.sets.old.iter().filter(|s| s.replicas() > 0).map(|s| (s, 0)));
        }
        if self.rolling_update().is_none() {
            return Ok(Plan::none());
        }
        self.scale_sets(self.proportional_sizes(active_sets).into_iter())
    }

    /// Returns true if the new ReplicaSet has the desired size and all its pods are available.
    fn is_saturated(&self) -> bool {
        let desired = self.desired_replicas();
        self.sets.new.as_ref().is_some_and(|new| {
            new.replicas() == desired
                && new.annotation_number(annotations::DESIRED_REPLICAS) == Some(desired)
                && new.available_replicas() == desired
        })
    }

    /// Returns the new size of each active ReplicaSet. Each gets its share of the change, and the largest one also gets
    /// whatever is left after rounding.
    fn proportional_sizes<'s>(&self, mut active_sets: Vec<&'s DecodedSet<'s>>) -> Vec<(&'s DecodedSet<'s>, i32)> {
        let allowed_size = if self.desired_replicas() > 0 { self.max_replicas() } else { 0 };
        let change = allowed_size.saturating_sub(active_sets.iter().map(|s| s.replicas()).fold(0, i32::saturating_add));
        // Among ReplicaSets of equal size, newer ones come first when scaling up, and older ones when scaling down.
        let creation_order = |s: &DecodedSet<'_>| {
            if change > 0 {
                -s.item.object.metadata.creation_timestamp
            } else {
                s.item.object.metadata.creation_timestamp
            }
        };
        active_sets.sort_by_key(|s| (Reverse(s.replicas()), creation_order(s)));
        let mut remaining_change = change;
        let mut sizes: Vec<(&DecodedSet<'_>, i32)> = Vec::with_capacity(active_sets.len());
        for set in active_sets {
            let share = self.replica_change(set);
            let share = if change > 0 { share.clamp(0, remaining_change) } else { share.clamp(remaining_change, 0) };
            remaining_change -= share;
            sizes.push((set, set.replicas().saturating_add(share)));
        }
        if let Some((_, size)) = sizes.first_mut() {
            *size = size.saturating_add(remaining_change).max(0);
        }
        sizes
    }

    /// Returns by how many replicas a ReplicaSet must change to keep its share of the total, rounded to the nearest
    /// integer.
    fn replica_change(&self, set: &DecodedSet<'_>) -> i32 {
        if self.desired_replicas() == 0 {
            return -set.replicas();
        }
        let old_total = set.annotation_number(annotations::MAX_REPLICAS).filter(|n| *n > 0);
        let old_total =
            old_total.unwrap_or_else(|| self.deployment.status.as_ref().and_then(|s| s.replicas).unwrap_or(1).max(1));
        let new_total = self.max_replicas();
        let exact_size = f64::from(set.replicas()) * f64::from(new_total) / f64::from(old_total);
        #[expect(clippy::cast_possible_truncation, reason = "a pod count, far below the limits of i32")]
        let size = exact_size.round() as i32;
        size - set.replicas()
    }
}
