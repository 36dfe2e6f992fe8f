//! Tracks the CronJobs whose schedule or time zone was changed by their latest write.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::CronJob;
use kybern_client::store::Item;
use kybern_reconcile::view::PlanContext;

/// A CronJob's schedule as a plan saw it. As in Kubernetes, a change to the schedule itself starts no Job, but any
/// later write to the CronJob starts one for the new schedule's most recent time.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SeenSchedule {
    schedule_and_zone: (String, Option<String>),
    /// The revision and the time at which the latest change was first seen.
    change: Option<(u64, Timestamp)>,
}

impl SeenSchedule {
    /// Returns the current schedule, and notes a change if it differs from the remembered one.
    pub(super) fn update(context: &PlanContext<'_>, item: &Item, cron_job: &CronJob) -> Self {
        let schedule_and_zone = (cron_job.spec.schedule.clone(), cron_job.spec.time_zone.clone());
        let change = match context.memory.get::<Option<Self>>() {
            Some(seen) if seen.schedule_and_zone == schedule_and_zone => seen.change,
            Some(_) => Some((item.object.revision, context.now)),
            None => None,
        };
        Self { schedule_and_zone, change }
    }

    /// Returns when the schedule changed, if that change is the latest write to `cron_job`.
    pub(super) fn change_time(&self, cron_job: &Item) -> Option<Timestamp> {
        let (revision, time) = self.change?;
        (revision == cron_job.object.revision).then_some(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::kinds::ServedKinds;
    use kybern_json::json;
    use kybern_reconcile::def::Key;
    use kybern_reconcile::memory::Memory;
    use kybern_reconcile::view::View;

    #[test]
    fn a_new_schedule_does_not_start_a_job_for_a_time_before_the_change() {
        let cron_job = |schedule: &str| {
            let metadata = json!({"name": "tick", "namespace": "shop", "uid": "c", "resourceVersion": "10",
                "creationTimestamp": "2030-01-01T00:00:00Z"});
            let spec = json!({"schedule": schedule, "jobTemplate": {}});
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec, "status": {}})
        };
        let plan_at = |now: &str, schedule: &str, memory: &Memory| {
            let view = View::new(sources(&ServedKinds::default(), &[cron_job(schedule)]));
            let now: Timestamp = now.parse().expect("a time");
            let context = PlanContext { view: &view, now, steady_now: now, failure: None, memory };
            super::super::plan(&context, &Key::new("shop", "tick")).expect("a plan")
        };
        let (now, next_run) = ("2030-01-01T12:00:00Z", "2030-01-02T04:00:01Z");
        for (old_schedule, starts_job) in [("0 20 * * *", false), ("0 4 * * *", true)] {
            let memory = plan_at(now, old_schedule, &Memory::default()).memory();
            let plan = plan_at(now, "0 4 * * *", &memory);
            assert_eq!((!plan.is_empty(), plan.requeue.is_some()), (starts_job, true), "{old_schedule}");
            assert_eq!(plan_at(now, "0 4 * * *", &memory), plan, "planning has no side effects");
            assert!(!plan_at(next_run, "0 4 * * *", &plan.memory()).is_empty(), "{old_schedule}");
        }
    }
}
