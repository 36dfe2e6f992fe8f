//! Logs and counts panics in a pod's tasks, and computes the backoff before a task is restarted.

use crate::events::InvolvedObject;
use kybern_supervise::record_panic;
use std::time::Duration;
use tokio::task::JoinError;
use tokio::time::Instant;

/// The backoff after the first panic. It doubles each time.
pub(super) const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The longest backoff. The backoff is reset if the task ran for longer than this before it panicked.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// Tracks one task's panics and its restart backoff.
#[derive(Debug)]
pub(super) struct PanicBackoff {
    /// The number of panics since the agent started.
    count: u32,
    /// The delay to apply after the next panic.
    backoff: Duration,
    /// The time when the task last started.
    started_at: Instant,
}

impl PanicBackoff {
    /// Creates the state for a task that starts now.
    pub(super) fn new() -> Self {
        Self { count: 0, backoff: MIN_BACKOFF, started_at: Instant::now() }
    }

    /// Records and logs a panic. Returns the delay before the task is restarted.
    pub(super) fn record_panic(&mut self, pod: &InvolvedObject, error: JoinError) -> Duration {
        if self.started_at.elapsed() > MAX_BACKOFF {
            self.backoff = MIN_BACKOFF;
        }
        let delay = self.backoff;
        self.count += 1;
        self.backoff = (delay * 2).min(MAX_BACKOFF);
        self.started_at = Instant::now() + delay;
        if let Ok(panic) = error.try_into_panic() {
            record_panic("pods", &*panic);
        }
        let panics = self.count;
        tracing::error!(%pod, panics, ?delay, "a pod's task panicked; restarting it after a delay");
        delay
    }
}
