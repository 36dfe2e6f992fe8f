//! Forwards connections without reading them as HTTP.

use crate::backend_tls::Dialer;
use crate::target::Target;
use rustls::server::Acceptor;
use std::io::{self, Cursor};
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

/// Maximum number of bytes up to the end of a ClientHello.
const MAX_HELLO_BYTES: usize = 64 << 10;
/// Maximum number of endpoints that are tried for a connection.
const MAX_ATTEMPTS: usize = 3;

/// A client's connection.
pub(crate) trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> ClientStream for T {}

/// Returns the server name in a connection's ClientHello, which may be empty, and the connection from its beginning.
pub(crate) async fn peek_server_name(stream: TcpStream) -> io::Result<(String, impl ClientStream)> {
    let (mut reader, writer) = stream.into_split();
    let (mut acceptor, mut received, mut parsed) = (Acceptor::default(), Vec::with_capacity(2048), 0);
    while parsed < MAX_HELLO_BYTES {
        if parsed == received.len() {
            reader.read_buf(&mut received).await?;
        }
        match acceptor.read_tls(&mut &received[parsed..])? {
            0 => break,
            count => parsed += count,
        }
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            let name =
                accepted.client_hello().server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
            return Ok((name, tokio::io::join(Cursor::new(received).chain(reader), writer)));
        }
    }
    Err(io::Error::other("the ClientHello is incomplete or too large"))
}

/// Checks a target's access rules, and returns the endpoints to try. Rules that need HTTP refuse every client.
pub(crate) async fn admit(target: &Target, client: IpAddr) -> Vec<SocketAddr> {
    let mut guards = target.guards.iter();
    if target.failure.is_some()
        || guards.any(|guard| guard.settings.access.authenticates() || guard.check_client(client).is_err())
    {
        return Vec::new();
    }
    let endpoints = target.backend.resolved_endpoints().await;
    let count = endpoints.addresses.len();
    let addresses = endpoints.addresses.iter().cycle().skip(target.backend.next_endpoint_index(count));
    addresses.take(count.min(MAX_ATTEMPTS)).copied().collect()
}

/// Copies between a client and an endpoint until both have finished. `may_encrypt` applies the target's TLS settings.
pub(crate) async fn forward(
    mut stream: impl ClientStream,
    client: IpAddr,
    target: &Target,
    may_encrypt: bool,
) -> io::Result<()> {
    let mut error = io::Error::other("the client is not allowed, or the backend has no ready endpoint");
    for endpoint in admit(target, client).await {
        let tls = target.tls.as_ref().filter(|_| may_encrypt);
        match (Dialer { endpoint, tls, timeout: target.settings.connect_timeout }).connect(None).await {
            Ok(mut backend) => return tokio::io::copy_bidirectional(&mut stream, &mut backend).await.map(drop),
            Err(e) => error = e,
        }
    }
    Err(error)
}
