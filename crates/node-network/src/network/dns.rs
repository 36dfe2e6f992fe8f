//! The tasks that serve the cluster's DNS on this node.
//!
//! Every node has the cluster's DNS address on its loopback interface, so queries need no address translation.

use super::{NetworkInformers, NetworkTasks, RETRY_INTERVAL, apply_delta};
use crate::dns::{self, CustomConfig, DnsServer, Zone};
use crate::net::link::Links;
use arc_swap::ArcSwap;
use futures::future::join_all;
use kybern_api::dns::CUSTOM_CONFIG_MAP;
use kybern_client::informer::Informer;
use parking_lot::RwLock;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The interval between checks for an address that another CNI plugin may assign.
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl NetworkTasks<'_> {
    /// Starts the DNS tasks. Queries are served once the initial list of Services has been received.
    pub(super) fn start_dns(&self, ready: watch::Receiver<bool>) {
        let (config, ..) = &self.context;
        let zone = Arc::new(RwLock::new(Zone::new(&config.domain)));
        let dns = DnsServer::new(Arc::clone(&zone), config.upstream.clone());
        let (synced_tx, synced) = watch::channel(false);
        self.spawn("DNS zone", move |(config, informers, _)| {
            watch_zone(config.domain, informers, Arc::clone(&zone), synced_tx.clone())
        });
        let custom_config = dns.custom_config();
        self.spawn("DNS settings", move |(_, informers, _)| {
            watch_custom_config(informers.custom_dns, Arc::clone(&custom_config))
        });
        for address in config.dns.clone() {
            let (dns, synced, cancel) = (dns.clone(), synced.clone(), self.cancel.clone());
            let is_cluster_ip = true;
            self.spawn("DNS", move |_| {
                serve_dns(dns.clone(), address, is_cluster_ip, (synced.clone(), cancel.clone()))
            });
        }
        // Also serve on the first address in each of the node's podCIDRs. These addresses are the DNS Service's
        // endpoints, which other nodes and third-party service proxies use.
        let cancel = self.cancel.clone();
        self.spawn("DNS endpoint", move |(_, _, mut own_node)| {
            let (dns, synced, mut ready, cancel) = (dns.clone(), synced.clone(), ready.clone(), cancel.clone());
            async move {
                if ready.wait_for(|ready| *ready).await.is_err() {
                    return;
                }
                let is_cluster_ip = false;
                let serve = |address| serve_dns(dns.clone(), address, is_cluster_ip, (synced.clone(), cancel.clone()));
                while let Some(node) = super::wait_for_own_node(&mut own_node).await {
                    let servers = join_all(node.pod_cidrs.addresses_at(1).map(serve));
                    tokio::select! {
                        _ = servers => return,
                        // The addresses are in the node's podCIDRs, so the servers restart when these change.
                        Ok(()) = own_node.changed() => {}
                    }
                }
            }
        });
    }
}

/// Keeps the zone in sync with Services and EndpointSlices. When this task is restarted after a panic, the old zone
/// stays in use until all objects have been read again.
async fn watch_zone(
    domain: String,
    informers: NetworkInformers,
    zone: Arc<RwLock<Zone>>,
    synced_tx: watch::Sender<bool>,
) {
    informers.services.wait_for_sync().await;
    informers.slices.wait_for_sync().await;
    let (mut services, mut slices) = (informers.services.subscribe(), informers.slices.subscribe());
    let mut new_zone = Zone::new(&domain);
    while let Ok(delta) = services.try_recv() {
        apply_delta(&delta, |event, object| new_zone.apply_service(event, object));
    }
    while let Ok(delta) = slices.try_recv() {
        apply_delta(&delta, |event, object| new_zone.apply_slice(event, object));
    }
    *zone.write() = new_zone;
    synced_tx.send_replace(true);
    loop {
        tokio::select! {
            Some(delta) = services.recv() => apply_delta(&delta, |event, object| zone.write().apply_service(event, object)),
            Some(delta) = slices.recv() => apply_delta(&delta, |event, object| zone.write().apply_slice(event, object)),
            else => return,
        }
    }
}

/// Serves DNS on `address` once the zone has synced. If `is_cluster_ip` is true, the address is first added to the
/// loopback link, because every node answers on the DNS Service's cluster IP.
async fn serve_dns(
    dns: DnsServer,
    address: IpAddr,
    is_cluster_ip: bool,
    (mut synced, cancel): (watch::Receiver<bool>, CancellationToken),
) {
    if synced.wait_for(|synced| *synced).await.is_err() {
        return;
    }
    loop {
        let assign_result =
            if is_cluster_ip { dns::add_loopback_address(address).await } else { wait_for_address(address).await };
        let serve_result = match assign_result {
            Ok(()) => dns.clone().serve((address, 53).into(), cancel.clone()).await.map_err(io::Error::other),
            Err(e) => Err(e),
        };
        match serve_result {
            Ok(()) => return,
            Err(e) => tracing::error!("cannot serve DNS: {e}; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until the node has an address. The built-in pod network has already assigned it; another CNI plugin may do so
/// when the first pod starts, or never.
async fn wait_for_address(address: IpAddr) -> io::Result<()> {
    let links = Links::open()?;
    loop {
        match links.find_by_address(address).await {
            Err(e) if e.kind() == io::ErrorKind::NotFound => tokio::time::sleep(ADDRESS_POLL_INTERVAL).await,
            result => return result.map(drop),
        }
    }
}

/// Keeps `custom` in sync with the ConfigMap that contains the stub domains and static hosts.
async fn watch_custom_config(config_maps: Arc<Informer>, custom: Arc<ArcSwap<CustomConfig>>) {
    let mut deltas = config_maps.subscribe();
    while let Some(delta) = deltas.recv().await {
        let parsed = delta.new.as_ref().map(|item| item.object.deserialize::<ConfigMap>()).transpose();
        let (parsed, problems) = match parsed {
            Ok(map) => CustomConfig::parse(&map.and_then(|m| m.data).unwrap_or_default()),
            Err(e) => (CustomConfig::default(), vec![e.to_string()]),
        };
        for problem in problems {
            tracing::warn!(config_map = CUSTOM_CONFIG_MAP.1, "ignoring a part of the DNS settings: {problem}");
        }
        custom.store(Arc::new(parsed));
    }
}

#[derive(Deserialize)]
struct ConfigMap {
    data: Option<BTreeMap<String, String>>,
}
