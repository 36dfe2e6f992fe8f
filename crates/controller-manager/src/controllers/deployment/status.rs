//! The status of a Deployment: replica counts and the conditions for `kubectl rollout status`.

use super::Rollout;
use super::sets::DecodedSet;
use crate::owned_pods::nonzero;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus};
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Plan, patch_object, time_after};
use std::time::Duration;

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
const REPLICA_FAILURE: &str = "ReplicaFailure";
/// Condition reason for a completed rollout. Losing pods afterwards does not restart the progress deadline.
const NEW_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
/// Condition reason for a rollout that has exceeded its progress deadline.
const TIMED_OUT: &str = "ProgressDeadlineExceeded";

/// The progress made in the current reconciliation, which determines the Progressing condition.
pub(super) enum Progress {
    /// No progress.
    Unchanged,
    /// An existing ReplicaSet has the current template.
    FoundNewSet,
    /// The new ReplicaSet with this name is being created.
    CreatedNewSet(String),
    /// The new ReplicaSet could not be created. Holds its name and the error.
    CreateFailed(String, String),
    /// Pods are moving from old ReplicaSets to the new one.
    Rolling,
}

impl Rollout<'_> {
    /// Updates the status if it has changed, and requeues the Deployment for the time of its progress deadline.
    pub(super) fn update_status(&self, progress: &Progress) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let mut status = self.current_status();
        let mut conditions = status.conditions.take().unwrap_or_default();
        self.set_condition(&mut conditions, self.available_condition(&status));
        if self.progress_deadline().is_none() {
            conditions.retain(|c| c.type_.as_deref() != Some(PROGRESSING));
        }
        if let Some(condition) = self.progressing_condition(progress, &status, &conditions) {
            self.set_condition(&mut conditions, condition);
        }
        // As in Kubernetes, pausing freezes this condition.
        if !self.is_paused() {
            self.update_replica_failure(&mut conditions);
        }
        if let Some(deadline) = self.next_progress_deadline(&conditions) {
            plan.requeue_at(deadline, self.context.now);
        }
        status.conditions = (!conditions.is_empty()).then_some(conditions);
        let mut updated = self.deployment.clone();
        updated.status = Some(status);
        plan.add_action(patch_object(&self.deployment, &updated, "status")?);
        Ok(plan)
    }

    /// Returns true if all pods have the new template and are available, and no old ones are left.
    pub(super) fn is_complete(&self) -> bool {
        let desired = self.desired_replicas();
        let counts = self.current_status();
        let is_desired = |n: Option<i32>| n.unwrap_or(0) == desired;
        is_desired(counts.updated_replicas) && is_desired(counts.replicas) && is_desired(counts.available_replicas)
    }

    fn current_status(&self) -> DeploymentStatus {
        let available = self.sets.sum(DecodedSet::available_replicas);
        DeploymentStatus {
            observed_generation: self.deployment.metadata.generation,
            replicas: nonzero(self.sets.sum(DecodedSet::current_replicas)),
            updated_replicas: nonzero(self.sets.new.as_ref().map_or(0, DecodedSet::current_replicas)),
            ready_replicas: nonzero(self.sets.sum(DecodedSet::ready_replicas)),
            available_replicas: nonzero(available),
            unavailable_replicas: nonzero((self.sets.sum(DecodedSet::replicas) - available).max(0)),
            terminating_replicas: self.sets.terminating_replicas(),
            ..self.deployment.status.clone().unwrap_or_default()
        }
    }

    fn available_condition(&self, status: &DeploymentStatus) -> DeploymentCondition {
        if status.available_replicas.unwrap_or(0) >= self.desired_replicas() - self.max_unavailable() {
            self.condition(AVAILABLE, "True", "MinimumReplicasAvailable", "Deployment has minimum availability.".into())
        } else {
            let message = "Deployment does not have minimum availability.".into();
            self.condition(AVAILABLE, "False", "MinimumReplicasUnavailable", message)
        }
    }

    /// Returns the new Progressing condition, or None if it is unchanged.
    fn progressing_condition(
        &self,
        progress: &Progress,
        status: &DeploymentStatus,
        conditions: &[DeploymentCondition],
    ) -> Option<DeploymentCondition> {
        let current = conditions.iter().find(|c| c.type_.as_deref() == Some(PROGRESSING));
        let reason = current.and_then(|c| c.reason.as_deref()).unwrap_or_default();
        // A Deployment without a progress deadline has no Progressing condition.
        self.progress_deadline()?;
        if self.is_paused() {
            // Pausing does not hide a missed deadline.
            return (!["DeploymentPaused", TIMED_OUT].contains(&reason))
                .then(|| self.condition(PROGRESSING, "Unknown", "DeploymentPaused", "Deployment is paused".into()));
        }
        if reason == "DeploymentPaused" {
            return Some(self.condition(PROGRESSING, "Unknown", "DeploymentResumed", "Deployment is resumed".into()));
        }
        match progress {
            Progress::Unchanged => None,
            Progress::CreatedNewSet(name) => Some(self.condition(
                PROGRESSING,
                "True",
                "NewReplicaSetCreated",
                format!("Created new replica set \"{name}\""),
            )),
            Progress::CreateFailed(name, error) => Some(self.condition(
                PROGRESSING,
                "False",
                "ReplicaSetCreateError",
                format!("Failed to create new replica set \"{name}\": {error}"),
            )),
            Progress::FoundNewSet if current.is_none() => {
                let message = format!("Found new replica set \"{}\"", self.new_set_name());
                Some(self.condition(PROGRESSING, "True", "FoundNewReplicaSet", message))
            }
            Progress::FoundNewSet | Progress::Rolling => self.rolling_condition(status, current),
        }
    }

    fn rolling_condition(
        &self,
        status: &DeploymentStatus,
        current: Option<&DeploymentCondition>,
    ) -> Option<DeploymentCondition> {
        let was_complete = current.is_some_and(|c| c.reason.as_deref() == Some(NEW_SET_AVAILABLE));
        if was_complete && status.replicas == status.updated_replicas {
            return None;
        }
        let subject = self.progress_subject();
        if self.is_complete() {
            let message = format!("{subject} has successfully progressed.");
            return Some(self.condition(PROGRESSING, "True", NEW_SET_AVAILABLE, message));
        }
        if self.has_progressed(status) || current.is_none() {
            let mut condition =
                self.condition(PROGRESSING, "True", "ReplicaSetUpdated", format!("{subject} is progressing."));
            if let Some(current) = current.filter(|c| c.status.as_deref() == Some("True")) {
                condition.last_transition_time.clone_from(&current.last_transition_time);
            }
            return Some(condition);
        }
        let is_overdue = !was_complete && self.condition_deadline(current).is_some_and(|at| at <= self.context.now);
        is_overdue.then(|| {
            let message = format!("{subject} has timed out progressing.");
            self.condition(PROGRESSING, "False", TIMED_OUT, message)
        })
    }

    /// Returns true if the rollout has progressed since the last status update.
    fn has_progressed(&self, status: &DeploymentStatus) -> bool {
        let old_status = self.deployment.status.clone().unwrap_or_default();
        let or_zero = |v: Option<i32>| v.unwrap_or(0);
        let old_pod_count = |s: &DeploymentStatus| or_zero(s.replicas) - or_zero(s.updated_replicas);
        or_zero(status.updated_replicas) > or_zero(old_status.updated_replicas)
            || old_pod_count(status) < old_pod_count(&old_status)
            || or_zero(status.ready_replicas) > or_zero(old_status.ready_replicas)
            || or_zero(status.available_replicas) > or_zero(old_status.available_replicas)
    }

    /// Returns the time at which the progress deadline expires, if a rollout is in progress and that time is still
    /// ahead.
    fn next_progress_deadline(&self, conditions: &[DeploymentCondition]) -> Option<Timestamp> {
        let current = conditions.iter().find(|c| c.type_.as_deref() == Some(PROGRESSING))?;
        let reason = current.reason.as_deref().unwrap_or_default();
        let is_in_progress = ![NEW_SET_AVAILABLE, TIMED_OUT].contains(&reason) && !self.is_paused();
        self.condition_deadline(Some(current)).filter(|at| is_in_progress && *at > self.context.now)
    }

    fn condition_deadline(&self, condition: Option<&DeploymentCondition>) -> Option<Timestamp> {
        let last_update_time = condition?.last_update_time.as_ref()?.0;
        Some(time_after(last_update_time, self.progress_deadline()?))
    }

    /// Returns `progressDeadlineSeconds`, or None if it is `i32::MAX`, which means no deadline.
    fn progress_deadline(&self) -> Option<Duration> {
        let seconds = self.deployment.spec.progress_deadline_seconds.unwrap_or(600);
        (seconds != i32::MAX).then(|| Duration::from_secs(seconds.max(0).unsigned_abs().into()))
    }

    /// Copies a ReplicaSet's ReplicaFailure condition to the Deployment, or removes the condition if no ReplicaSet has
    /// it.
    fn update_replica_failure(&self, conditions: &mut Vec<DeploymentCondition>) {
        let failure = self.sets.new.iter().chain(&self.sets.old).find_map(|set| {
            set.object
                .status
                .as_ref()?
                .conditions
                .as_ref()?
                .iter()
                .find(|c| c.type_.as_deref() == Some(REPLICA_FAILURE))
        });
        match failure {
            Some(failure) => {
                let (reason, message) =
                    (failure.reason.clone().unwrap_or_default(), failure.message.clone().unwrap_or_default());
                let status = failure.status.as_deref().unwrap_or_default();
                self.set_condition(conditions, self.condition(REPLICA_FAILURE, status, &reason, message));
            }
            None => conditions.retain(|c| c.type_.as_deref() != Some(REPLICA_FAILURE)),
        }
    }

    /// Returns the subject of progress messages: the new ReplicaSet, or the Deployment if there is none.
    fn progress_subject(&self) -> String {
        match &self.sets.new {
            Some(set) => format!("ReplicaSet \"{}\"", set.name()),
            None => format!("Deployment \"{}\"", self.item.object.metadata.name),
        }
    }

    fn new_set_name(&self) -> &str {
        self.sets.new.as_ref().map_or("", DecodedSet::name)
    }

    fn condition(&self, condition_type: &str, status: &str, reason: &str, message: String) -> DeploymentCondition {
        DeploymentCondition {
            type_: Some(condition_type.into()),
            status: Some(status.into()),
            reason: Some(reason.into()),
            message: Some(message),
            last_update_time: Some(self.context.time()),
            last_transition_time: Some(self.context.time()),
        }
    }

    /// Sets a condition. If its status and reason are unchanged, the old condition is kept with its timestamps. The
    /// exception is the reason `ReplicaSetUpdated`: it needs a new `lastUpdateTime`, which restarts the progress
    /// deadline. As in Kubernetes, a changed condition moves to the end of the list.
    fn set_condition(&self, conditions: &mut Vec<DeploymentCondition>, mut new: DeploymentCondition) {
        if let Some(old) = conditions.iter().find(|c| c.type_ == new.type_ && c.status == new.status) {
            if old.reason == new.reason && new.reason.as_deref() != Some("ReplicaSetUpdated") {
                return;
            }
            new.last_transition_time.clone_from(&old.last_transition_time);
        }
        conditions.retain(|c| c.type_ != new.type_);
        conditions.push(new);
    }
}
