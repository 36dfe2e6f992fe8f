//! Runs blocking work without stalling the async runtime.

use tokio::task::JoinError;

/// Runs a job on a blocking thread and returns its result.
pub(crate) async fn run_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    // In simulation tests, run the job inline, because the order in which threads finish is not deterministic.
    #[cfg(test)]
    if crate::simulation::is_running() {
        return Ok(job());
    }
    tokio::task::spawn_blocking(job).await
}
