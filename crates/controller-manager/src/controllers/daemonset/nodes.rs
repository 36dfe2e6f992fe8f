//! Determines which nodes should run a DaemonSet's pod.

use super::pod;
use crate::extracts::NodeExtract;
use crate::owned_pods::OwnedPod;
use k8s_openapi::api::core::v1::{Node, PodTemplateSpec};
use kybern_api::object::Object;
use kybern_api::placement::{NO_EXECUTE, NO_SCHEDULE, find_untolerated_taint, matches_node_affinity};
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::view::View;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// A node, which may no longer exist, and the DaemonSet's pods for it.
pub(super) struct NodePods<'a> {
    pub(super) node: SmolStr,
    /// True if the node exists.
    pub(super) exists: bool,
    /// True if the node should have a pod.
    pub(super) should_run: bool,
    /// True if the node may keep its existing pod, even if it would not get a new one (for example, after a NoSchedule
    /// taint).
    pub(super) should_continue: bool,
    /// Sorted with bound pods first, then oldest first. Excludes pods without a target node, and terminated pods that
    /// are already being deleted, which need no action.
    pub(super) pods: Vec<OwnedPod<'a>>,
}

/// Returns all nodes, and the DaemonSet's pods for each of them.
pub(super) fn node_pods<'a>(
    view: &'a View,
    template: &PodTemplateSpec,
    pods: &[OwnedPod<'a>],
) -> Result<Vec<NodePods<'a>>, Error> {
    let mut by_node: BTreeMap<SmolStr, Vec<OwnedPod<'a>>> = BTreeMap::new();
    for daemon_pod in pods.iter().filter(|p| !(p.extract.phase.is_terminal() && p.is_deleting())) {
        let node = pod::target_node(daemon_pod)?;
        if !node.is_empty() {
            by_node.entry(node).or_default().push(*daemon_pod);
        }
    }
    for pods in by_node.values_mut() {
        pods.sort_by_key(|p| {
            (p.extract.node.is_empty(), p.object.metadata.creation_timestamp, p.object.metadata.name.as_str())
        });
    }
    let scheduling = pod::SchedulingSpec::from_template(template);
    let mut nodes: Vec<NodePods<'a>> = view
        .of::<Node>()
        .iter()
        .map(|item| {
            let (should_run, should_continue) = node_should_run_pod(&scheduling, item);
            let node = item.object.metadata.name.clone();
            let pods = by_node.remove(&node).unwrap_or_default();
            NodePods { node, exists: true, should_run, should_continue, pods }
        })
        .collect();
    let missing_nodes = by_node.into_iter();
    nodes.extend(missing_nodes.map(|(node, pods)| NodePods {
        node,
        exists: false,
        should_run: false,
        should_continue: false,
        pods,
    }));
    Ok(nodes)
}

/// Returns whether a node should have a pod, and whether it may keep an existing one.
fn node_should_run_pod(scheduling: &pod::SchedulingSpec, node: &Item) -> (bool, bool) {
    let (object, spec): (&Object, _) = (&node.object, &scheduling.spec);
    let node_name = spec.node_name.as_deref().filter(|n| !n.is_empty());
    if node_name.is_some_and(|n| n != object.metadata.name)
        || !matches_node_affinity(spec, &object.metadata.name, |k| object.metadata.label(k))
    {
        return (false, false);
    }
    let taints = node.extract::<NodeExtract>().map(|extract| extract.taints.as_slice()).unwrap_or_default();
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let should_run = find_untolerated_taint(taints, tolerations, &[NO_SCHEDULE, NO_EXECUTE]).is_none();
    (should_run, should_run || find_untolerated_taint(taints, tolerations, &[NO_EXECUTE]).is_none())
}
