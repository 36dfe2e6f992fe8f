//! Listens on the peer port, which the other members connect to.

use crate::net::tls_listener::{self, ListenerConfig, TlsConnection};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of concurrent handshakes.
const MAX_HANDSHAKES: usize = 256;

/// Returns a stream of accepted connections. Stops accepting when the stream is dropped.
pub(crate) fn accept(
    listener: TcpListener,
    tls: &rustls::ServerConfig,
) -> ReceiverStream<std::io::Result<TlsConnection>> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let config = ListenerConfig {
        task: "peer-listener",
        max_handshakes: MAX_HANDSHAKES,
        max_connections: None,
        log_failure: |from, error| tracing::warn!(%from, %error, "the TLS handshake on the peer port failed"),
    };
    tls_listener::accept(listener, Arc::new(tls), config)
}
