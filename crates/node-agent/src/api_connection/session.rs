//! Keeps the node connected to one server at a time, and fails over to the next.

use super::{ApiConnection, ConnectedServer, ConnectionState};
use kybern_wire::node::{ServerList, ServersRequest};
use std::time::Duration;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// The time limit for a server to start the feed, the stream that carries all of the node's watches.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial delay before the next round of attempts, after connecting has failed for every server.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum delay between rounds of attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

impl ApiConnection {
    /// Keeps the node connected to a server until cancelled.
    pub async fn run(&self, cancel: CancellationToken) {
        tokio::select! {
            () = self.state.run_sessions() => {}
            () = cancel.cancelled() => {}
        }
        self.state.mark_disconnected();
    }
}

impl ConnectionState {
    async fn run_sessions(&self) {
        let (mut attempt, mut failures, mut backoff) = (0, 0, MIN_BACKOFF);
        loop {
            if let Some(address) = self.servers.for_attempt(attempt)
                && let Some(channel) = (self.connect)(&address)
            {
                match self.run_session(channel, &address).await {
                    // The session had been established, so the next server is tried immediately.
                    Ok(()) => (failures, backoff) = (0, MIN_BACKOFF),
                    Err(status) => {
                        tracing::debug!(address, %status, "cannot connect to the server");
                        failures += 1;
                    }
                }
            } else {
                failures += 1;
            }
            attempt += 1;
            if failures >= self.servers.count() {
                tokio::time::sleep(backoff).await;
                (failures, backoff) = (0, (backoff * 2).min(MAX_BACKOFF));
            }
        }
    }
    /// Runs the feed on one server until the server is lost. Returns an error if the feed never started, or if the
    /// server stopped responding to calls.
    async fn run_session(&self, channel: Channel, address: &str) -> Result<(), tonic::Status> {
        let reconnect = self.reconnect.notified();
        tokio::pin!(reconnect);
        let requests = UnboundedReceiverStream::new(self.subscriptions.attach());
        let open_streams = async {
            let mut client = self.client(channel.clone());
            let events = client.feed(self.request(requests)).await?.into_inner();
            let servers = client.servers(self.request(ServersRequest {})).await?.into_inner();
            Ok::<_, tonic::Status>((events, servers))
        };
        let streams = tokio::time::timeout(START_TIMEOUT, open_streams).await;
        let streams = streams
            .unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("the server did not start the feed in time")));
        let (mut events, mut servers) = streams.inspect_err(|_| self.mark_disconnected())?;
        tracing::info!(address, "connected");
        let disconnect = CancellationToken::new();
        self.connected_server.send_replace(Some(ConnectedServer { channel, disconnect: disconnect.clone() }));
        loop {
            tokio::select! {
                () = &mut reconnect => break,
                () = disconnect.cancelled() => {
                    self.mark_disconnected();
                    return Err(tonic::Status::unavailable("the server did not respond to a call in time"));
                }
                event = events.message() => match event {
                    Ok(Some(event)) => self.subscriptions.deliver(event),
                    _ => break,
                },
                list = servers.message() => match list {
                    Ok(Some(list)) => self.update_servers(list),
                    _ => break,
                },
            }
        }
        tracing::info!(address, "connection lost");
        self.mark_disconnected();
        Ok(())
    }

    fn mark_disconnected(&self) {
        self.subscriptions.detach();
        self.connected_server.send_replace(None);
    }

    fn update_servers(&self, list: ServerList) {
        self.servers.update(list.servers.into_iter().map(|s| s.address).collect());
    }
}
