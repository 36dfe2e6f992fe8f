//! The listeners: accept connections, handle TLS and HTTP, and shut down gracefully.

use crate::headers::ClientInfo;
use crate::proxy::{ClientConnection, Proxy, ResponseBody};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Maximum number of open connections. Additional connections wait in the listen backlog.
const MAX_CONNECTIONS: usize = 8192;
/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving a request's headers, including the time that the connection is idle before the request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a request's headers in bytes.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Maximum number of concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 128;
/// Interval and timeout for HTTP/2 pings. An unresponsive client is detected after about twice this time.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long requests in progress may take to complete when the proxy stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept, which usually means that the process has run out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The addresses on which the proxy listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// The address for plain HTTP.
    pub http: SocketAddr,
    /// The address for HTTPS.
    pub https: SocketAddr,
}

/// The bound HTTP and HTTPS sockets.
#[derive(Debug)]
pub struct Listeners {
    http: TcpListener,
    https: TcpListener,
}

impl Listeners {
    /// Opens both ports.
    ///
    /// # Errors
    /// If a port is in use.
    pub async fn bind(config: &Config) -> io::Result<Self> {
        let bind = async |address: SocketAddr| {
            TcpListener::bind(address)
                .await
                .map_err(|e| io::Error::new(e.kind(), format!("cannot listen on {address}: {e}")))
        };
        Ok(Self { http: bind(config.http).await?, https: bind(config.https).await? })
    }
    /// Returns the bound HTTP and HTTPS addresses.
    ///
    /// # Errors
    /// If the sockets are closed.
    pub fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        Ok((self.http.local_addr()?, self.https.local_addr()?))
    }
    /// Serves until `cancel` is cancelled, then waits for the requests in progress to complete.
    // The body of an `async fn`, with all that it awaits or spawns, is compiled in the crate that polls it. The node
    // agent is optimised for size, so the future is boxed to compile the request path here, optimised for speed.
    #[inline(never)]
    pub fn serve(
        self,
        proxy: Arc<Proxy>,
        tls: Arc<ServerConfig>,
        cancel: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.serve_until_cancelled(proxy, tls, cancel))
    }
    async fn serve_until_cancelled(self, proxy: Arc<Proxy>, tls: Arc<ServerConfig>, cancel: CancellationToken) {
        let server = ConnectionServer {
            proxy,
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            tracker: TaskTracker::new(),
            cancel: cancel.clone(),
        };
        let accept_loops = async {
            tokio::join!(
                server.accept_connections(&self.http, None),
                server.accept_connections(&self.https, Some(TlsAcceptor::from(tls)))
            );
        };
        cancel.run_until_cancelled(accept_loops).await;
        drop((self.http, self.https));
        server.tracker.close();
        server.tracker.wait().await;
    }
}

#[derive(Clone)]
struct ConnectionServer {
    proxy: Arc<Proxy>,
    permits: Arc<Semaphore>,
    tracker: TaskTracker,
    cancel: CancellationToken,
}

impl ConnectionServer {
    async fn accept_connections(&self, listener: &TcpListener, tls: Option<TlsAcceptor>) {
        let port = listener.local_addr().map_or(0, |a| a.port());
        loop {
            // The semaphore is never closed.
            let Ok(permit) = self.permits.clone().acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let client_connection =
                        ClientConnection { client: peer.ip().to_canonical(), port, tls: tls.is_some() };
                    self.tracker.spawn(self.clone().handle_connection(stream, client_connection, tls.clone(), permit));
                }
                Err(e) => {
                    tracing::debug!("cannot accept a connection: {e}");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn handle_connection(
        self,
        stream: TcpStream,
        client_connection: ClientConnection,
        tls: Option<TlsAcceptor>,
        _permit: OwnedSemaphorePermit,
    ) {
        if let Err(e) = stream.set_nodelay(true) {
            tracing::debug!(client = %client_connection.client, "cannot set TCP_NODELAY: {e}");
        }
        let mut client = ClientInfo::new(client_connection);
        let Some(tls) = tls else { return self.serve_http1(stream, client).await };
        let handshake =
            self.cancel.run_until_cancelled(tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream))).await;
        match handshake {
            Some(Ok(Ok(stream))) => {
                let session = stream.get_ref().1;
                client.tls_namespace = session.server_name().and_then(|name| self.proxy.namespace_of(name));
                if session.alpn_protocol() == Some(b"h2") {
                    self.serve_http2(stream, client).await;
                } else {
                    self.serve_http1(stream, client).await;
                }
            }
            Some(Ok(Err(e))) => tracing::debug!(client = %client_connection.client, "the TLS handshake failed: {e}"),
            Some(Err(_)) => tracing::debug!(client = %client_connection.client, "the TLS handshake timed out"),
            None => {}
        }
    }

    async fn serve_http1(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: ClientInfo) {
        let client_connection = client.connection;
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
        let connection = builder.serve_connection(TokioIo::new(stream), self.service(client)).with_upgrades();
        self.serve_connection(connection, client_connection, |c| c.graceful_shutdown()).await;
    }

    async fn serve_http2(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: ClientInfo) {
        let client_connection = client.connection;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL);
        builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES as u32);
        let connection = builder.serve_connection(TokioIo::new(stream), self.service(client));
        self.serve_connection(connection, client_connection, |c| c.graceful_shutdown()).await;
    }

    fn service(
        &self,
        client: ClientInfo,
    ) -> impl HttpService<Incoming, ResBody = ResponseBody, Error = Infallible, Future: Send + 'static>
    + Send
    + 'static
    + use<> {
        let proxy_and_client = Arc::new((self.proxy.clone(), client));
        service_fn(move |request: Request<Incoming>| {
            let proxy_and_client = proxy_and_client.clone();
            async move {
                let (proxy, client) = &*proxy_and_client;
                Ok::<_, Infallible>(proxy.serve(request, client).await)
            }
        })
    }

    /// Serves a connection. When the proxy stops, requests in progress have some time to complete.
    async fn serve_connection<C>(
        &self,
        connection: C,
        client_connection: ClientConnection,
        shut_down: impl FnOnce(Pin<&mut C>),
    ) where
        C: Future<Output = hyper::Result<()>>,
    {
        let mut connection = pin!(connection);
        // Polling a cancellation token takes its lock. To avoid contention, each connection has its own child token.
        let cancel = self.cancel.child_token();
        let result = tokio::select! {
            result = &mut connection => Ok(result),
            () = cancel.cancelled() => {
                shut_down(connection.as_mut());
                tokio::time::timeout(DRAIN_TIMEOUT, connection).await
            }
        };
        log_connection_end(client_connection, result);
    }
}

/// Logs why a connection ended abnormally. Uses the debug level, because clients may disconnect at any time.
fn log_connection_end(
    client_connection: ClientConnection,
    result: Result<hyper::Result<()>, tokio::time::error::Elapsed>,
) {
    match result {
        Ok(Ok(())) => {}
        Ok(Err(e)) => tracing::debug!(client = %client_connection.client, "a connection ended: {e}"),
        Err(_) => tracing::debug!(client = %client_connection.client, "a connection was closed during a request"),
    }
}
