//! Accepts a limited number of TLS connections from etcd clients.

use kybern_raftstore::tls_listener::{self, ListenerConfig, TlsConnection};
use rustls::ServerConfig;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of concurrent handshakes. After a restart, all clients may connect at the same time.
const MAX_HANDSHAKES: usize = 1_024;

/// Maximum number of connections that have completed the handshake. Further ones are closed.
const MAX_CONNECTIONS: usize = 1_024;

/// Accepts connections until the returned stream is dropped. `tls` must require client certificates and support HTTP/2.
pub fn accept(listener: TcpListener, tls: Arc<ServerConfig>) -> ReceiverStream<std::io::Result<TlsConnection>> {
    let config = ListenerConfig {
        task: "etcd-accept-loop",
        max_handshakes: MAX_HANDSHAKES,
        max_connections: Some(MAX_CONNECTIONS),
        log_failure: |from, error| tracing::debug!(%from, %error, "cannot accept a connection from an etcd client"),
    };
    tls_listener::accept(listener, tls, config)
}
