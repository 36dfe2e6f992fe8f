//! Detects that the loop which dispatches changes to the pod workers is stuck.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum duration of one iteration, as in the kubelet. Every relist starts an iteration, even on an idle node.
const MAX_ITERATION_TIME: Duration = Duration::from_secs(300);

/// The time when the loop in [`PodWorkers::run`](super::PodWorkers::run) last began an iteration. The kubelet calls
/// this loop the sync loop.
#[derive(Debug, Default)]
pub struct SyncLoopHeartbeat(Mutex<Option<Instant>>);

impl SyncLoopHeartbeat {
    /// Records that an iteration begins now.
    pub(crate) fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// Returns true if the current iteration has taken too long. A loop that has not started yet is not stuck.
    pub(crate) fn is_stuck(&self) -> bool {
        self.0.lock().is_some_and(|start| start.elapsed() > MAX_ITERATION_TIME)
    }
}
