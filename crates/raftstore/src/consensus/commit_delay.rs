//! Makes a busy leader wait briefly before it writes the next log entry, so that more proposals join that entry.
//!
//! Each entry costs a sync on every member, a message to each follower and several wake-ups, whatever its size. The
//! callers that the last entry has just answered are often about to send their next write. Without the delay, they would
//! just miss the next entry. There is no delay if only a few callers are writing, or if commits are very fast.

use std::time::Duration;
use tokio::time::Instant;

/// Minimum number of proposals in the last and the next entry together for the leader to count as busy.
const MIN_PROPOSALS: usize = 8;
/// The delay, as a percentage of the time that the last commit took.
const DELAY_PERCENT: u32 = 40;
const MAX_DELAY: Duration = Duration::from_millis(2);
/// Average time by which a timer fires late, because Tokio rounds deadlines up to whole milliseconds.
const TIMER_LATENESS: Duration = Duration::from_micros(500);

/// The size and timing of the last commit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastCommit {
    pub(crate) proposal_count: usize,
    pub(crate) started_at: Instant,
    pub(crate) finished_at: Instant,
}

impl LastCommit {
    /// Returns the time until which the next entry waits for more proposals, or `None` if it is written at once.
    pub(crate) fn next_entry_at(&self, queued_count: usize, now: Instant) -> Option<Instant> {
        let delay = ((self.finished_at - self.started_at) * DELAY_PERCENT / 100).min(MAX_DELAY);
        let deadline = self.finished_at + delay.checked_sub(TIMER_LATENESS)?;
        (self.proposal_count + queued_count >= MIN_PROPOSALS && deadline > now).then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_leader_with_slow_commits_waits() {
        // Columns: the proposals in the last entry, the duration of its commit, the time since then, and the expected
        // delay. All times are in microseconds.
        let cases = [
            (1, 5_000, 0, None),
            (20, 1_000, 0, None),
            (20, 3_000, 0, Some(700)),
            (20, 900_000, 0, Some(1_500)),
            (20, 5_000, 10_000, None),
        ];
        for (proposal_count, commit_time, idle_time, expected) in cases {
            let started_at = Instant::now();
            let finished_at = started_at + Duration::from_micros(commit_time);
            let (last, queued_count) = (LastCommit { proposal_count, started_at, finished_at }, 1);
            let deadline = last.next_entry_at(queued_count, finished_at + Duration::from_micros(idle_time));
            assert_eq!(deadline.map(|at| (at - finished_at).as_micros()), expected, "{last:?}");
        }
    }
}
