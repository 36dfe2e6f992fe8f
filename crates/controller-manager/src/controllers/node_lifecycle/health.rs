//! Determines a node's health from its Lease and its conditions.

use super::{LEASE_NAMESPACE, NODE_MONITOR_GRACE_PERIOD};
use crate::extracts::LeaseExtract;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use kybern_client::store::Item;
use kybern_reconcile::plan::time_after;
use kybern_reconcile::view::PlanContext;

/// Status of the Ready condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadyStatus {
    True,
    False,
    /// The node does not respond, or has never reported a status.
    Unknown,
}

/// Conditions that a node reports. They all become Unknown when the node stops responding.
const NODE_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Returns the monotonic time until which the node counts as alive. Without a Lease, the grace period starts at the
/// node's creation.
pub(super) fn heartbeat_deadline(context: &PlanContext<'_>, node: &Node) -> Option<Timestamp> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let last_heartbeat = match context.view.get::<Lease>(LEASE_NAMESPACE, name).and_then(Item::extract::<LeaseExtract>)
    {
        Some(lease) => lease.last_observed_change,
        None => node.metadata.creation_timestamp.as_ref()?.0,
    };
    Some(time_after(last_heartbeat, NODE_MONITOR_GRACE_PERIOD))
}

/// Returns the status of the Ready condition.
pub(super) fn ready_status(node: &Node) -> ReadyStatus {
    match condition(node, "Ready").map(|c| c.status.as_str()) {
        Some("True") => ReadyStatus::True,
        Some("False") => ReadyStatus::False,
        _ => ReadyStatus::Unknown,
    }
}

pub(super) fn condition<'a>(node: &'a Node, condition_type: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == condition_type)
}

/// Sets the conditions of an unresponsive node to Unknown.
pub(super) fn mark_unknown(context: &PlanContext<'_>, node: &mut Node) {
    let conditions = node.status.get_or_insert_with(NodeStatus::default).conditions.get_or_insert_default();
    for condition_type in NODE_CONDITIONS {
        match conditions.iter_mut().find(|c| c.type_ == condition_type) {
            Some(condition) if condition.status == "Unknown" => {}
            Some(condition) => {
                condition.status = "Unknown".into();
                condition.reason = Some("NodeStatusUnknown".into());
                condition.message = Some("Kubelet stopped posting node status.".into());
                condition.last_transition_time = Some(context.time());
            }
            None => conditions.push(NodeCondition {
                type_: condition_type.into(),
                status: "Unknown".into(),
                reason: Some("NodeStatusNeverUpdated".into()),
                message: Some("Kubelet never posted node status.".into()),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: Some(context.time()),
            }),
        }
    }
}
