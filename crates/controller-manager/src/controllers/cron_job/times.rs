//! Calculates the most recent and the next scheduled time of a CronJob.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::CronJob;
use kybern_api::cron::{self, Schedule};

/// If more scheduled times than this were missed, a warning event is recorded, because the clock may be wrong.
const MANY_MISSED_TIMES: i64 = 100;

/// The schedule of a CronJob, and the time from which it is evaluated.
pub(super) struct CronJobSchedule {
    schedule: Schedule,
    zone: TimeZone,
    zone_name: String,
    /// The last scheduled time, or the creation time if the CronJob has not run yet.
    earliest_time: Timestamp,
    /// The maximum delay with which a Job may start (`startingDeadlineSeconds`).
    deadline: Option<SignedDuration>,
}

/// An invalid schedule, with the reason and message for the event that reports it.
#[derive(Debug)]
pub(super) struct ScheduleError(pub(super) &'static str, pub(super) String);

/// The most recent scheduled time that has passed.
pub(super) struct DueTime {
    pub(super) at: Timestamp,
    /// True if many earlier times were missed.
    pub(super) many_missed: bool,
}

impl CronJobSchedule {
    pub(super) fn from_cron_job(cron_job: &CronJob) -> Result<Self, ScheduleError> {
        let spec = &cron_job.spec;
        let zone_name = spec.time_zone.clone().unwrap_or_default();
        let zone = cron::time_zone(&zone_name)
            .map_err(|error| ScheduleError("UnknownTimeZone", format!("invalid timeZone: {zone_name:?}: {error}")))?;
        let schedule = Schedule::parse(&spec.schedule).map_err(|error| {
            ScheduleError("UnparseableSchedule", format!("unparseable schedule: {:?} : {error}", spec.schedule))
        })?;
        let last_schedule_time = cron_job.status.as_ref().and_then(|s| s.last_schedule_time.as_ref());
        let earliest_time =
            last_schedule_time.or(cron_job.metadata.creation_timestamp.as_ref()).map_or(Timestamp::UNIX_EPOCH, |t| t.0);
        let deadline = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
        Ok(Self { schedule, zone, zone_name, earliest_time, deadline })
    }

    fn next_after(&self, at: Timestamp) -> Option<Timestamp> {
        self.schedule.next(at, &self.zone)
    }

    /// Returns the most recent scheduled time between the last run and `now`, if any.
    ///
    /// # Errors
    /// Fails if the schedule never fires.
    pub(super) fn due_time(&self, now: Timestamp) -> Result<Option<DueTime>, String> {
        let deadline_start = self.deadline.and_then(|d| now.checked_sub(d).ok()).unwrap_or(self.earliest_time);
        self.most_recent_time(self.earliest_time.max(deadline_start), now)
    }

    fn most_recent_time(&self, start: Timestamp, now: Timestamp) -> Result<Option<DueTime>, String> {
        let invalid_schedule = || "time difference between two schedules is less than 1 second".to_owned();
        let first = self.next_after(start).ok_or_else(invalid_schedule)?;
        if now < first {
            return Ok(None);
        }
        let second = self.next_after(first).ok_or_else(invalid_schedule)?;
        if now < second {
            return Ok(Some(DueTime { at: first, many_missed: false }));
        }
        // Do not iterate over all missed times, which may span years. Use the interval between the first two to
        // estimate the last missed time, and start the search one interval before that estimate.
        let interval = second.as_second() - first.as_second();
        if interval < 1 {
            return Err(invalid_schedule());
        }
        let missed_count = (now.as_second() - first.as_second()) / interval + 1;
        let search_start =
            first.checked_add(SignedDuration::from_secs((missed_count - 2) * interval)).map_err(|e| e.to_string())?;
        let mut most_recent = None;
        let mut at = self.next_after(search_start);
        while let Some(passed) = at.filter(|at| *at <= now) {
            most_recent = Some(passed);
            at = self.next_after(passed);
        }
        Ok(most_recent.map(|at| DueTime { at, many_missed: missed_count > MANY_MISSED_TIMES }))
    }

    /// Returns the next scheduled time.
    pub(super) fn next_schedule_time(&self, now: Timestamp) -> Option<Timestamp> {
        let last =
            self.most_recent_time(self.earliest_time, now).ok().flatten().map_or(self.earliest_time, |due| due.at);
        // The intervals in some schedules vary so much that `most_recent_time`, which relies on an estimate, finds no
        // missed time. In that case, search from the current time.
        self.next_after(last).filter(|next| *next > now).or_else(|| self.next_after(now))
    }

    /// Returns true if the starting deadline has passed for the Job whose scheduled time is `at`.
    pub(super) fn is_too_late(&self, at: Timestamp, now: Timestamp) -> bool {
        self.deadline.is_some_and(|d| at.checked_add(d).is_ok_and(|latest| latest < now))
    }

    /// Formats a time in the CronJob's time zone, for a Job's scheduled-timestamp annotation.
    pub(super) fn format_time(&self, at: Timestamp) -> String {
        if self.zone_name.is_empty() {
            return at.to_string();
        }
        let offset = self.zone.to_offset(at);
        if offset.is_zero() { at.to_string() } else { at.display_with_offset(offset).to_string() }
    }
}
