//! The listeners: accept connections, handle TLS and HTTP, and shut down gracefully.

use crate::headers::ClientInfo;
use crate::proxy::{ClientConnection, Proxy, ResponseBody};
use crate::target::Target;
use crate::tunnel::ClientStream;
use crate::{client_address, tunnel};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kybern_api::ingress::ranges_contain;
use kybern_gateway::PortProtocol;
use rustls::ServerConfig;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Maximum number of open connections on a socket. Additional connections wait in the listen backlog.
const MAX_CONNECTIONS: usize = 8192;
/// Maximum number of tunnels on a socket of the Ingresses, so that they leave room for HTTP.
const MAX_SHARED_TUNNELS: usize = MAX_CONNECTIONS / 2;
const LISTEN_BACKLOG: i32 = 1024;
/// Idle time after which the kernel checks that a client still exists.
const KEEPALIVE_TIME: Duration = Duration::from_secs(120);
/// Timeout for a TLS handshake, and for each step before it.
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

/// The traffic that a socket receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PortRole {
    /// The HTTP port of the Ingresses.
    Http,
    /// The HTTPS port of the Ingresses.
    Https,
    /// Another TCP port of a Gateway.
    GatewayTcp,
    /// A UDP port of a Gateway.
    GatewayUdp,
}

impl PortRole {
    /// Returns the protocol with which Ingresses use the port.
    pub(crate) fn protocol(self) -> Option<PortProtocol> {
        match self {
            Self::Http => Some(PortProtocol::Http),
            Self::Https => Some(PortProtocol::Tls),
            Self::GatewayTcp | Self::GatewayUdp => None,
        }
    }
}

/// Binds a socket, even if the node does not have the address. A pool's address can move here at any time.
pub(crate) fn bind_socket(address: SocketAddr, socket_type: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), socket_type.nonblocking(), None)?;
    // For UDP, this option would take the port from another program.
    socket.set_reuse_address(socket_type == Type::STREAM)?;
    if !address.ip().is_unspecified() {
        // Linux accepts this option for IPv6 sockets too.
        socket.set_freebind_v4(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// A bound TCP socket.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    role: PortRole,
}

impl Listener {
    /// Opens a port.
    ///
    /// # Errors
    /// If the port is in use.
    pub fn bind(address: SocketAddr, role: PortRole) -> io::Result<Self> {
        let socket = bind_socket(address, Type::STREAM)?;
        socket.listen(LISTEN_BACKLOG)?;
        Ok(Self { socket: TcpListener::from_std(socket.into())?, role })
    }
    /// Returns the bound address.
    ///
    /// # Errors
    /// If the socket is closed.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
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
        let max_tunnels = if self.role.protocol().is_some() { MAX_SHARED_TUNNELS } else { MAX_CONNECTIONS };
        let tunnel_permits = Arc::new(Semaphore::new(max_tunnels));
        let server = ConnectionServer { proxy, tls, role: self.role, tunnel_permits, cancel };
        let tracker = TaskTracker::new();
        server.cancel.run_until_cancelled(server.accept_connections(self.socket, &tracker)).await;
        tracker.close();
        tracker.wait().await;
    }
}

enum TlsHandling {
    Passthrough(Arc<Target>),
    /// The decrypted bytes go to the target or, without one, are served as HTTP.
    Terminate(Arc<ServerConfig>, Option<Arc<Target>>),
}

#[derive(Clone)]
struct ConnectionServer {
    proxy: Arc<Proxy>,
    /// The TLS configuration for the hosts of Ingresses.
    tls: Arc<ServerConfig>,
    role: PortRole,
    tunnel_permits: Arc<Semaphore>,
    cancel: CancellationToken,
}

impl ConnectionServer {
    async fn accept_connections(&self, listener: TcpListener, tracker: &TaskTracker) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        // The semaphore is never closed.
        while let Ok(permit) = permits.clone().acquire_owned().await {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    // Polling a cancellation token takes its lock. To avoid contention, each connection has its own.
                    let server = Self { cancel: self.cancel.child_token(), ..self.clone() };
                    tracker.spawn(async move {
                        if let Err(e) = server.handle_connection(stream, peer).await {
                            tracing::debug!(%peer, "a connection failed: {e}");
                        }
                        drop(permit);
                    });
                }
                Err(e) => {
                    tracing::debug!("cannot accept a connection: {e}");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Awaits a step of a connection, unless the proxy stops first.
    async fn unless_stopped<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.cancel.run_until_cancelled(step).await.unwrap_or_else(|| Err(io::Error::other("the port was closed")))
    }

    async fn handshake<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::time::timeout(HANDSHAKE_TIMEOUT, self.unless_stopped(step)).await?
    }

    async fn handle_connection(self, mut stream: TcpStream, peer: SocketAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))?;
        let (local, mut client) = (stream.local_addr()?, peer.ip().to_canonical());
        if ranges_contain(&self.proxy.routes().policy.proxy_protocol_sources, client) {
            client =
                self.handshake(client_address::read_proxy_header(&mut stream)).await?.unwrap_or(client).to_canonical();
        }
        let local = SocketAddr::new(local.ip().to_canonical(), local.port());
        let gateway_protocol = self.proxy.routes().gateways.tcp.get(&local).map(|port| port.protocol);
        let protocol = gateway_protocol.or(self.role.protocol());
        let mut info =
            ClientInfo::new(ClientConnection { client, port: local.port(), tls: protocol == Some(PortProtocol::Tls) });
        info.socket_peer = peer.ip().to_canonical();
        let is_pool_address = self.proxy.routes().gateways.pool_addresses.contains(&local.ip());
        (info.local, info.reaches_ingresses) = (Some(local), self.role.protocol().is_some() && !is_pool_address);
        match protocol {
            Some(PortProtocol::Tls) => Box::pin(self.serve_tls(stream, info)).await?,
            Some(PortProtocol::Http) if gateway_protocol.is_some() && self.is_http2(&stream).await? => {
                self.serve_http2(stream, info).await
            }
            Some(PortProtocol::Http) => self.serve_http1(stream, info).await,
            _ => self.tunnel(stream, &info, self.gateway_target(&info, "")?, true).await?,
        }
        Ok(())
    }

    /// Returns true if a plain connection begins with the preface of HTTP/2, as those of gRPC clients do.
    async fn is_http2(&self, stream: &TcpStream) -> io::Result<bool> {
        let mut start = [0; 3];
        tokio::time::timeout(HEADER_TIMEOUT, self.unless_stopped(stream.peek(&mut start))).await??;
        Ok(start == *b"PRI")
    }

    /// Returns the target of a TCPRoute or a TLSRoute.
    fn gateway_target(&self, info: &ClientInfo, server_name: &str) -> io::Result<Arc<Target>> {
        let table = self.proxy.routes();
        let rule = table.gateway_port(info, server_name).and_then(|port| port.first_rule(server_name));
        Ok(rule.ok_or_else(|| io::Error::other("no route matches the connection"))?.next_target().clone())
    }

    async fn tunnel(
        &self,
        stream: impl ClientStream,
        info: &ClientInfo,
        target: Arc<Target>,
        may_encrypt: bool,
    ) -> io::Result<()> {
        let _permit =
            self.tunnel_permits.try_acquire().map_err(|_| io::Error::other("the port has too many tunnels"))?;
        self.unless_stopped(Box::pin(tunnel::forward(stream, info.connection.client, &target, may_encrypt))).await
    }

    /// Decides what becomes of a TLS connection, and notes in `info` whose certificate the client gets.
    fn select_tls(&self, info: &mut ClientInfo, server_name: &str) -> io::Result<TlsHandling> {
        let table = self.proxy.routes();
        let port = table.gateway_port(info, server_name);
        if port.is_none() && info.reaches_ingresses {
            info.tls_namespace = table.namespace_of(server_name).cloned();
            return Ok(table
                .passthrough(server_name)
                .cloned()
                .map_or_else(|| TlsHandling::Terminate(self.tls.clone(), None), TlsHandling::Passthrough));
        }
        let listener = port
            .and_then(|port| port.listener(server_name))
            .ok_or_else(|| io::Error::other("no listener has the server name"))?;
        info.tls_listener = Some(listener.key.clone());
        let target = || self.gateway_target(info, server_name);
        Ok(match &listener.tls {
            Some(config) => TlsHandling::Terminate(config.clone(), (!listener.is_http).then(target).transpose()?),
            None => TlsHandling::Passthrough(target()?),
        })
    }

    async fn serve_tls(self, stream: TcpStream, mut info: ClientInfo) -> io::Result<()> {
        let (name, stream) = self.handshake(Box::pin(tunnel::peek_server_name(stream))).await?;
        let (config, target) = match self.select_tls(&mut info, &name)? {
            TlsHandling::Passthrough(target) => return self.tunnel(stream, &info, target, false).await,
            TlsHandling::Terminate(config, target) => (config, target),
        };
        let stream = self.handshake(Box::pin(TlsAcceptor::from(config).accept(stream))).await?;
        if let Some(target) = target {
            return self.tunnel(stream, &info, target, true).await;
        }
        match stream.get_ref().1.alpn_protocol() {
            Some(b"h2") => self.serve_http2(stream, info).await,
            _ => self.serve_http1(stream, info).await,
        }
        Ok(())
    }

    async fn serve_http1(self, stream: impl ClientStream, client: ClientInfo) {
        let client_connection = client.connection;
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
        let connection = builder.serve_connection(TokioIo::new(stream), self.service(client)).with_upgrades();
        self.serve_connection(connection, client_connection, |c| c.graceful_shutdown()).await;
    }

    async fn serve_http2(self, stream: impl ClientStream, client: ClientInfo) {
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
        let result = tokio::select! {
            result = &mut connection => Ok(result),
            () = self.cancel.cancelled() => {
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
