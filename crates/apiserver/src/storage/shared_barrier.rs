//! Read barriers that unauthenticated clients can trigger: rate-limited, and shared by all waiting requests.

use kybern_api::error::Status;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Minimum interval between the starts of two shared barriers.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Holds the start time and the result of the most recent barrier, so that waiting requests can share it.
#[derive(Debug, Default)]
pub struct SharedBarrier(Mutex<Option<(Instant, Result<(), Status>)>>);

impl SharedBarrier {
    /// Waits for a barrier that begins after the call. One barrier serves every caller that is waiting when it starts,
    /// and the next one starts at least `MIN_INTERVAL` later.
    ///
    /// # Errors
    /// The error that the barrier returned.
    pub async fn wait(&self, barrier: impl Future<Output = Result<u64, Status>>) -> Result<(), Status> {
        let called_at = Instant::now();
        let mut last_barrier = self.0.lock().await;
        if let Some((started_at, result)) = last_barrier.as_ref() {
            if *started_at >= called_at {
                return result.clone();
            }
            tokio::time::sleep_until(*started_at + MIN_INTERVAL).await;
        }
        let started_at = Instant::now();
        let result = barrier.await.map(drop);
        *last_barrier = Some((started_at, result.clone()));
        result
    }
}
