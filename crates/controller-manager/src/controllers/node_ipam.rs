//! Assigns a pod CIDR to every node.

use crate::extracts::NodeExtract;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kybern_api::net::{ClusterCidrs, ranges_overlap};
use kybern_client::store::{Delta, Item};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{EventRecord, Plan, patch_object, reference};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::collections::HashSet;
use std::sync::Arc;

/// Limits the search for a free range, because a large IPv6 range has billions.
const MAX_NODE_RANGES: usize = 1 << 16;
/// Prefix length of a node's IPv4 pod CIDR, which gives it 254 addresses.
const NODE_CIDR_MASK_SIZE: u8 = 24;

/// Returns the controller's definition. There is a single worker, because two concurrent plans could assign the same
/// range to different nodes.
pub(crate) fn def(cluster_cidrs: ClusterCidrs) -> ControllerDef {
    ControllerDef {
        name: "node-ipam-controller",
        watches: vec![Watch::mapped::<Node>(keys_for_node)],
        writes: vec![Access::to::<Node>(&["update", "patch"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(move |context, key| plan(context, key, cluster_cidrs)),
    }
}

fn keys_for_node(delta: &Delta, view: &View) -> Vec<Key> {
    match &delta.new {
        Some(item) if !has_pod_cidrs(item) => vec![Key::of(item)],
        Some(_) => Vec::new(),
        // The node was deleted, so its range is now available to nodes that are waiting for one.
        None => view.of::<Node>().iter().filter(|i| !has_pod_cidrs(i)).map(Key::of).collect(),
    }
}

/// Returns true if the node has a pod CIDR. Once assigned, a pod CIDR never changes.
fn has_pod_cidrs(item: &Item) -> bool {
    item.extract::<NodeExtract>().is_some_and(|node| node.pod_cidrs.iter().any(Option::is_some))
}

fn plan(context: &PlanContext<'_>, key: &Key, cluster_cidrs: ClusterCidrs) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Node>("", &key.name).filter(|i| !has_pod_cidrs(i)) else { return Ok(plan) };
    let nodes = context.view.of::<Node>().iter().filter_map(Item::extract::<NodeExtract>);
    let assigned_cidrs: HashSet<IpNet> = nodes.flat_map(|node| node.pod_cidrs).flatten().collect();
    // A node may have registered with a range of another size. The lookup avoids the overlap scan for most ranges.
    let is_free = |r: &IpNet| !assigned_cidrs.contains(r) && !assigned_cidrs.iter().any(|a| ranges_overlap(*a, *r));
    let free_cidrs: Option<Vec<String>> = cluster_cidrs
        .ranges()
        .map(|cluster_cidr| node_cidrs(cluster_cidr).take(MAX_NODE_RANGES).find(is_free).map(|r| r.to_string()))
        .collect();
    let Some(free_cidrs) = free_cidrs else {
        plan.add_event(EventRecord {
            involved_object: reference::<Node>(&item.object),
            warning: true,
            reason: "CIDRNotAvailable".into(),
            message: format!("Node {} status is now: CIDRNotAvailable", key.name),
        });
        return Ok(plan);
    };
    let node: Node = decode(item)?;
    let mut updated = node.clone();
    let spec = updated.spec.get_or_insert_default();
    spec.pod_cidr = free_cidrs.first().cloned();
    spec.pod_cidrs = Some(free_cidrs);
    plan.add_action(patch_object(&node, &updated, "")?);
    // A node is assigned its range only once, so this is the moment to report it as registered.
    plan.add_event(EventRecord {
        involved_object: reference::<Node>(&item.object),
        warning: false,
        reason: "RegisteredNode".into(),
        message: format!("Node {0} event: Registered Node {0} in Controller", key.name),
    });
    Ok(plan)
}

/// Divides a cluster CIDR into node ranges. IPv6 ranges are /64, as is customary.
fn node_cidrs(cluster_cidr: IpNet) -> Box<dyn Iterator<Item = IpNet>> {
    match cluster_cidr {
        IpNet::V4(net) => {
            Box::new(net.subnets(NODE_CIDR_MASK_SIZE.max(net.prefix_len())).into_iter().flatten().map(IpNet::V4))
        }
        IpNet::V6(net) => Box::new(net.subnets(64.max(net.prefix_len())).into_iter().flatten().map(IpNet::V6)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_range_is_divided_into_node_ranges() {
        let cluster_cidr: IpNet = "10.42.0.0/16".parse().expect("net");
        let node_ranges: Vec<IpNet> = node_cidrs(cluster_cidr).collect();
        assert_eq!(node_ranges.len(), 256);
        assert_eq!(
            (node_ranges[0].to_string(), node_ranges[255].to_string()),
            ("10.42.0.0/24".into(), "10.42.255.0/24".into())
        );
        assert_eq!(node_cidrs("10.1.2.0/26".parse().expect("net")).count(), 1);
    }
}
