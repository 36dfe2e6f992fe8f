//! The Jobs of a CronJob: whether they are active or finished, and which of them exceed the history limits.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::view::{View, decode};
use std::cmp::Reverse;

/// Annotation that holds a Job's scheduled time.
pub(super) const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// Returns the name of the Job for a scheduled time. Every attempt uses the same name, so that the Job is created only
/// once.
pub(super) fn job_name(cron_job_name: &str, at: Timestamp) -> String {
    let minutes_since_epoch = at.as_second().div_euclid(60);
    format!("{cron_job_name}-{minutes_since_epoch}")
}

/// A Job that a CronJob controls: the informer's cached item and the decoded Job.
pub(super) struct ChildJob<'a> {
    pub(super) item: &'a Item,
    pub(super) job: Job,
}

/// Returns all Jobs that a CronJob controls.
pub(super) fn child_jobs<'a>(view: &'a View, cron_job: &'a Item) -> Result<Vec<ChildJob<'a>>, Error> {
    let uid = &cron_job.object.metadata.uid;
    let owned = crate::controller_refs::owned_in_namespace::<Job>(view, &cron_job.object);
    let controlled = owned.filter(|i| i.object.metadata.controller().is_some_and(|c| c.uid == *uid));
    controlled.map(|item| Ok(ChildJob { item, job: decode(item)? })).collect()
}

impl ChildJob<'_> {
    pub(super) fn uid(&self) -> &str {
        &self.item.object.metadata.uid
    }
    pub(super) fn name(&self) -> &str {
        &self.item.object.metadata.name
    }
    /// Returns `Complete` or `Failed` if the Job has that condition, or `None` if it has not finished.
    pub(super) fn finished_condition(&self) -> Option<&'static str> {
        let conditions = self.job.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let is_true =
            |condition_type: &&str| conditions.clone().any(|c| c.type_ == **condition_type && c.status == "True");
        ["Complete", "Failed"].iter().find(|condition_type| is_true(condition_type)).copied()
    }
    /// Returns the Job's scheduled time, or `None` if this controller did not create the Job.
    pub(super) fn scheduled_time(&self, cron_job_name: &str) -> Option<Timestamp> {
        let at: Timestamp = self.job.metadata.annotations.as_ref()?.get(SCHEDULED_TIMESTAMP)?.parse().ok()?;
        (self.name() == job_name(cron_job_name, at)).then_some(at)
    }
    /// Returns a reference to the Job, for the CronJob's `status.active`.
    pub(super) fn reference(&self) -> ObjectReference {
        kybern_reconcile::plan::reference::<Job>(&self.item.object)
    }
}

/// Returns the finished Jobs beyond the CronJob's history limits, oldest first.
pub(super) fn jobs_over_limit<'c, 'a>(cron_job: &CronJob, children: &'c [ChildJob<'a>]) -> Vec<&'c ChildJob<'a>> {
    let spec = &cron_job.spec;
    let limits = [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)];
    let mut excess_jobs = Vec::new();
    for (condition, limit) in limits {
        let Some(limit) = limit.and_then(|n| usize::try_from(n).ok()) else { continue };
        let mut finished_jobs: Vec<&ChildJob<'a>> =
            children.iter().filter(|c| c.finished_condition() == Some(condition)).collect();
        finished_jobs.sort_by_key(|c| Reverse(c.job.status.as_ref().and_then(|s| s.start_time.as_ref()).map(|t| t.0)));
        let oldest_first = finished_jobs.into_iter().skip(limit).rev();
        excess_jobs.extend(oldest_first.filter(|c| c.item.object.metadata.deletion_timestamp.is_none()));
    }
    excess_jobs
}
