//! HTTP/2 connections to endpoints, with and without TLS. All requests to an endpoint share one connection.
//!
//! An ordinary pool does not work here, because it connects to the authority in the request's URI. That authority must
//! be the host that the client requested, not the endpoint's address.

use crate::body::SharedBody;
use crate::forward::SendError;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kybern_client::http::insecure_tls_config;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Interval and timeout for HTTP/2 pings. An unresponsive endpoint is detected after about twice this time.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The HTTP/2 connections, keyed by endpoint and by whether they use TLS.
pub(crate) struct Http2Pool {
    connect_timeout: Duration,
    tls: TlsConnector,
    connections: Mutex<HashMap<(SocketAddr, bool), SendRequest<SharedBody>>>,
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
    pub(crate) fn new(connect_timeout: Duration, cancel: CancellationToken) -> Self {
        let tls = TlsConnector::from(insecure_tls_config(&[b"h2"]));
        Self { connect_timeout, tls, connections: Mutex::default(), tracker: TaskTracker::new(), cancel }
    }

    /// Sends a request to an endpoint, optionally over TLS, and returns the response.
    pub(crate) async fn send(
        &self,
        endpoint: SocketAddr,
        tls: bool,
        request: Request<SharedBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let open_sender = self.connections.lock().get(&(endpoint, tls)).filter(|s| !s.is_closed()).cloned();
        let mut sender = match open_sender {
            Some(sender) => sender,
            // Boxing keeps the large state of the handshakes out of every request's future.
            None => Box::pin(self.connect(endpoint, tls)).await?,
        };
        sender.send_request(request).await.map_err(SendError::Send)
    }

    async fn connect(&self, endpoint: SocketAddr, tls: bool) -> Result<SendRequest<SharedBody>, SendError> {
        let connect_future = async {
            let stream = TcpStream::connect(endpoint).await?;
            stream.set_nodelay(true)?;
            if !tls {
                return self.handshake(endpoint, stream).await;
            }
            let stream = self.tls.connect(ServerName::IpAddress(endpoint.ip().into()), stream).await?;
            if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
                return Err(SendError::Connect(std::io::Error::other("the endpoint does not support HTTP/2 over TLS")));
            }
            self.handshake(endpoint, stream).await
        };
        let sender =
            tokio::time::timeout(self.connect_timeout, connect_future).await.map_err(std::io::Error::from)??;
        let mut connections = self.connections.lock();
        connections.retain(|_, s| !s.is_closed());
        connections.insert((endpoint, tls), sender.clone());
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
