//! Opens byte streams to other members: TLS over TCP, except in simulations.

use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Uri;

/// A byte stream to a member.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Opens connections to other members.
#[async_trait::async_trait]
pub trait Connector: Send + Sync {
    /// Connects to the host and port in `address`.
    async fn connect(&self, address: &Uri) -> io::Result<Box<dyn Connection>>;
}

/// Opens TLS connections, and presents this member's certificate.
pub(crate) struct PeerTlsConnector(TlsConnector);

impl PeerTlsConnector {
    pub(crate) fn new(tls: &rustls::ClientConfig) -> Self {
        let mut tls = tls.clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Self(TlsConnector::from(Arc::new(tls)))
    }
}

#[async_trait::async_trait]
impl Connector for PeerTlsConnector {
    async fn connect(&self, address: &Uri) -> io::Result<Box<dyn Connection>> {
        let invalid_address = || io::Error::new(io::ErrorKind::InvalidInput, "not a host and port");
        let host = address.host().ok_or_else(invalid_address)?;
        let port = address.port_u16().ok_or_else(invalid_address)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid_address())?;
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(self.0.connect(name, stream).await?))
    }
}
