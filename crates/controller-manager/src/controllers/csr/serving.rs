//! Determines whether a node owns the names and addresses that it requests for its serving certificate.
//!
//! The CA that signs these certificates is also the one that pods trust when they connect to the API server. A node
//! must therefore never get a certificate for a name or address that pods use to reach another machine.

use super::request::CertificateRequest;
use crate::CertificateSigner;
use crate::controllers::node_lifecycle::NODE_MONITOR_GRACE_PERIOD;
use crate::extracts::NodeExtract;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use kybern_api::net::ClusterCidrs;
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::plan::time_after;
use kybern_reconcile::view::{View, decode};
use std::net::IpAddr;

/// The owner of the names and addresses in a request.
pub(super) enum Owner {
    /// The requesting node.
    Node,
    /// Possibly another machine. The message explains why.
    Ambiguous(String),
    /// Something other than the requesting node, such as a Service.
    Other,
}

/// Returns the owner of the names and addresses that a node requests.
pub(super) fn find_owner(
    view: &View,
    node: &str,
    request: &CertificateRequest,
    service_cidrs: ClusterCidrs,
    signer: &dyn CertificateSigner,
) -> Result<Owner, Error> {
    let Some(node_object) = view.find::<Node>("", node)? else { return Ok(Owner::Other) };
    let joined_at = node_object.metadata.creation_timestamp.map(|time| time.0);
    let status = node_object.status.unwrap_or_default();
    let machine_id = status.node_info.map(|info| info.machine_id).unwrap_or_default();
    let node_addresses: Vec<String> = status.addresses.into_iter().flatten().map(|a| a.address).collect();
    // Clients treat an IPv4-mapped IPv6 address as the IPv4 address itself.
    let addresses: Vec<String> = request.addresses.iter().map(|ip| ip.to_canonical().to_string()).collect();
    let has_hosts = !request.dns_names.is_empty() || !addresses.is_empty();
    // A node writes its own status, so the DNS names there prove nothing.
    let owns_all_hosts = has_hosts
        && request.dns_names.iter().all(|name| name == node && !is_service_name(name))
        && addresses.iter().all(|address| node_addresses.contains(address))
        && !request.addresses.iter().any(|ip| is_service_address(*ip, service_cidrs));
    if !owns_all_hosts {
        return Ok(Owner::Other);
    }
    if let Some(service) = request.dns_names.iter().find_map(|name| find_service(view, name, joined_at)) {
        return Ok(Owner::Ambiguous(format!(
            "Pods reach Service {} under the name {node} too: \
             rename the node, or approve this request if you trust the node with that name",
            service.object.metadata.key()
        )));
    }
    for host in request.dns_names.iter().chain(&addresses) {
        if signer.is_server_on_other_machine(host, node, &machine_id) {
            return Ok(Owner::Ambiguous(format!(
                "A server has the address {host} too: \
                 approve this request only if node {node} runs on that server's machine"
            )));
        }
        if let Some(other) = find_other_node(view, node, host, joined_at)? {
            return Ok(Owner::Ambiguous(format!(
                "Node {other} has the address {host} too: delete this Node if its machine is gone"
            )));
        }
    }
    Ok(Owner::Node)
}

/// Returns a Service that pods reach under `name` through their DNS search list: as `SERVICE.NAMESPACE`, or within its
/// namespace as `SERVICE`. Both may follow the host name of one of its pods. The short form counts only for Services
/// that are older than the node, because otherwise any tenant could block any node's certificate.
fn find_service<'a>(view: &'a View, name: &str, joined_at: Option<Timestamp>) -> Option<&'a Item> {
    let labels: Vec<&str> = name.split('.').collect();
    if let [service, namespace] | [_, service, namespace] = labels[..]
        && let Some(item) = view.get::<Service>(namespace, service)
    {
        return Some(item);
    }
    let ([service] | [_, service]) = labels[..] else { return None };
    let joined_at = joined_at.map_or(i64::MAX, Timestamp::as_second);
    view.of::<Service>().iter().find(|item| {
        let metadata = &item.object.metadata;
        metadata.name == service && metadata.creation_timestamp <= joined_at
    })
}

/// Returns the name of another node that has the address `host`, unless that node is gone.
fn find_other_node(view: &View, node: &str, host: &str, joined_at: Option<Timestamp>) -> Result<Option<String>, Error> {
    for (other, extract) in other_nodes(view, node) {
        if extract.internal_addresses.iter().any(|address| address == host) && !is_gone_since(other, joined_at)? {
            return Ok(Some(other.object.metadata.name.to_string()));
        }
    }
    Ok(None)
}

fn other_nodes<'a>(view: &'a View, node: &'a str) -> impl Iterator<Item = (&'a Item, &'a NodeExtract)> {
    let others = view.of::<Node>().iter().filter(move |other| other.object.metadata.name != node);
    others.filter_map(|other| Some((other, other.extract::<NodeExtract>()?)))
}

/// Returns true if `other` has sent no heartbeat since the requesting node joined at `joined_at`, which means that the
/// requesting node has taken over its address. If the join time were ignored, a node that joined earlier could wait
/// until `other` restarts and then claim its address.
fn is_gone_since(other: &Item, joined_at: Option<Timestamp>) -> Result<bool, Error> {
    let conditions = decode::<Node>(other)?.status.and_then(|status| status.conditions).unwrap_or_default();
    let unknown_condition =
        conditions.into_iter().find(|condition| condition.type_ == "Ready" && condition.status == "Unknown");
    // The condition turns Unknown one grace period after the last heartbeat.
    let unknown_since = unknown_condition.and_then(|condition| condition.last_transition_time);
    Ok(unknown_since
        .zip(joined_at)
        .is_some_and(|(unknown_since, joined_at)| unknown_since.0 <= time_after(joined_at, NODE_MONITOR_GRACE_PERIOD)))
}

/// Returns true if a Node's change from `old` to `new` may free an address that it shares with another node, because
/// the node became unreachable or its addresses changed.
pub(super) fn frees_address(old: &Item, new: &Item, view: &View) -> bool {
    let (Some(before), Some(after)) = (old.extract::<NodeExtract>(), new.extract::<NodeExtract>()) else {
        return false;
    };
    // The taints distinguish an unreachable node from one that is merely not ready.
    let has_changed = (before.ready, &before.taints, &before.internal_addresses)
        != (after.ready, &after.taints, &after.internal_addresses);
    let (old_addresses, mut others) = (&before.internal_addresses, other_nodes(view, &old.object.metadata.name));
    has_changed
        && others.any(|(_, other)| other.internal_addresses.iter().any(|address| old_addresses.contains(address)))
}

/// Returns true for names of the API server and of Services, and for wildcards, which may match them.
fn is_service_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let first_label = name.split('.').next().unwrap_or_default();
    name.contains('*')
        || ["kubernetes", "localhost"].contains(&first_label)
        || name.split('.').any(|label| label == "svc")
}

fn is_service_address(ip: IpAddr, service_cidrs: ClusterCidrs) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || service_cidrs.ranges().any(|range| range.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_server_names_are_recognised() {
        let names = ["kubernetes", "Kubernetes.default", "kubernetes.default.svc.test", "localhost", "*.default"];
        assert!(names.into_iter().all(is_service_name));
        assert!(!["n1", "n1.example.com", "svc1", "my-kubernetes"].into_iter().any(is_service_name));
    }

    #[test]
    fn service_and_loopback_addresses_are_recognised() {
        let service_cidrs: ClusterCidrs = "10.43.0.0/16,fd43::/112".parse().expect("ranges");
        let is_service = |ip: &str| is_service_address(ip.parse().expect("an address"), service_cidrs);
        assert!(["10.43.0.1", "::ffff:10.43.0.1", "fd43::1", "127.0.0.1", "::1"].into_iter().all(is_service));
        assert!(!["10.0.0.1", "fd44::1"].into_iter().any(is_service));
    }

    #[test]
    fn short_names_of_services_are_recognised() {
        let metadata =
            kybern_json::json!({"name": "db", "namespace": "b", "creationTimestamp": "2030-01-01T00:00:00Z"});
        let service = kybern_json::json!({"kind": "Service", "metadata": metadata, "spec": {}});
        let view = View::new(crate::cases::sources(&crate::kinds::ServedKinds::default(), &[service]));
        let names = ["db.b", "db-0.db.b", "db", "db-0.db", "db.c", "db.b.example.com", "b"];
        for (joined_at, count) in [("2029-01-01T00:00:00Z", 2), ("2031-01-01T00:00:00Z", 4)] {
            let is_taken = |name: &&str| find_service(&view, name, joined_at.parse().ok()).is_some();
            assert_eq!(names.into_iter().filter(is_taken).collect::<Vec<_>>(), names[..count]);
        }
    }
}
