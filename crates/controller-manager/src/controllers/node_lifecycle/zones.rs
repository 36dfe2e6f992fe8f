//! Limits the rate at which the pods of unhealthy nodes are evicted.
//!
//! In each zone, evictions start on one node at a time. The rate is lower if most nodes in the zone are unhealthy,
//! because the cause is then more likely a network problem. If no node in the cluster is ready, nothing is evicted and
//! existing NoExecute taints are removed. The nodes' taints record when earlier evictions started, so a new leader
//! continues at the same rate.

use super::taints::is_readiness_taint;
use crate::extracts::NodeExtract;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kybern_client::store::Item;
use kybern_reconcile::plan::time_after;
use kybern_reconcile::view::PlanContext;
use std::time::Duration;

/// Minimum time between starting evictions on one node and on the next node in the same zone.
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The eviction interval in a large zone in which most nodes are unhealthy.
const SECONDARY_EVICTION_INTERVAL: Duration = Duration::from_secs(100);
/// A zone counts as large if it has more nodes than this.
const LARGE_ZONE_THRESHOLD: usize = 50;
/// A zone only counts as mostly unhealthy if it has at least this many unhealthy nodes.
const MIN_UNHEALTHY_NODES: usize = 3;
/// A zone only counts as mostly unhealthy if at least this percentage of its nodes is unhealthy.
const UNHEALTHY_ZONE_PERCENT: usize = 55;
/// Nodes with this label do not count towards the health of their zone or of the cluster.
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// The time at which a node's pods can be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionTime {
    /// Now, or the eviction has already started.
    Now,
    /// Not before this time, because it is another node's turn.
    At(Timestamp),
    /// Not as long as the cluster stays in its current state.
    Never,
}

/// Returns when the pods on a node that is not ready can be evicted.
pub(super) fn eviction_time(context: &PlanContext<'_>, node: &Node) -> EvictionTime {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let nodes = || context.view.of::<Node>().iter().filter_map(|i| Some((i, i.extract::<NodeExtract>()?)));
    let is_counted = |item: &Item| item.object.metadata.label(EXCLUDE_LABEL).is_none();
    if !nodes().any(|(item, extract)| extract.ready && is_counted(item)) {
        return EvictionTime::Never;
    }
    let Some(this_node) = context.view.get::<Node>("", name).and_then(Item::extract::<NodeExtract>) else {
        return EvictionTime::Never;
    };
    if this_node.no_execute_since.is_some() {
        return EvictionTime::Now;
    }
    let zone_nodes: Vec<(&Item, &NodeExtract)> =
        nodes().filter(|(_, extract)| extract.zone == this_node.zone).collect();
    let zone_size = zone_nodes.iter().filter(|(item, _)| is_counted(item)).count();
    let unhealthy_count = zone_nodes.iter().filter(|(item, extract)| !extract.ready && is_counted(item)).count();
    let healthy_count = zone_size - unhealthy_count;
    let is_mostly_unhealthy = healthy_count > 0
        && unhealthy_count >= MIN_UNHEALTHY_NODES
        && unhealthy_count * 100 >= UNHEALTHY_ZONE_PERCENT * zone_size;
    let interval = match (is_mostly_unhealthy, zone_size > LARGE_ZONE_THRESHOLD) {
        (false, _) => EVICTION_INTERVAL,
        (true, true) => SECONDARY_EVICTION_INTERVAL,
        (true, false) => return EvictionTime::Never,
    };
    let last_eviction = zone_nodes
        .iter()
        .filter_map(|(_, extract)| extract.no_execute_since)
        .max()
        .and_then(|s| Timestamp::from_second(s).ok());
    if let Some(next_eviction) =
        last_eviction.map(|at| time_after(at, interval)).filter(|next_eviction| *next_eviction > context.now)
    {
        return EvictionTime::At(next_eviction);
    }
    // Nodes take turns in name order, so that evictions never start on two nodes at the same time. A node that has not
    // even got its NoSchedule taint after one interval is passed over, because its updates may be rejected.
    let tainted_at = this_node.taints.iter().find(|t| is_readiness_taint(t)).and_then(|t| t.time_added.as_ref());
    let has_waited = tainted_at.is_some_and(|at| time_after(at.0, interval) <= context.now);
    let awaits_eviction = |(_, extract): &&(&Item, &NodeExtract)| {
        let is_passed_over = has_waited && !extract.taints.iter().any(is_readiness_taint);
        !extract.ready && extract.no_execute_since.is_none() && !is_passed_over
    };
    let first_in_line =
        zone_nodes.iter().filter(awaits_eviction).map(|(item, _)| item.object.metadata.name.as_str()).min();
    if first_in_line.is_none_or(|first| first >= name) {
        EvictionTime::Now
    } else {
        EvictionTime::At(time_after(context.now, interval))
    }
}
