//! Assigns the nodes' own addresses to a Service. All ready nodes are used or, with externalTrafficPolicy Local, only
//! the nodes that have an endpoint. At most one Service can use a given port on the nodes, and ports that the nodes
//! need for themselves cannot be used at all.

use super::index::competitors;
use super::{
    AddressResult, assigned_addresses, has_ip_family, has_local_traffic_policy, pools, reserved_ports, service_ports,
};
use crate::controllers::ingress;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kybern_api::load_balancer::Pools;
use kybern_client::store::{Item, SLICES_BY_SERVICE};
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::view::{View, decode};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Label on nodes that load balancers must not use.
const EXCLUDE_BALANCERS_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the sorted addresses of the nodes that serve a Service. Excludes nodes on which the Ingress proxy uses one
/// of the Service's ports.
pub(super) fn addresses(
    view: &View,
    item: &Item,
    service: &Service,
    pools: &Pools,
    peer_ports: &[u16],
) -> Result<AddressResult, Error> {
    if let Some(port) = reserved_ports::reserved_port(view, service, peer_ports)? {
        return Ok(Err(format!("port {port} is reserved for the nodes")));
    }
    if let Some((port, owner)) = port_owner(view, item, service, pools, peer_ports)? {
        return Ok(Err(format!("port {port} of the nodes belongs to Service {owner}")));
    }
    let endpoint_nodes =
        if has_local_traffic_policy(service) { Some(nodes_with_endpoints(view, &Key::of(item))?) } else { None };
    // A class's proxies only listen while an Ingress uses that class.
    let ingress_classes = ingress::classes_in_use(view);
    let (mut node_addresses, mut conflicting_ports) = (BTreeSet::new(), None::<[i32; 2]>);
    for node_item in view.of::<Node>().iter() {
        let metadata = &node_item.object.metadata;
        if endpoint_nodes.as_ref().is_some_and(|n| !n.contains(metadata.name.as_str())) {
            continue;
        }
        let node: Node = decode(node_item)?;
        let proxy_ports = reserved_ports::ingress_ports(&node);
        let serves_ingress = ingress_classes.iter().any(|class| class.is_served_by(metadata));
        if serves_ingress && reserved_ports::uses_tcp_port(service, &proxy_ports) {
            conflicting_ports = Some(proxy_ports);
            continue;
        }
        node_addresses.extend(load_balancer_addresses(&node).unwrap_or_default());
    }
    if let Some([http, https]) = conflicting_ports.filter(|_| node_addresses.is_empty()) {
        return Ok(Err(format!("ports {http} and {https} of the nodes belong to the Ingress proxy")));
    }
    Ok(Ok(node_addresses.into_iter().filter(|ip| has_ip_family(service, *ip)).collect()))
}

/// If another Service owns one of this Service's ports, returns the port and that Service. Services that already have
/// addresses take precedence, then older ones.
fn port_owner(
    view: &View,
    item: &Item,
    service: &Service,
    pools: &Pools,
    peer_ports: &[u16],
) -> Result<Option<(String, String)>, Error> {
    let rank = |i: &Item, s: &Service| {
        let created = s.metadata.creation_timestamp.as_ref().map(|t| t.0);
        (assigned_addresses(s).is_empty(), created, i.object.metadata.key())
    };
    let own_rank = rank(item, service);
    for other in competitors(view, item, service_ports(service).map(|(port, _)| port)) {
        let other_service: Service = decode(other)?;
        let shared_port = service_ports(&other_service).find(|p| service_ports(service).any(|port| port == *p));
        if let Some((port, protocol)) = shared_port
            && !pools::is_pool_service(pools, &other_service)
            && rank(other, &other_service) < own_rank
            && reserved_ports::reserved_port(view, &other_service, peer_ports)?.is_none()
        {
            return Ok(Some((format!("{port}/{protocol}"), other.object.metadata.key())));
        }
    }
    Ok(None)
}

/// Returns the addresses that load balancers may use on a node: its external addresses or, if it has none, its internal
/// addresses. Returns None if the node must not be used.
pub(super) fn load_balancer_addresses(node: &Node) -> Option<BTreeSet<IpAddr>> {
    let status = node.status.as_ref()?;
    let ready = status.conditions.iter().flatten().any(|c| c.type_ == "Ready" && c.status == "True");
    let excluded = node.metadata.labels.as_ref().is_some_and(|l| l.contains_key(EXCLUDE_BALANCERS_LABEL));
    if !ready || excluded || node.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let addresses_of_type = |address_type: &str| -> BTreeSet<IpAddr> {
        let all = status.addresses.iter().flatten();
        all.filter(|a| a.type_ == address_type).filter_map(|a| a.address.parse().ok()).collect()
    };
    let external = addresses_of_type("ExternalIP");
    Some(if external.is_empty() { addresses_of_type("InternalIP") } else { external })
}

fn nodes_with_endpoints(view: &View, key: &Key) -> Result<BTreeSet<String>, Error> {
    let mut nodes = BTreeSet::new();
    let slices = view.of::<EndpointSlice>().lookup(SLICES_BY_SERVICE, Some(key.namespace.as_str()), &key.name);
    for slice in slices {
        let slice: EndpointSlice = decode(slice)?;
        let is_ready = |c: Option<bool>| c.unwrap_or(true);
        let endpoints = slice.endpoints.into_iter().flatten();
        let ready_endpoints = endpoints.filter(|e| is_ready(e.conditions.as_ref().and_then(|c| c.ready)));
        nodes.extend(ready_endpoints.filter_map(|e| e.node_name));
    }
    Ok(nodes)
}
