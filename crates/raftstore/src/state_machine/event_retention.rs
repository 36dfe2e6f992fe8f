//! Limits the event rows kept on disk. After a restart, a member loads these rows so that watches can resume from older
//! revisions. Rows are counted and dropped in segments of consecutive revisions.

use super::apply::Commit;
use crate::model::Revision;
use crate::state_machine::replay_window::{Retention, event_size};
use std::collections::VecDeque;
use tokio::time::Instant;

/// Maximum number of revisions in a segment.
const SEGMENT_REVISIONS: Revision = 1_024;

/// Values may be large, so a segment is also closed once it reaches 1/`SEGMENT_DIVISOR` of the retention's byte limit.
const SEGMENT_DIVISOR: usize = 16;

/// The event rows for a range of consecutive revisions.
struct EventSegment {
    first_revision: Revision,
    bytes: usize,
    /// Time at which the newest row was written.
    written_at: Instant,
}

/// Tracks the size and age of the event rows on disk, oldest first.
pub(crate) struct EventRetention {
    retention: Retention,
    segments: VecDeque<EventSegment>,
    bytes: usize,
    /// Rows below this revision have been dropped.
    trimmed_below: Revision,
}

impl EventRetention {
    pub(crate) fn new(retention: Retention) -> Self {
        Self { retention, segments: VecDeque::new(), bytes: 0, trimmed_below: 0 }
    }

    /// Accounts for the event row of a new commit.
    pub(crate) fn add(&mut self, commit: &Commit) {
        let (written_at, bytes) = (Instant::now(), commit.events.iter().map(event_size).sum());
        self.bytes += bytes;
        let has_room = |last: &&mut EventSegment| {
            commit.revision < last.first_revision + SEGMENT_REVISIONS
                && last.bytes < self.retention.bytes / SEGMENT_DIVISOR
        };
        match self.segments.back_mut().filter(has_room) {
            Some(last) => {
                last.bytes += bytes;
                last.written_at = written_at;
            }
            None => self.segments.push_back(EventSegment { first_revision: commit.revision, bytes, written_at }),
        }
    }

    /// Returns the last revision whose row is no longer needed, or `None` if nothing has expired since the last call.
    pub(crate) fn trim(&mut self) -> Option<Revision> {
        let now = Instant::now();
        // The newest segment stays, because rows are still added to it.
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && (self.bytes > self.retention.bytes || now.duration_since(oldest.written_at) > self.retention.age)
        {
            self.bytes -= oldest.bytes;
            self.segments.pop_front();
        }
        let first_revision = self.segments.front()?.first_revision;
        if first_revision <= self.trimmed_below {
            return None;
        }
        self.trimmed_below = first_revision;
        Some(first_revision - 1)
    }

    /// Forgets all segments. Called after installing a snapshot, which deletes all event rows.
    pub(crate) fn clear(&mut self) {
        self.segments.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn commit(revision: Revision) -> Commit {
        let event = crate::model::Event { key: "k".into(), current: None, previous: None, revision };
        Commit { revision, events: [event].into() }
    }

    #[tokio::test(start_paused = true)]
    async fn rows_are_trimmed_by_size_and_by_age() {
        let row_bytes = event_size(&commit(1).events[0]);
        let capacity = SEGMENT_DIVISOR as Revision * SEGMENT_REVISIONS;
        let retention = Retention { bytes: row_bytes * capacity as usize, age: Duration::from_secs(300) };
        let mut event_retention = EventRetention::new(retention);
        (0..capacity).for_each(|revision| event_retention.add(&commit(revision)));
        assert_eq!(event_retention.trim(), None, "all rows fit");
        event_retention.add(&commit(capacity));
        assert_eq!(event_retention.trim(), Some(SEGMENT_REVISIONS - 1));
        assert_eq!(event_retention.trim(), None, "a revision is returned only once");
        tokio::time::advance(Duration::from_secs(301)).await;
        event_retention.add(&commit(capacity + 1));
        assert_eq!(event_retention.trim(), Some(capacity - 1), "the newest segment is kept");
    }

    #[test]
    fn large_rows_are_trimmed_before_a_segment_has_all_its_revisions() {
        let mut event_retention =
            EventRetention::new(Retention { bytes: 100 * event_size(&commit(1).events[0]), ..Retention::default() });
        (1..=150).for_each(|revision| event_retention.add(&commit(revision)));
        assert!(event_retention.trim() >= Some(50));
    }
}
