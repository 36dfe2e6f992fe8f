//! Ports on the nodes that no Service may use. A load balancer's port takes precedence over the node's own listeners,
//! so any user who can create Services could otherwise take over these ports.

use super::service_ports;
use crate::controllers::ingress;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kybern_api::ingress::ServedClass;
use kybern_reconcile::Error;
use kybern_reconcile::view::{View, decode};

/// Default ports that nodes and servers need: SSH, peer traffic between the members of the datastore, and the pod
/// network (VXLAN).
const RESERVED_PORTS: [(i32, &str); 3] = [(22, "TCP"), (2380, "TCP"), (8472, "UDP")];
/// Default ports of the Ingress proxies.
const INGRESS_PORTS: [(i32, &str); 2] = [(80, "TCP"), (443, "TCP")];
/// The EndpointSlice with the addresses of the API servers.
pub(super) const API_SERVER_SLICE: (&str, &str) = ("default", "kubernetes");

/// Returns the first of the Service's ports that the nodes need for themselves.
pub(super) fn reserved_port(view: &View, service: &Service, peer_ports: &[u16]) -> Result<Option<String>, Error> {
    let slice: Option<EndpointSlice> = view.find(API_SERVER_SLICE.0, API_SERVER_SLICE.1)?;
    let mut tcp_ports: Vec<i32> = slice.and_then(|s| s.ports).into_iter().flatten().filter_map(|p| p.port).collect();
    for item in view.of::<Node>().iter() {
        tcp_ports.extend(kubelet_port(&decode::<Node>(item)?));
    }
    tcp_ports.extend(peer_ports.iter().copied().map(i32::from));
    let is_reserved =
        |port: &(i32, &str)| RESERVED_PORTS.contains(port) || (port.1 == "TCP" && tcp_ports.contains(&port.0));
    Ok(service_ports(service).find(is_reserved).map(|(port, protocol)| format!("{port}/{protocol}")))
}

/// Returns the port of the node's kubelet API, if the node serves it.
pub(super) fn kubelet_port(node: &Node) -> Option<i32> {
    Some(node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port)
}

/// Returns the IngressClasses whose proxies occupy one of the Service's ports on their nodes. A class's proxies only
/// listen while an Ingress uses that class.
pub(super) fn conflicting_ingress_classes(view: &View, service: &Service) -> Vec<ServedClass> {
    if service_ports(service).any(|port| INGRESS_PORTS.contains(&port)) {
        ingress::classes_in_use(view)
    } else {
        Vec::new()
    }
}
