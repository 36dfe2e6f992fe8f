//! Determines whether and why a Job has finished.

use super::sync::JobSync;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus, SuccessPolicy};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kybern_api::completion_indexes::Indexes;

/// The outcome of a Job. It is first reported by an interim condition (SuccessCriteriaMet or FailureTarget). The
/// terminal condition (Complete or Failed) follows once all pods have terminated and are counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobOutcome {
    pub(super) is_success: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

impl JobOutcome {
    fn failure(reason: &str, message: impl Into<String>) -> Self {
        Self { is_success: false, reason: reason.into(), message: message.into() }
    }
    fn success(reason: &str, message: impl Into<String>) -> Self {
        Self { is_success: true, reason: reason.into(), message: message.into() }
    }
    /// Returns the outcome for a Job that has reached the required number of successful pods.
    pub(super) fn completed() -> Self {
        Self::success("CompletionsReached", "Reached expected number of succeeded pods")
    }
    /// Returns the type of the interim condition.
    pub(super) fn interim_condition(&self) -> &'static str {
        if self.is_success { "SuccessCriteriaMet" } else { "FailureTarget" }
    }
    /// Returns the type of the terminal condition.
    pub(super) fn terminal_condition(&self) -> &'static str {
        if self.is_success { "Complete" } else { "Failed" }
    }
    /// Returns the outcome from an interim condition in the status, if there is one.
    pub(super) fn from_status(status: &JobStatus) -> Option<Self> {
        let find_true_condition = |condition_type| condition(status, condition_type).filter(|c| c.status == "True");
        let to_outcome = |c: &JobCondition, is_success| Self {
            is_success,
            reason: c.reason.clone().unwrap_or_default(),
            message: c.message.clone().unwrap_or_default(),
        };
        let failed = find_true_condition("FailureTarget").map(|c| to_outcome(c, false));
        failed.or_else(|| find_true_condition("SuccessCriteriaMet").map(|c| to_outcome(c, true)))
    }
}

/// Returns true if the Job has finished.
pub(super) fn is_finished(status: &JobStatus) -> bool {
    ["Complete", "Failed"]
        .iter()
        .any(|condition_type| condition(status, condition_type).is_some_and(|c| c.status == "True"))
}

fn condition<'a>(status: &'a JobStatus, condition_type: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|c| c.type_ == condition_type)
}

/// Sets a condition, and returns true if it has changed. A status of False only updates an existing condition; it never
/// adds one.
pub(super) fn set_condition(
    status: &mut JobStatus,
    (condition_type, condition_status): (&str, &str),
    (reason, message): (&str, &str),
    now: Timestamp,
) -> bool {
    let condition = JobCondition {
        type_: condition_type.into(),
        status: condition_status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    };
    match status.conditions.iter_mut().flatten().find(|c| c.type_ == condition_type) {
        Some(c) if c.status == condition_status && c.reason == condition.reason && c.message == condition.message => {
            false
        }
        Some(c) => {
            *c = condition;
            true
        }
        None if condition_status == "False" => false,
        None => {
            status.conditions.get_or_insert_default().push(condition);
            true
        }
    }
}

/// Returns the Job's outcome if it is already decided, regardless of which pods this reconciliation creates or deletes.
pub(super) fn determine_outcome(sync: &JobSync<'_>) -> Option<JobOutcome> {
    JobOutcome::from_status(&sync.status)
        .or_else(|| {
            sync.failure_actions
                .job_failure_message(&sync.pods)
                .map(|message| JobOutcome::failure("PodFailurePolicy", message))
        })
        .or_else(|| check_backoff_limit(sync))
        .or_else(|| check_active_deadline(sync))
        .or_else(|| check_failed_indexes(sync))
        .or_else(|| check_success_policy(sync))
}

fn check_backoff_limit(sync: &JobSync<'_>) -> Option<JobOutcome> {
    let limit = sync.spec.backoff_limit();
    let exceeded = sync.failed > limit || sync.spec.restarts_on_failure() && exceeds_restart_limit(sync, limit);
    exceeded.then(|| JobOutcome::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit"))
}

/// Returns true if the containers have restarted too often. With restartPolicy OnFailure, restarts count as failures.
fn exceeds_restart_limit(sync: &JobSync<'_>, limit: i32) -> bool {
    let running = sync.pods.iter().filter(|p| !p.inner.extract.phase.is_terminal());
    let restarts: i32 = running.map(|p| p.inner.extract.restarts + p.job_data.init_restarts).sum();
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}

/// Returns the deadline of a running Job that sets `activeDeadlineSeconds`. Suspended Jobs have no deadline, because
/// their start time is only set when they resume.
pub(super) fn deadline(sync: &JobSync<'_>) -> Option<Timestamp> {
    let is_suspended =
        sync.spec.is_suspended() || condition(&sync.status, "Suspended").is_some_and(|c| c.status == "True");
    let seconds = sync.spec.0.active_deadline_seconds.filter(|_| !is_suspended)?;
    let start = sync.status.start_time.as_ref()?;
    Some(start.0.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

fn check_active_deadline(sync: &JobSync<'_>) -> Option<JobOutcome> {
    let is_past = deadline(sync).is_some_and(|at| at <= sync.now);
    is_past.then(|| JobOutcome::failure("DeadlineExceeded", "Job was active longer than specified deadline"))
}

fn check_failed_indexes(sync: &JobSync<'_>) -> Option<JobOutcome> {
    let failed_count = sync.indexes.failed.as_ref()?.len();
    let max_failed = sync.spec.0.max_failed_indexes.and_then(|n| usize::try_from(n).ok());
    if max_failed.is_some_and(|n| failed_count > n) {
        let text = "Job has exceeded the specified maximal number of failed indexes";
        return Some(JobOutcome::failure("MaxFailedIndexesExceeded", text));
    }
    let all_finished = failed_count + sync.indexes.succeeded.len() >= sync.spec.index_count() as usize;
    (failed_count > 0 && all_finished).then(|| JobOutcome::failure("FailedIndexes", "Job has failed indexes"))
}

fn check_success_policy(sync: &JobSync<'_>) -> Option<JobOutcome> {
    let policy = sync.spec.0.success_policy.as_ref().filter(|_| !sync.indexes.succeeded.is_empty())?;
    let rule_index = matching_rule(policy, &sync.indexes.succeeded, sync.spec.index_count())?;
    Some(JobOutcome::success("SuccessPolicy", format!("Matched rules at index {rule_index}")))
}

/// Returns the position of the first rule that the succeeded indexes satisfy.
fn matching_rule(policy: &SuccessPolicy, succeeded: &Indexes, completions: u32) -> Option<usize> {
    policy.rules.iter().position(|rule| {
        let required_indexes = rule.succeeded_indexes.as_ref().map(|text| Indexes::parse_stored(text, completions));
        let required_count = rule.succeeded_count.and_then(|n| usize::try_from(n).ok());
        match (required_indexes, required_count) {
            (Some(required_indexes), required_count) => {
                let matched = required_indexes.intersection(succeeded).len();
                !required_indexes.is_empty() && matched >= required_count.unwrap_or(required_indexes.len())
            }
            (None, Some(required_count)) => succeeded.len() >= required_count,
            (None, None) => false,
        }
    })
}
