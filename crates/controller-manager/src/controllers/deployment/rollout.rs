//! Calculates the sizes of the ReplicaSets during a rollout.

use super::Rollout;
use super::sets::DecodedSet;
use crate::extracts::PodExtract;
use crate::int_or_percent::{Rounding, scaled_value};
use k8s_openapi::api::apps::v1::RollingUpdateDeployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kybern_reconcile::Error;
use kybern_reconcile::plan::Plan;

impl Rollout<'_> {
    /// Returns `spec.replicas`.
    pub(super) fn desired_replicas(&self) -> i32 {
        self.deployment.spec.replicas.unwrap_or(1)
    }
    /// Returns by how many pods the Deployment may exceed `spec.replicas`. Percentages are rounded up.
    pub(super) fn max_surge(&self) -> i32 {
        self.surge_and_unavailable().map_or(0, |(surge, _)| surge)
    }
    /// Returns the maximum number of pods during a rollout.
    pub(super) fn max_replicas(&self) -> i32 {
        self.desired_replicas().saturating_add(self.max_surge())
    }
    /// Returns the maximum number of unavailable pods. Percentages are rounded down. If `maxSurge` and `maxUnavailable`
    /// are both 0, one pod may be unavailable.
    pub(super) fn max_unavailable(&self) -> i32 {
        self.surge_and_unavailable().map_or(0, |(_, unavailable)| unavailable.min(self.desired_replicas()))
    }
    fn surge_and_unavailable(&self) -> Option<(i32, i32)> {
        let rolling = self.rolling_update()?;
        let default_limit = || IntOrString::String("25%".into());
        let surge =
            scaled_value(&rolling.max_surge.unwrap_or_else(default_limit), self.desired_replicas(), Rounding::Up);
        let unavailable = scaled_value(
            &rolling.max_unavailable.unwrap_or_else(default_limit),
            self.desired_replicas(),
            Rounding::Down,
        );
        Some(if surge == 0 && unavailable == 0 { (surge, 1) } else { (surge, unavailable) })
    }
    /// Returns the rolling update parameters, or None if the strategy is Recreate.
    pub(super) fn rolling_update(&self) -> Option<RollingUpdateDeployment> {
        let strategy = self.deployment.spec.strategy.clone().unwrap_or_default();
        (strategy.type_.as_deref() != Some("Recreate")).then(|| strategy.rolling_update.unwrap_or_default())
    }

    /// Returns the size to which the new ReplicaSet may be scaled up now.
    pub(super) fn new_set_replicas(&self) -> i32 {
        if self.rolling_update().is_none() {
            return self.desired_replicas();
        }
        let size = self.sets.new.as_ref().map_or(0, DecodedSet::replicas);
        let remaining_surge = self.max_replicas().saturating_sub(self.sets.sum(DecodedSet::replicas));
        if remaining_surge <= 0 { size } else { size + remaining_surge.min(self.desired_replicas() - size).max(0) }
    }

    /// Plans one step of the rollout.
    pub(super) fn rollout_step(&self) -> Result<Plan, Error> {
        if self.rolling_update().is_none() { self.recreate() } else { self.rolling_step() }
    }

    /// Recreate: first scales down all old ReplicaSets, then scales up the new one.
    fn recreate(&self) -> Result<Plan, Error> {
        if self.has_active_old_sets() {
            return self.scale_sets(self.sets.old.iter().filter(|s| s.replicas() > 0).map(|s| (s, 0)));
        }
        match &self.sets.new {
            Some(new) if !self.has_old_pods() && new.replicas() != self.desired_replicas() => {
                self.scale_set(new, self.desired_replicas())
            }
            _ => Ok(Plan::none()),
        }
    }

    /// Returns true if a Recreate rollout must wait before the new ReplicaSet is created.
    pub(super) fn must_wait_for_old_pods(&self) -> bool {
        self.rolling_update().is_none() && (self.has_active_old_sets() || self.has_old_pods())
    }

    fn has_active_old_sets(&self) -> bool {
        self.sets.old.iter().any(|s| s.replicas() > 0)
    }

    /// Returns true if an old ReplicaSet has pods that have not terminated.
    fn has_old_pods(&self) -> bool {
        self.sets.old.iter().any(|set| {
            crate::controller_refs::owned_in_namespace::<Pod>(self.context.view, &set.item.object)
                .any(|p| p.extract::<PodExtract>().is_none_or(|extract| !extract.phase.is_terminal()))
        })
    }

    /// RollingUpdate: scales up the new ReplicaSet as far as `maxSurge` allows. If that leaves its size unchanged,
    /// scales down the old ReplicaSets as far as `maxUnavailable` allows.
    fn rolling_step(&self) -> Result<Plan, Error> {
        let Some(new) = &self.sets.new else { return Ok(Plan::none()) };
        let size =
            if new.replicas() > self.desired_replicas() { self.desired_replicas() } else { self.new_set_replicas() };
        if size != new.replicas() {
            return self.scale_set(new, size);
        }
        self.scale_sets(self.scaled_down_old_sets(new).into_iter())
    }

    /// Returns the new sizes of the old ReplicaSets that can be scaled down now.
    fn scaled_down_old_sets(&self, new: &DecodedSet<'_>) -> Vec<(&DecodedSet<'_>, i32)> {
        let mut sizes: Vec<(&DecodedSet<'_>, i32)> = self.sets.old.iter().map(|s| (s, s.replicas())).collect();
        let min_available = self.desired_replicas() - self.max_unavailable();
        let new_unavailable = new.replicas() - new.retained_available_replicas();
        let mut max_scale_down =
            self.sets.sum(DecodedSet::replicas).saturating_sub(min_available).saturating_sub(new_unavailable);
        if max_scale_down <= 0 {
            return Vec::new();
        }
        // Unavailable pods in old ReplicaSets are removed first, because removing them does not reduce availability.
        for (set, size) in &mut sizes {
            let unavailable = (*size - set.available_replicas()).clamp(0, max_scale_down);
            *size -= unavailable;
            max_scale_down -= unavailable;
        }
        let mut surplus_available =
            self.sets.sum(DecodedSet::retained_available_replicas).saturating_sub(min_available).max(0);
        for (_, size) in &mut sizes {
            let reduction = (*size).min(surplus_available);
            *size -= reduction;
            surplus_available -= reduction;
        }
        sizes.retain(|(set, size)| *size != set.replicas());
        sizes
    }

    pub(super) fn scale_sets<'s>(&self, sizes: impl Iterator<Item = (&'s DecodedSet<'s>, i32)>) -> Result<Plan, Error> {
        let parts: Result<Vec<Plan>, Error> = sizes.map(|(set, size)| self.scale_set(set, size)).collect();
        Ok(Plan::independent(parts?))
    }
}
