//! Limits concurrent TLS handshakes to a number that can complete in time.
//!
//! When a server restarts, all its clients may reconnect at once. If all their handshakes ran concurrently, all
//! would time out and start again. So each handshake needs a permit, and a connection that queues for too long
//! is closed before any work is done for it.

use rustls::ServerConfig;
use rustls::server::Acceptor;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// Maximum number of concurrent handshakes.
const MAX_CONCURRENT: usize = 64;
/// A handshake that takes longer than this gives up its permit and continues without one, so that slow clients do not
/// block others.
const PERMIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum time to wait for a permit. Clients give up after about ten seconds, so a handshake that starts later than
/// this is wasted.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Grants the permits for handshakes.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    permits: Semaphore,
}

impl Default for HandshakeLimiter {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT) }
    }
}

impl HandshakeLimiter {
    /// Performs the handshake and returns the encrypted stream. `handshake_timeout` applies to the ClientHello, and
    /// again to the rest of the handshake once it has a permit.
    ///
    /// # Errors
    /// If the client sends invalid data or nothing, or if the wait for a permit is too long.
    pub(crate) async fn accept<S>(
        &self,
        stream: S,
        config: Arc<ServerConfig>,
        handshake_timeout: Duration,
    ) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let client_hello = timeout(handshake_timeout, LazyConfigAcceptor::new(Acceptor::default(), stream)).await??;
        let permit = timeout(QUEUE_TIMEOUT, self.permits.acquire()).await?.map_err(io::Error::other)?;
        let handshake = client_hello.into_stream(config);
        tokio::pin!(handshake);
        let finish = async {
            if let Ok(result) = timeout(PERMIT_TIMEOUT, handshake.as_mut()).await {
                return result;
            }
            drop(permit);
            handshake.await
        };
        timeout(handshake_timeout, finish).await?
    }
}
