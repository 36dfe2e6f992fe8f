//! The addresses on which this node serves the cluster's DNS.
//!
//! Every node has the cluster's DNS address on its loopback interface, so queries need no address translation.

use super::{OwnNode, RETRY_INTERVAL, wait_for_own_node};
use crate::net::link::Links;
use std::io;
use std::net::IpAddr;
use tokio::sync::watch;

/// Assigns the DNS Service's cluster IPs, and publishes them with the first address in each of the node's podCIDRs.
/// Those are the Service's endpoints, which other nodes and third-party service proxies use.
pub(super) async fn publish_addresses(
    cluster_ips: Vec<IpAddr>,
    mut own_node: OwnNode,
    addresses: watch::Sender<Vec<IpAddr>>,
) {
    let assign = cluster_ips.iter().copied().map(assign_cluster_ip);
    let publish = async {
        while let Some(node) = wait_for_own_node(&mut own_node).await {
            addresses.send_replace(cluster_ips.iter().copied().chain(node.pod_cidrs.addresses_at(1)).collect());
            if own_node.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::join!(futures::future::join_all(assign), publish);
}

async fn assign_cluster_ip(address: IpAddr) {
    while let Err(e) = add_loopback_address(address).await {
        tracing::error!("cannot serve DNS: {e}; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn add_loopback_address(address: IpAddr) -> io::Result<()> {
    let links = Links::open()?;
    links.set_up("lo").await?;
    links.add_address("lo", address, if address.is_ipv4() { 32 } else { 128 }).await
}
