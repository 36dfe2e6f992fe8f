//! Starts the background tasks for aggregated APIs.

use super::{GROUP, PLURAL, authentication, availability, documents, registration};
use crate::state::ServerState;
use kybern_client::informer::Informer;
use kybern_client::transport::{Resource, Selection, Transport};
use std::sync::Arc;

/// Runs the background tasks until the server stops. They use `client` for their writes.
pub(crate) async fn run(server: Arc<ServerState>, client: Arc<dyn Transport>) {
    while let Err(error) = server.storage.recovery.wait().await {
        tracing::debug!(%error, "cannot start the aggregated APIs yet: the server has not recovered");
    }
    let (resource, stop) = (Resource::new(GROUP, "v1", PLURAL), server.tasks.stop.child_token());
    // The informer must also end after a panic, because the next run starts its own.
    let _stop_guard = stop.clone().drop_guard();
    let informer = Informer::start(Arc::clone(&client), resource, Selection::default(), None, stop);
    informer.wait_for_sync().await;
    tokio::join!(
        registration::register_built_in(&server.storage, client.as_ref(), &informer),
        documents::run(&server.connections.aggregator, &server.storage.kinds, &informer),
        run_while_leading(&server, &client, &informer),
    );
}

async fn run_while_leading(server: &Arc<ServerState>, client: &Arc<dyn Transport>, informer: &Informer) {
    let mut leadership = server.storage.store.leadership();
    while let Ok(term) = leadership.wait_for(|l| l.leading).await.map(|l| l.term) {
        let work = async {
            tokio::join!(
                availability::run(server, client, informer, term),
                registration::run(&server.storage, client.as_ref(), informer, term),
                authentication::run(server, client, term),
            )
        };
        tokio::select! {
            _ = work => {}
            _ = leadership.wait_for(|l| !l.leading || l.term != term) => {}
        }
    }
}
