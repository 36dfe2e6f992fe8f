//! HTTP/2 connections to endpoints, with and without TLS. All requests to an endpoint share one connection.
//!
//! An ordinary pool does not work here, because it connects to the authority in the request's URI. That authority must
//! be the host that the client requested, not the endpoint's address.

use crate::backend_tls::{BackendTls, Dialer, PoolKey};
use crate::body::SharedBody;
use crate::forward::SendError;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Interval and timeout for HTTP/2 pings. An unresponsive endpoint is detected after about twice this time.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// A connection, and the TLS settings without which nothing can use it again.
type Connection = (SendRequest<SharedBody>, Option<Weak<BackendTls>>);

/// The HTTP/2 connections.
pub(crate) struct Http2Pool {
    connections: Mutex<HashMap<PoolKey, Connection>>,
    tracker: TaskTracker,
    cancel: CancellationToken,
}

impl std::fmt::Debug for Http2Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Http2Pool").field("connections", &self.connections.lock().len()).finish_non_exhaustive()
    }
}

impl Http2Pool {
    /// Creates an empty pool. All connections are closed when `cancel` is cancelled.
    pub(crate) fn new(cancel: CancellationToken) -> Self {
        Self { connections: Mutex::default(), tracker: TaskTracker::new(), cancel }
    }

    /// Sends a request to an endpoint, optionally over TLS, and returns the response.
    pub(crate) async fn send(
        &self,
        dialer: Dialer<'_>,
        request: Request<SharedBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let open_sender =
            self.connections.lock().get(&dialer.pool_key()).map(|(s, _)| s).filter(|s| !s.is_closed()).cloned();
        let mut sender = match open_sender {
            Some(sender) => sender,
            // Boxing keeps the large state of the handshakes out of every request's future.
            None => Box::pin(self.connect(dialer)).await?,
        };
        sender.send_request(request).await.map_err(SendError::Send)
    }

    async fn connect(&self, dialer: Dialer<'_>) -> Result<SendRequest<SharedBody>, SendError> {
        let stream = dialer.connect(Some("h2")).await?;
        if matches!(&stream, Either::Right(tls) if tls.get_ref().1.alpn_protocol() != Some(b"h2")) {
            return Err(SendError::Connect(std::io::Error::other("the endpoint does not support HTTP/2 over TLS")));
        }
        let sender = self.handshake(dialer.endpoint, stream).await?;
        let mut connections = self.connections.lock();
        connections
            .retain(|_, (sender, tls)| !sender.is_closed() && tls.as_ref().is_none_or(|tls| tls.strong_count() > 0));
        connections.insert(dialer.pool_key(), (sender.clone(), dialer.tls.map(Arc::downgrade)));
        Ok(sender)
    }

    async fn handshake(
        &self,
        endpoint: SocketAddr,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<SendRequest<SharedBody>, SendError> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(SendError::Handshake)?;
        let cancel = self.cancel.clone();
        self.tracker.spawn(async move {
            if let Some(Err(e)) = cancel.run_until_cancelled(connection).await {
                tracing::debug!(%endpoint, "a connection ended: {e}");
            }
        });
        Ok(sender)
    }
}
