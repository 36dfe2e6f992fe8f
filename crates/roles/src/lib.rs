//! The roles of this program: server and agent.

pub mod agent;
mod bootstrap;
mod built_in_crds;
pub mod certificates;
mod disabled_components;
mod etcd;
pub mod external;
mod join;
pub mod join_tokens;
mod key_encryption;
mod leader_tasks;
mod live_settings;
pub mod members;
pub mod node_daemon;
mod node_role;
mod overview;
#[cfg(test)]
mod own_routes_test;
mod process_metrics;
mod reload;
mod request_metrics;
pub mod server;
mod signer;
pub mod snapshots;
mod startup;
mod store_member;
mod supervise;
#[cfg(test)]
mod test_server;
mod unit;
mod upgrade_handler;
mod vip;
mod witness;

pub use bootstrap::run as create_default_objects;
pub use leader_tasks::component_user;
pub use signer::{issue_secret_token, sign_request};

use anyhow::Result;
use kybern_api::net::ClusterCidrs;
use kybern_support::defaults::CLUSTER_DOMAIN;
use kybern_support::runtime::AsyncRuntime;
use std::net::IpAddr;
use tokio_util::sync::CancellationToken;

/// Returns a token that is cancelled when the process receives SIGTERM or SIGINT.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub fn shutdown_token() -> Result<CancellationToken> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = CancellationToken::new();
    let stop_on_signal = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
        stop_on_signal.cancel();
    });
    Ok(stop)
}

/// Keeps HTTP proxies out of the traffic to the cluster's Services, its pods and these addresses.
fn exempt_from_proxies(cidrs: [ClusterCidrs; 2], addresses: impl Iterator<Item = IpAddr>) {
    let domains = [".svc".to_owned(), format!(".{CLUSTER_DOMAIN}")];
    let ranges = cidrs.into_iter().flat_map(ClusterCidrs::ranges).map(|range| range.to_string());
    let addresses = addresses.map(|address| address.to_string());
    kybern_client::http::proxy::exempt_cluster(domains.into_iter().chain(ranges).chain(addresses));
}

/// Returns the Tokio runtime for a role, with one worker thread per CPU, but at least 2 and at most 8.
pub fn runtime() -> Result<AsyncRuntime> {
    let threads = std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 8);
    Ok(AsyncRuntime::multi_thread(threads)?)
}
