//! Accepts a limited number of TLS connections, with a timeout for the handshake, and passes them to tonic together
//! with the client's certificates.

use crate::access::ClientCertificates;
use kybern_raftstore::PendingHandshakes;
use kybern_supervise::restart_on_panic;
use rustls::ServerConfig;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent handshakes. After a restart, all clients may connect at the same time.
const MAX_HANDSHAKES: usize = 1_024;

/// Maximum number of connections that have completed the handshake. Further ones are closed.
const MAX_CONNECTIONS: usize = 1_024;

/// Delay after a failed attempt to accept a connection. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A TLS connection with the client's certificates.
#[derive(Debug)]
pub struct TlsConnection {
    stream: TlsStream<TcpStream>,
    certificates: ClientCertificates,
    /// Counts the connection towards [`MAX_CONNECTIONS`].
    _permit: OwnedSemaphorePermit,
}

/// Accepts connections until the returned stream is dropped. `tls` must require client certificates and support HTTP/2.
pub fn accept(listener: TcpListener, tls: Arc<ServerConfig>) -> ReceiverStream<std::io::Result<TlsConnection>> {
    let acceptor = TlsAcceptor::from(tls);
    let (sender, receiver) = mpsc::channel(16);
    // Open connections keep their permits when the accept loop is restarted.
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    tokio::spawn(async move {
        restart_on_panic("etcd-accept-loop", || accept_loop(&listener, &acceptor, &sender, &permits)).await;
    });
    ReceiverStream::new(receiver)
}

async fn accept_loop(
    listener: &TcpListener,
    acceptor: &TlsAcceptor,
    sender: &mpsc::Sender<std::io::Result<TlsConnection>>,
    permits: &Arc<Semaphore>,
) {
    let mut handshakes = PendingHandshakes::new(MAX_HANDSHAKES);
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
                Ok(Err(error)) => tracing::debug!(%from, %error, "cannot accept a connection from an etcd client"),
                Err(_) => tracing::debug!(%from, "the TLS handshake with an etcd client timed out"),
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
    let stream = acceptor.accept(stream).await?;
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
