//! Keeps the sockets open that the routing table needs. A port that is in use is never taken; the proxy waits for it.

use crate::listeners::{Listener, PortRole};
use crate::proxy::Proxy;
use rustls::ServerConfig;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The delays before another attempt to open a port. The first is short, because the proxy itself may be closing it.
const MIN_BIND_DELAY: Duration = Duration::from_millis(20);
const MAX_BIND_DELAY: Duration = Duration::from_secs(5);

/// The open sockets.
pub(crate) struct OpenPorts {
    proxy: Arc<Proxy>,
    tls: Arc<ServerConfig>,
    /// Dropping a guard closes the socket.
    open: HashMap<(SocketAddr, PortRole), DropGuard>,
    tasks: JoinSet<()>,
}

impl OpenPorts {
    pub(crate) fn new(proxy: Arc<Proxy>, tls: Arc<ServerConfig>) -> Self {
        Self { proxy, tls, open: HashMap::new(), tasks: JoinSet::new() }
    }

    /// Opens these sockets, and closes all others.
    pub(crate) fn set(&mut self, wanted: HashSet<(SocketAddr, PortRole)>) {
        self.open.retain(|socket, _| wanted.contains(socket));
        for (address, role) in wanted {
            self.open.entry((address, role)).or_insert_with(|| {
                let cancel = CancellationToken::new();
                self.tasks.spawn(listen(address, role, self.proxy.clone(), self.tls.clone(), cancel.clone()));
                cancel.drop_guard()
            });
        }
    }

    /// Waits until all sockets are closed. Resumes a task's panic, so that the node agent restarts the proxy.
    pub(crate) async fn join(&mut self) {
        join_tasks(&mut self.tasks).await;
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }
}

async fn join_tasks(tasks: &mut JoinSet<()>) {
    while let Some(result) = tasks.join_next().await {
        if let Some(panic) = result.err().and_then(|error| error.try_into_panic().ok()) {
            std::panic::resume_unwind(panic);
        }
    }
}

async fn listen(
    address: SocketAddr,
    role: PortRole,
    proxy: Arc<Proxy>,
    tls: Arc<ServerConfig>,
    cancel: CancellationToken,
) {
    let mut delay = MIN_BIND_DELAY;
    while !cancel.is_cancelled() {
        match Listener::bind(address, role) {
            Ok(listener) => {
                tracing::info!(%address, "serving Ingresses");
                return listener.serve(proxy, tls, cancel).await;
            }
            Err(e) if delay == MAX_BIND_DELAY => {
                tracing::error!("cannot serve Ingresses: cannot listen on {address}: {e}; retrying")
            }
            Err(_) => {}
        }
        cancel.run_until_cancelled(tokio::time::sleep(delay)).await;
        delay = (delay * 16).min(MAX_BIND_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic(expected = "injected")]
    async fn a_panic_while_accepting_connections_reaches_the_controller() {
        let mut tasks = JoinSet::new();
        tasks.spawn(std::future::pending());
        tasks.spawn(async { panic!("injected") });
        join_tasks(&mut tasks).await;
    }
}
