//! Delays requests after a server starts until it has caught up with its cluster. Until then, it serves only health
//! checks, because the state on its disk may be older than the state that it served before it was stopped.

use crate::cache::Caches;
use crate::error::retry_later;
use kybern_api::error::Status;
use kybern_store::store::{Error, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time a request waits for the server to catch up. After that the client should use another server.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// Maximum delay before a failed read barrier is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Becomes true when the server has caught up after its start, and stays true. From then on, every consistent read uses
/// its own read barrier.
#[derive(Debug, Default)]
pub struct Recovery(watch::Sender<bool>);

impl Recovery {
    /// Returns true if the server has caught up.
    pub fn is_done(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the server to catch up, at most `MAX_WAIT`.
    ///
    /// # Errors
    /// Returns 500 `ServerTimeout` if the server has not caught up in time.
    pub async fn wait(&self) -> Result<(), Status> {
        if self.is_done() {
            return Ok(());
        }
        let mut recovered = self.0.subscribe();
        match tokio::time::timeout(MAX_WAIT, recovered.wait_for(|done| *done)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(retry_later()),
        }
    }
}

/// Waits for the first successful read barrier and for the caches to reach its revision, then marks the recovery as
/// done.
pub(crate) async fn run(recovery: Arc<Recovery>, store: Arc<dyn Store>, caches: Arc<Caches>) {
    let mut leadership = store.leadership();
    loop {
        leadership.borrow_and_update();
        match store.read_barrier().await {
            Ok(revision) => {
                caches.wait_until_applied(revision).await;
                recovery.0.send_replace(true);
                tracing::info!(revision, "the server has caught up with its cluster");
                return;
            }
            Err(Error::Stopped) => return,
            Err(error) => tracing::debug!(%error, "the server has not caught up with its cluster yet"),
        }
        // Retry immediately if the leader changes.
        tokio::time::timeout(RETRY_DELAY, leadership.changed()).await.ok();
    }
}
