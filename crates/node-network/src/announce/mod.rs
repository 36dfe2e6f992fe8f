//! Announces the load balancer addresses that were allocated from pools. One node at a time, the owner, answers ARP
//! requests for each address; see the `ownership` module.
//!
//! The nodes choose the owner among themselves. Each sends a heartbeat twice a second on the network interface (link)
//! that also carries the ARP requests for the addresses. After two seconds without a heartbeat, a node's addresses move
//! to the next node. No server is involved, so failover also works if the cluster's only server fails together with the
//! owner. An address may briefly have two owners, which is harmless, but it must never be left without an owner.

mod frame;
mod ownership;
mod packet_socket;
mod virtual_ips;

use virtual_ips::REFRESH_INTERVAL;
pub use virtual_ips::VirtualIps;

use crate::ClusterConnection;
use crate::network::apply_delta;
use frame::Announcement;
use kybern_api::net::IpFamily;
use kybern_client::informer::Informer;
use kybern_client::store::{Delta, SLICES_BY_SERVICE};
use ownership::{AnnouncedAddress, ClusterState, Connectivity};
use packet_socket::AnnouncementReceiver;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, MissedTickBehavior};

/// A node is considered lost after this time without a heartbeat. A new node listens for heartbeats for this long
/// before it claims an address.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that cannot reach any server for this long reports itself as disconnected. Failover from one server to
/// another takes less time.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before announcing is retried after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Announces the load balancer addresses that this node owns.
pub(crate) struct Announcer {
    address: IpAddr,
    api: Arc<dyn ClusterConnection>,
    slices: Arc<Informer>,
    cluster: ClusterState,
    /// Changes to Services, nodes and EndpointSlices.
    deltas: [UnboundedReceiver<Delta>; 3],
}

/// The other nodes on the link, each with the time of its last heartbeat and its connectivity.
#[derive(Debug, Default)]
struct Neighbors(HashMap<IpAddr, (Instant, Connectivity)>);

impl Neighbors {
    /// Records a heartbeat. Returns true if it is the first from that node within [`NODE_TIMEOUT`].
    fn observe(&mut self, heartbeat: Announcement, now: Instant) -> bool {
        self.0.retain(|_, (last_heartbeat, _)| now - *last_heartbeat < NODE_TIMEOUT);
        self.0.insert(heartbeat.address, (now, heartbeat.connectivity)).is_none()
    }

    fn connectivity(&self, address: IpAddr, now: Instant) -> Option<Connectivity> {
        self.0
            .get(&address)
            .filter(|(last_heartbeat, _)| now - *last_heartbeat < NODE_TIMEOUT)
            .map(|(_, connectivity)| *connectivity)
    }
}

impl Announcer {
    /// Creates the announcer for the node at `address`. It announces on the network interface (link) that has this
    /// address.
    pub(crate) async fn new(
        address: IpAddr,
        api: Arc<dyn ClusterConnection>,
        [services, nodes, slices]: [Arc<Informer>; 3],
    ) -> Self {
        for informer in [&services, &nodes, &slices] {
            informer.wait_for_sync().await;
        }
        let deltas = [&services, &nodes, &slices].map(|i| i.subscribe());
        let mut announcer = Self { address, api, slices, cluster: ClusterState::default(), deltas };
        announcer.apply_queued_changes();
        announcer
    }

    /// Runs the announcer. While there are no addresses to announce, it neither sends nor receives frames.
    pub(crate) async fn run(mut self) {
        loop {
            if let Err(e) = self.announce().await {
                tracing::error!("cannot announce load balancer addresses: {e}; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            } else if self.wait_for_change().await.is_none() {
                return;
            }
        }
    }

    /// Waits for a change that affects the addresses. Returns None when the informers have stopped.
    async fn wait_for_change(&mut self) -> Option<()> {
        let [services, nodes, slices] = &mut self.deltas;
        let cluster = &mut self.cluster;
        while !cluster.take_changed() {
            tokio::select! {
                delta = services.recv() => apply_delta(&delta?, |event, object| cluster.apply_service(event, object)),
                delta = nodes.recv() => apply_delta(&delta?, |event, object| cluster.apply_node(event, object)),
                delta = slices.recv() => apply_delta(&delta?, |_, object| cluster.apply_slice(object)),
            }
        }
        // Ranking all nodes for all addresses is expensive, so the caller does it once for all queued changes.
        self.apply_queued_changes();
        self.cluster.take_changed();
        Some(())
    }

    fn apply_queued_changes(&mut self) {
        let [services, nodes, slices] = &mut self.deltas;
        let cluster = &mut self.cluster;
        while let Ok(delta) = services.try_recv() {
            apply_delta(&delta, |event, object| cluster.apply_service(event, object));
        }
        while let Ok(delta) = nodes.try_recv() {
            apply_delta(&delta, |event, object| cluster.apply_node(event, object));
        }
        while let Ok(delta) = slices.try_recv() {
            apply_delta(&delta, |_, object| cluster.apply_slice(object));
        }
    }

    /// Returns the load balancer addresses that lie in the subnets of the node's link.
    async fn local_addresses(&self, virtual_ips: &VirtualIps) -> io::Result<Vec<AnnouncedAddress>> {
        let networks = virtual_ips.networks().await?;
        if self.cluster.needs_slices() {
            self.slices.add_index(SLICES_BY_SERVICE);
        }
        let mut addresses = self.cluster.addresses(&self.slices.store());
        addresses.retain(|a| networks.iter().any(|n| n.contains(&a.ip)));
        Ok(addresses)
    }

    /// Announces until there are no more addresses for this node's link.
    async fn announce(&mut self) -> io::Result<()> {
        if self.cluster.is_empty() {
            return Ok(());
        }
        let mut virtual_ips = VirtualIps::open(self.address).await?;
        let receiver = AnnouncementReceiver::open(virtual_ips.link(), IpFamily::of(self.address))?;
        let mut neighbors = Neighbors::default();
        let (started_at, mut last_connected) = (Instant::now(), Instant::now());
        let mut addresses = self.local_addresses(&virtual_ips).await?;
        let assigned_addresses = virtual_ips.assigned_addresses(&addresses.iter().map(|a| a.ip).collect()).await?;
        let mut refresh_ticker = tokio::time::interval(REFRESH_INTERVAL);
        refresh_ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                announcement = receiver.recv() => handle_announcement(announcement?, &addresses, &mut neighbors, &mut virtual_ips),
                change = self.wait_for_change() => match change {
                    Some(()) => addresses = self.local_addresses(&virtual_ips).await?,
                    None => return Ok(()),
                },
                _ = refresh_ticker.tick() => {
                    let now = Instant::now();
                    if self.api.is_connected() {
                        last_connected = now;
                    }
                    let own_connectivity = if now - last_connected < SERVER_TIMEOUT {
                        Connectivity::Connected
                    } else {
                        Connectivity::Disconnected
                    };
                    let connectivity_of =
                        |a| if a == self.address { Some(own_connectivity) } else { neighbors.connectivity(a, now) };
                    let owned_ips =
                        addresses.iter().filter(|a| a.owner(connectivity_of) == Some(self.address)).map(|a| a.ip);
                    let has_listened_long_enough = now - started_at >= NODE_TIMEOUT;
                    let desired_ips: BTreeSet<IpAddr> =
                        owned_ips.filter(|a| has_listened_long_enough || assigned_addresses.contains(a)).collect();
                    virtual_ips.set_addresses(&desired_ips).await?;
                    if addresses.is_empty() {
                        return Ok(());
                    }
                    // Send no heartbeats until this node is ready to take addresses. Otherwise the other nodes would
                    // give up addresses that this node does not answer for yet.
                    if has_listened_long_enough || !assigned_addresses.is_empty() {
                        self.send_heartbeat(&virtual_ips, own_connectivity)?;
                    }
                }
            }
        }
    }

    /// Sends a heartbeat, which tells the other nodes whether this node can reach a server.
    fn send_heartbeat(&self, virtual_ips: &VirtualIps, connectivity: Connectivity) -> io::Result<()> {
        let heartbeat = Announcement { address: self.address, mac: virtual_ips.link().mac, connectivity };
        virtual_ips.send(&heartbeat.encode())
    }
}

/// Handles another machine's heartbeat or announcement. Announces this node's addresses again if that machine may have
/// claimed one of them.
fn handle_announcement(
    announcement: Announcement,
    addresses: &[AnnouncedAddress],
    neighbors: &mut Neighbors,
    virtual_ips: &mut VirtualIps,
) {
    if announcement.mac == virtual_ips.link().mac {
        return;
    }
    let announced_ip = announcement.address;
    let must_reannounce = if addresses.iter().any(|a| a.ip == announced_ip) {
        // If two nodes have the address, the one that keeps it must announce it last, because other machines follow the
        // latest announcement.
        virtual_ips.contains(announced_ip)
    } else {
        // If this node has been missing the sender's heartbeats, the sender may have been missing ours too, and may
        // have taken over this node's addresses.
        neighbors.observe(announcement, Instant::now())
    };
    if must_reannounce {
        virtual_ips.reannounce();
    }
}

#[cfg(test)]
mod tests;
