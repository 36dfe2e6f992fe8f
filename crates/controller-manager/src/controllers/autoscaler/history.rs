//! Recent recommendations and scaling events of an autoscaler.

use jiff::Timestamp;
use kybern_reconcile::plan::time_after;
use std::time::Duration;

/// Maximum age of entries. It covers the longest possible stabilization window and policy period.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// The history of one autoscaler.
#[derive(Debug, Default)]
pub(super) struct ScalingHistory {
    recommendations: Vec<(Timestamp, i32)>,
    /// Changes in the scale target's replica count. Negative for a scale-down.
    changes: Vec<(Timestamp, i32)>,
    /// The old and new size of the last requested change, until the change is observed.
    pending_resize: Option<(i32, i32)>,
}

impl ScalingHistory {
    /// Records that a change was requested.
    pub(super) fn expect_resize(&mut self, from: i32, to: i32) {
        self.pending_resize = Some((from, to));
    }
    /// Records the scale target's current size. A requested change is added to `changes` once the new size is observed.
    pub(super) fn observe_replicas(&mut self, now: Timestamp, replicas: i32) {
        if let Some((from, _)) = self.pending_resize.take_if(|(_, to)| *to == replicas) {
            self.changes.push((now, replicas.saturating_sub(from)));
        }
        if self.recommendations.is_empty() {
            self.recommendations.push((now, replicas));
        }
        let is_recent = |at: &Timestamp| time_after(*at, MAX_AGE) >= now;
        self.recommendations.retain(|(at, _)| is_recent(at));
        self.changes.retain(|(at, _)| is_recent(at));
    }
    /// Records a recommendation.
    pub(super) fn record_recommendation(&mut self, now: Timestamp, size: i32) {
        self.recommendations.push((now, size));
    }
    /// Returns the recommendations within the last `window`.
    pub(super) fn recommendations(&self, now: Timestamp, window: Duration) -> impl Iterator<Item = i32> {
        self.recommendations.iter().filter(move |(at, _)| is_within(*at, window, now)).map(|(_, size)| *size)
    }
    /// Returns the number of replicas that were added and the number that were removed within the last `period`.
    pub(super) fn replica_changes(&self, now: Timestamp, period: Duration) -> (i32, i32) {
        let recent = || self.changes.iter().filter(move |(at, _)| is_within(*at, period, now)).map(|(_, delta)| *delta);
        let sum = |is_scale_up: bool| {
            recent().filter(|delta| (*delta > 0) == is_scale_up).fold(0i32, |a, delta| a.saturating_add(delta.abs()))
        };
        (sum(true), sum(false))
    }
}

fn is_within(at: Timestamp, window: Duration, now: Timestamp) -> bool {
    now.duration_since(at) < jiff::SignedDuration::try_from(window).unwrap_or(jiff::SignedDuration::MAX)
}
