//! Virtual IPs: additional addresses on this machine. The kernel answers ARP requests for them. They expire unless
//! [`VirtualIps::set_addresses`] keeps refreshing them.

use super::frame::announcement_frame;
use super::packet_socket::PacketSender;
use crate::net::link::{Link, Links};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

/// Interval between calls to [`VirtualIps::set_addresses`] while an address is new.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval between these calls once the initial announcements have been sent.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The lifetime of an address in seconds. The kernel counts whole seconds, so an address may expire up to one second
/// early.
const VALID_LIFETIME_SECONDS: u32 = 3;
/// A new address is announced on this many consecutive refreshes, because frames can get lost before switches and
/// neighbours have learned the address.
const INITIAL_ANNOUNCEMENTS: u32 = 6;
/// After the initial announcements, this many refreshes pass between two announcements of an address.
const ANNOUNCEMENT_PERIOD: u32 = 10;

/// Manages the virtual IPs on the network interface (link) that has the machine's own address.
#[derive(Debug)]
pub struct VirtualIps {
    links: Links,
    link: Link,
    sender: PacketSender,
    /// The number of times that each address has been refreshed.
    refresh_counts: BTreeMap<IpAddr, u32>,
}

impl VirtualIps {
    /// Opens the link that has the address `primary_address`. No virtual IPs are added yet.
    ///
    /// # Errors
    /// When there is no such link, or the process lacks the required privileges.
    pub async fn open(primary_address: IpAddr) -> io::Result<Self> {
        let links = Links::open()?;
        let link = links.find_by_address(primary_address).await?;
        let sender = PacketSender::open(&link)?;
        Ok(Self { links, link, sender, refresh_counts: BTreeMap::new() })
    }

    /// Adds or refreshes the `desired` addresses, and removes all others that earlier calls added.
    ///
    /// # Errors
    /// Returns the first error. The other addresses are still processed.
    pub async fn set_addresses(&mut self, desired: &BTreeSet<IpAddr>) -> io::Result<()> {
        let mut result = Ok(());
        let obsolete: Vec<IpAddr> = self.refresh_counts.keys().filter(|a| !desired.contains(a)).copied().collect();
        for address in obsolete {
            tracing::info!(%address, link = self.link.name, "address removed");
            self.refresh_counts.remove(&address);
            result = result.and(self.links.remove_address(self.link.index, address).await);
        }
        for address in desired {
            result = result.and(self.refresh(*address).await);
        }
        result
    }

    /// Returns the time after which [`Self::set_addresses`] must be called again.
    pub fn max_refresh_delay(&self) -> Duration {
        let has_new_address = self.refresh_counts.values().any(|count| *count < INITIAL_ANNOUNCEMENTS);
        if has_new_address { REFRESH_INTERVAL } else { MAX_REFRESH_INTERVAL }
    }

    async fn refresh(&mut self, address: IpAddr) -> io::Result<()> {
        self.links.set_temporary_address(self.link.index, address, VALID_LIFETIME_SECONDS).await?;
        let count = self.refresh_counts.entry(address).or_default();
        if *count == 0 {
            tracing::info!(%address, link = self.link.name, "address added");
        }
        let is_due = *count < INITIAL_ANNOUNCEMENTS || count.is_multiple_of(ANNOUNCEMENT_PERIOD);
        *count = count.saturating_add(1);
        if is_due { self.sender.send(&announcement_frame(address, self.link.mac)) } else { Ok(()) }
    }

    /// Restarts the initial announcements for all addresses, because another machine may have announced them.
    pub(super) fn reannounce(&mut self) {
        // Not 0, which would log the address as newly added.
        self.refresh_counts.values_mut().for_each(|count| *count = 1);
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.refresh_counts.contains_key(&address)
    }

    pub(super) fn link(&self) -> &Link {
        &self.link
    }

    pub(super) fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.sender.send(frame)
    }

    /// Returns the networks that are directly reachable on the link.
    pub(super) async fn networks(&self) -> io::Result<Vec<IpNet>> {
        let mut networks = self.links.addresses(self.link.index).await?;
        networks.retain(|n| n.prefix_len() < n.max_prefix_len());
        Ok(networks)
    }

    /// Returns the `candidates` that are still assigned to the link from an earlier run.
    pub(super) async fn assigned_addresses(&self, candidates: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
        let link_addresses = self.links.addresses(self.link.index).await?;
        Ok(link_addresses.iter().map(IpNet::addr).filter(|a| candidates.contains(a)).collect())
    }
}
