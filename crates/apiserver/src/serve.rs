//! Accepts connections, and serves TLS, HTTP/1.1 and HTTP/2 on one port. Limits their resources and idle time.

use crate::console::ConsoleResponse;
use crate::handshakes::HandshakeLimiter;
use crate::listeners::grpc;
use crate::listeners::http::handle;
use crate::listeners::peer::{CertificateExpiry, PeerAddress, PeerCertificates};
use crate::request::bearer;
use crate::response::body::Body;
use crate::state::ServerState;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use kybern_authn::pki::validity;
use socket2::{SockRef, TcpKeepalive};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent HTTP/2 streams on a connection.
const MAX_STREAMS: u32 = 250;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// Maximum size of a request's headers, in bytes.
const MAX_HEADERS: u32 = 1 << 20;
/// Size of the HTTP/2 flow-control windows, in bytes.
const WINDOW: u32 = 1 << 20;
/// Idle time before a keepalive probe. Without probes, the connection of a client that has lost power or network would
/// stay open forever.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Time for a client to answer a keepalive probe.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a connection without requests is closed, as in Kubernetes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The gRPC status code `UNAUTHENTICATED`.
const UNAUTHENTICATED: &str = "16";

/// Accepts connections until `shutdown`. Without `tls` it serves plain HTTP, for tests on loopback.
pub(crate) async fn accept_connections(
    server: &Arc<ServerState>,
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) {
    let tls = tls.map(|config| (config, Arc::new(HandshakeLimiter::default())));
    loop {
        let stream = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    // Out of file descriptors: wait for other connections to close.
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
            () = shutdown.cancelled() => break,
        };
        let (task_server, tls) = (Arc::clone(server), tls.clone());
        server.tasks.spawn(async move { serve_connection(&task_server, stream, tls).await });
    }
}

async fn serve_connection(
    server: &Arc<ServerState>,
    stream: TcpStream,
    tls: Option<(Arc<rustls::ServerConfig>, Arc<HandshakeLimiter>)>,
) {
    stream.set_nodelay(true).ok();
    // HTTP/1.1 has no ping, so it needs TCP keepalive.
    let probes = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_TIMEOUT / 4).with_retries(4);
    SockRef::from(&stream).set_tcp_keepalive(&probes).ok();
    let local_ip = stream.local_addr().ok().map(|a| a.ip().to_canonical());
    let address = stream.peer_addr().ok().map(|a| a.ip().to_canonical());
    let address = address.map(|ip| PeerAddress { ip, is_local: ip.is_loopback() || local_ip == Some(ip) });
    let Some((config, handshakes)) = tls else {
        return serve_http(server, stream, PeerCertificates::default(), address).await;
    };
    match handshakes.accept(stream, config, server.config.handshake_timeout).await {
        Ok(tls) => {
            let certificates = tls.get_ref().1.peer_certificates().unwrap_or_default();
            let chain = PeerCertificates(Arc::new(certificates.iter().map(|c| c.as_ref().to_vec()).collect()));
            serve_http(server, tls, chain, address).await;
        }
        Err(error) => tracing::debug!(%error, "TLS handshake failed"),
    }
}

async fn serve_http<S>(server: &Arc<ServerState>, stream: S, chain: PeerCertificates, address: Option<PeerAddress>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (service_server, client) = (Arc::clone(server), ClientState::default());
    let expiry = chain.0.first().and_then(|leaf| validity(leaf).ok()).map(|(_, end)| CertificateExpiry(end));
    let client_state = client.clone();
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        let (server, chain, client_state) = (Arc::clone(&service_server), chain.clone(), client_state.clone());
        client_state.has_requested.cancel();
        // Boxed, because a connection would otherwise hold the memory of this large future for its whole lifetime.
        Box::pin(async move {
            let is_http2 = request.version() == http::Version::HTTP_2;
            let is_anonymous = chain.0.is_empty() && !bearer::has_credentials(request.headers());
            request.extensions_mut().insert(chain);
            address.and_then(|a| request.extensions_mut().insert(a));
            expiry.and_then(|e| request.extensions_mut().insert(e));
            let response = match grpc::serve(&server, request).await {
                Ok(response) => response,
                Err(request) => handle(&server, request.map(Body::from_body)).await,
            };
            client_state.record_response(&response, is_anonymous, is_http2);
            Ok::<_, Infallible>(response)
        })
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // `pipeline_flush` stays off: with it, hyper buffers whole bodies, however slowly the client reads. The header
    // timeout includes the idle time between requests. `ClientState::wait_for_last_request` limits the wait for the
    // first request.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADERS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_send_buf_size(WINDOW as usize);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let header_timeout = server.config.header_timeout;
    let last_request = async {
        tokio::select! {
            () = server.tasks.drain.cancelled() => {}
            () = client.wait_for_last_request(header_timeout) => {}
        }
    };
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = last_request => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                result = connection => result,
                () = client.wait_for_grace_period(header_timeout) => Ok(()),
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(error, "connection ended");
    }
}

/// The events on a connection that determine how long it stays open. Each token is cancelled when its event happens. An
/// unauthenticated client cannot hold a connection open, neither by staying silent nor by never closing its end.
#[derive(Clone, Default)]
struct ClientState {
    /// The client has sent a request.
    has_requested: CancellationToken,
    /// One of its requests was authenticated.
    authenticated: CancellationToken,
    /// The client is not authenticated, and has sent the only request that it is allowed.
    limit_reached: CancellationToken,
    /// A call of the node protocol was rejected as unauthenticated. A joining node retries for a short time, because
    /// the cluster may have just started.
    grpc_rejected: CancellationToken,
    /// The client has read a file of the console, which a browser does several times before its user logs in.
    reads_console: CancellationToken,
}

impl ClientState {
    fn record_response<B>(&self, response: &http::Response<B>, is_anonymous: bool, is_http2: bool) {
        if response.extensions().get::<ConsoleResponse>().is_some() {
            self.reads_console.cancel();
        } else if is_anonymous || response.status() == http::StatusCode::UNAUTHORIZED {
            // HTTP/2 streams are cheap to open, so an unauthenticated client gets one request per connection.
            if is_http2 {
                self.limit_reached.cancel();
            }
        } else if response.headers().get("grpc-status").is_some_and(|code| code == UNAUTHENTICATED) {
            self.grpc_rejected.cancel();
        } else {
            self.authenticated.cancel();
        }
    }

    /// Waits until the connection should accept no further requests.
    async fn wait_for_last_request(&self, header_timeout: Duration) {
        let silent_or_rejected = async {
            if tokio::time::timeout(header_timeout, self.has_requested.cancelled()).await.is_ok() {
                self.grpc_rejected.cancelled().await;
                tokio::time::sleep(header_timeout).await;
            }
        };
        let console_only = async {
            self.reads_console.cancelled().await;
            tokio::time::sleep(header_timeout).await;
            if self.authenticated.is_cancelled() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = self.limit_reached.cancelled() => {}
            () = silent_or_rejected => {}
            () = console_only => {}
        }
    }

    /// Waits until a client has had time to finish its request. Does not return if the client is authenticated by then.
    async fn wait_for_grace_period(&self, header_timeout: Duration) {
        tokio::time::sleep(header_timeout).await;
        if self.authenticated.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}
