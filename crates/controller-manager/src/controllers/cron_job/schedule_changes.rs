//! Tracks the CronJobs whose schedule or time zone was changed by their latest write.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::CronJob;
use kybern_api::environment::Clock;
use kybern_client::store::{Delta, Item};
use kybern_reconcile::def::Key;
use kybern_reconcile::view::decode;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The revision and the time at which each CronJob's schedule changed. As in Kubernetes, the change itself starts no
/// Job, but any later write to the CronJob starts one for the new schedule's most recent time.
#[derive(Default)]
pub(super) struct ScheduleChanges(Mutex<HashMap<Key, (u64, Timestamp)>>);

impl ScheduleChanges {
    /// Records the change if it affects the schedule. Forgets a CronJob that was deleted.
    pub(super) fn record(&self, delta: &Delta, clock: &dyn Clock) {
        let schedule = |item: &Item| decode::<CronJob>(item).ok().map(|c| (c.spec.schedule, c.spec.time_zone));
        match (&delta.old, &delta.new) {
            (Some(old), Some(new)) if schedule(old) != schedule(new) => {
                self.0.lock().insert(Key::of(new), (new.object.revision, clock.now()));
            }
            (Some(old), None) => {
                self.0.lock().remove(&Key::of(old));
            }
            _ => {}
        }
    }

    /// Returns when the schedule changed, if that change is the latest write to `cron_job`.
    pub(super) fn change_time(&self, cron_job: &Item) -> Option<Timestamp> {
        let (revision, time) = *self.0.lock().get(&Key::of(cron_job))?;
        (revision == cron_job.object.revision).then_some(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::kinds::ServedKinds;
    use kybern_api::environment::FixedClock;
    use kybern_json::json;
    use kybern_reconcile::view::{PlanContext, View};
    use std::sync::Arc;

    #[test]
    fn a_new_schedule_does_not_start_a_job_for_a_time_before_the_change() {
        let cron_job = |schedule: &str| {
            let metadata = json!({"name": "tick", "namespace": "shop", "uid": "c", "resourceVersion": "10",
                "creationTimestamp": "2030-01-01T00:00:00Z"});
            let spec = json!({"schedule": schedule, "jobTemplate": {}});
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec, "status": {}})
        };
        let item = |schedule: &str| {
            let text = cron_job(schedule).to_string();
            Item { object: kybern_client::codec::parse_object(text.as_bytes()).expect("an object"), extract: None }
        };
        let view = View::new(sources(&ServedKinds::default(), &[cron_job("0 4 * * *")]));
        let now = "2030-01-01T12:00:00Z".parse().expect("a time");
        let context = PlanContext { view: &view, now, steady_now: now, failure: None };
        for (old_schedule, starts_job) in [("0 20 * * *", false), ("0 4 * * *", true)] {
            let def = super::super::def(Arc::new(FixedClock::new(now)));
            let delta = Delta { old: Some(item(old_schedule)), new: Some(item("0 4 * * *")) };
            let keys = (def.watches[0].keys)(&delta, &view);
            let plan = (def.plan)(&context, &keys[0]).expect("a plan");
            assert_eq!((!plan.is_empty(), plan.requeue.is_some()), (starts_job, true), "{old_schedule}");
            assert_eq!((def.plan)(&context, &keys[0]).expect("a plan"), plan, "planning has no side effects");
            let next_run = PlanContext { now: "2030-01-02T04:00:01Z".parse().expect("a time"), ..context };
            assert!(!(def.plan)(&next_run, &keys[0]).expect("a plan").is_empty(), "{old_schedule}");
        }
    }
}
