//! Detects that this server has lost the quorum. Its watchers would see a frozen state without noticing, so the server
//! ends their streams and rejects new ones, which makes the clients connect to another server.

use crate::error::retry_later;
use kybern_api::error::Status;
use kybern_store::store::{Error, Store};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Interval between quorum checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval after a failed check.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a quorum. This is longer than a leader election takes.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Ends the open streams when the quorum is lost, and rejects new streams until it is restored.
#[derive(Debug)]
pub struct QuorumMonitor {
    drain: CancellationToken,
    /// The token that ends the open streams; `None` while there is no quorum.
    streams_token: Mutex<Option<CancellationToken>>,
}

impl QuorumMonitor {
    /// Creates a monitor that initially assumes a quorum. Streams also end when `drain` is cancelled.
    pub fn new(drain: CancellationToken) -> Self {
        let streams_token = Mutex::new(Some(drain.child_token()));
        Self { drain, streams_token }
    }

    /// Returns the token for a new stream. The stream must end when the token is cancelled.
    ///
    /// # Errors
    /// 500 ServerTimeout while there is no quorum.
    pub fn stream_token(&self) -> Result<CancellationToken, Status> {
        self.streams_token.lock().clone().ok_or_else(retry_later)
    }

    fn mark_available(&self) {
        self.streams_token.lock().get_or_insert_with(|| self.drain.child_token());
    }

    fn cancel_streams(&self) {
        if let Some(token) = self.streams_token.lock().take() {
            tracing::warn!("closing all watches: this server has lost the quorum");
            token.cancel();
        }
    }
}

/// Checks the quorum periodically until the store stops.
pub(crate) async fn monitor(quorum: Arc<QuorumMonitor>, store: Arc<dyn Store>) {
    let (mut last_quorum_at, mut interval) = (Instant::now(), CHECK_INTERVAL);
    loop {
        tokio::time::sleep(interval).await;
        interval = match tokio::time::timeout(QUORUM_TIMEOUT, store.read_barrier()).await {
            Ok(Ok(_)) => {
                last_quorum_at = Instant::now();
                quorum.mark_available();
                CHECK_INTERVAL
            }
            Ok(Err(Error::Stopped)) => return,
            Ok(Err(_)) | Err(_) => {
                if last_quorum_at.elapsed() >= QUORUM_TIMEOUT {
                    quorum.cancel_streams();
                }
                RETRY_INTERVAL
            }
        };
    }
}
