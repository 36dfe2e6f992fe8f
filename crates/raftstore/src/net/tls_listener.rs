//! Accepts TLS connections for a gRPC server. Limits the duration and number of handshakes, and passes the established
//! connections to tonic together with the client's certificates. The peer port and the etcd API both use this module.

use crate::net::handshakes::PendingHandshakes;
use kybern_supervise::restart_on_panic;
use rustls::ServerConfig;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after a failed attempt to accept a connection. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Size of a connection's read buffer. Without it, rustls would read only 4 KB per system call.
const READ_BUFFER_BYTES: usize = 32 << 10;

/// The settings that differ between listeners.
#[derive(Debug, Clone, Copy)]
pub struct ListenerConfig {
    /// The task name under which panics of the accept loop are counted.
    pub task: &'static str,
    /// Maximum number of concurrent handshakes. A further one replaces the oldest.
    pub max_handshakes: usize,
    /// Maximum number of connections that have completed the handshake, if there is a limit. Further ones are closed.
    pub max_connections: Option<usize>,
    /// Logs why the connection from an address was not accepted.
    pub log_failure: fn(SocketAddr, &std::io::Error),
}

/// A connection's DER-encoded client certificates, leaf first. TLS has verified that the client holds the leaf's
/// private key.
#[derive(Debug, Clone, Default)]
pub struct ClientCertificates(pub Arc<Vec<Vec<u8>>>);

/// A TLS connection with the client's certificates.
#[derive(Debug)]
pub struct TlsConnection {
    stream: TlsStream<BufReader<TcpStream>>,
    certificates: ClientCertificates,
    /// Counts the connection towards [`ListenerConfig::max_connections`].
    _permit: OwnedSemaphorePermit,
}

/// Accepts connections until the returned stream is dropped. `tls` must require client certificates and support HTTP/2.
pub fn accept(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    config: ListenerConfig,
) -> ReceiverStream<std::io::Result<TlsConnection>> {
    let acceptor = TlsAcceptor::from(tls);
    let (sender, receiver) = mpsc::channel(16);
    // Open connections keep their permits when the accept loop is restarted.
    let permits = Arc::new(Semaphore::new(config.max_connections.unwrap_or(Semaphore::MAX_PERMITS)));
    tokio::spawn(async move {
        restart_on_panic(config.task, || accept_loop(&listener, &acceptor, &sender, &permits, config)).await;
    });
    ReceiverStream::new(receiver)
}

async fn accept_loop(
    listener: &TcpListener,
    acceptor: &TlsAcceptor,
    sender: &mpsc::Sender<std::io::Result<TlsConnection>>,
    permits: &Arc<Semaphore>,
    config: ListenerConfig,
) {
    let mut handshakes = PendingHandshakes::new(config.max_handshakes);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sender.closed() => return,
        };
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let (acceptor, sender, permits) = (acceptor.clone(), sender.clone(), permits.clone());
        handshakes.spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&acceptor, stream, permits)).await {
                Ok(Ok(connection)) => drop(sender.send(Ok(connection)).await),
                Ok(Err(error)) => (config.log_failure)(from, &error),
                Err(_) => (config.log_failure)(from, &std::io::Error::from(std::io::ErrorKind::TimedOut)),
            }
        });
    }
}

async fn handshake(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    permits: Arc<Semaphore>,
) -> std::io::Result<TlsConnection> {
    stream.set_nodelay(true)?;
    let stream = acceptor.accept(BufReader::with_capacity(READ_BUFFER_BYTES, stream)).await?;
    // The permit is taken after the handshake, so that clients without a certificate cannot use up the connections.
    let permit = permits.try_acquire_owned().map_err(|_| std::io::Error::other("too many connections are open"))?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates = ClientCertificates(Arc::new(chain.iter().map(|certificate| certificate.to_vec()).collect()));
    Ok(TlsConnection { stream, certificates, _permit: permit })
}

impl Connected for TlsConnection {
    type ConnectInfo = ClientCertificates;

    fn connect_info(&self) -> ClientCertificates {
        self.certificates.clone()
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
