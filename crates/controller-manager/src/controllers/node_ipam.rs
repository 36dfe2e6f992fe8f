//! Assigns a pod CIDR to every node.

use crate::extracts::NodeExtract;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kybern_api::net::{ClusterCidrs, ranges_overlap};
use kybern_client::store::{Delta, Item};
use kybern_client::transport::MERGE_PATCH;
use kybern_json::json;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Action, EventRecord, ObjectRef, Plan, reference};
use kybern_reconcile::view::{PlanContext, View};
use smol_str::SmolStr;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Limits the search for a free range, because a large IPv6 range has billions.
const MAX_NODE_RANGES: usize = 1 << 16;
/// Prefix length of a node's IPv4 pod CIDR, which gives it 254 addresses.
const NODE_CIDR_MASK_SIZE: u8 = 24;

/// The ranges that were offered to nodes but are not in the view yet, by the node's UID. A write that has timed out
/// may still take effect, so no other node may get its range.
type Reservations = BTreeMap<SmolStr, Vec<IpNet>>;

/// Returns the controller's definition. All nodes share one key, because two concurrent plans could assign the same
/// range to different nodes.
pub(crate) fn def(cluster_cidrs: ClusterCidrs) -> ControllerDef {
    ControllerDef {
        name: "node-ipam-controller",
        watches: vec![Watch::mapped::<Node>(keys_for_node)],
        writes: vec![Access::to::<Node>(&["update", "patch"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(move |context, _| Ok(plan(context, cluster_cidrs))),
    }
}

/// Returns the key if a node needs a range, has got one, or has been deleted and so frees one.
fn keys_for_node(delta: &Delta, _: &View) -> Vec<Key> {
    let is_relevant = delta.new.is_none() || delta.old.iter().chain(&delta.new).any(|node| !has_pod_cidrs(node));
    is_relevant.then(Key::default).into_iter().collect()
}

/// Returns true if the node has a pod CIDR. Once assigned, a pod CIDR never changes.
fn has_pod_cidrs(item: &Item) -> bool {
    item.extract::<NodeExtract>().is_some_and(|node| node.pod_cidrs.iter().any(Option::is_some))
}

fn plan(context: &PlanContext<'_>, cluster_cidrs: ClusterCidrs) -> Plan {
    let nodes = context.view.of::<Node>();
    let mut taken: HashSet<IpNet> =
        nodes.iter().filter_map(Item::extract::<NodeExtract>).flat_map(|node| node.pod_cidrs).flatten().collect();
    let waiting: Vec<&Item> = nodes.iter().filter(|node| !has_pod_cidrs(node)).collect();
    let mut previous: Reservations = context.memory.get();
    let mut reservations: Reservations =
        waiting.iter().filter_map(|node| previous.remove_entry(&node.object.metadata.uid)).collect();
    reservations.retain(|_, ranges| ranges.iter().all(|range| is_free(*range, &taken)));
    taken.extend(reservations.values().flatten());

    let (mut plan, mut assignments) = (Plan::none(), Vec::new());
    let mut is_exhausted = false;
    for item in waiting {
        let metadata = &item.object.metadata;
        let find_free = |cidr| node_cidrs(cidr).take(MAX_NODE_RANGES).find(|range| is_free(*range, &taken));
        let reserved = reservations.get(&metadata.uid).cloned();
        let allocate = || if is_exhausted { None } else { cluster_cidrs.ranges().map(find_free).collect() };
        let Some(ranges) = reserved.or_else(allocate) else {
            is_exhausted = true;
            plan.add_event(EventRecord {
                involved_object: reference::<Node>(&item.object),
                warning: true,
                reason: "CIDRNotAvailable".into(),
                message: format!("Node {} status is now: CIDRNotAvailable", metadata.name),
            });
            continue;
        };
        assignments.push(assign(item, &ranges));
        taken.extend(&ranges);
        reservations.insert(metadata.uid.clone(), ranges);
    }
    plan.remember(reservations);
    plan.add_groups(assignments);
    plan
}

/// A node may have registered with a range of another size. The lookup avoids the overlap scan for most ranges.
fn is_free(range: IpNet, taken: &HashSet<IpNet>) -> bool {
    !taken.contains(&range) && !taken.iter().any(|other| ranges_overlap(*other, range))
}

fn assign(node: &Item, ranges: &[IpNet]) -> Vec<Action> {
    let ranges: Vec<String> = ranges.iter().map(IpNet::to_string).collect();
    let patch = json!({
        "metadata": {"resourceVersion": node.object.revision.to_string()},
        "spec": {"podCIDR": ranges.first(), "podCIDRs": ranges},
    });
    let to = ObjectRef::typed::<Node>("", node.object.metadata.name.clone());
    // A node is assigned its range only once, so this is the moment to report it as registered.
    let event = EventRecord {
        involved_object: reference::<Node>(&node.object),
        warning: false,
        reason: "RegisteredNode".into(),
        message: format!("Node {0} event: Registered Node {0} in Controller", node.object.metadata.name),
    };
    vec![Action::Patch { to, subresource: "", media_type: MERGE_PATCH, patch }, Action::Event(event)]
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
