//! Per-node state that the controller keeps in memory. A newly elected leader starts without it, just as Kubernetes'
//! controller does after a restart.

use jiff::Timestamp;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::{BTreeMap, HashMap};

/// The state of one node. The maps are keyed by VolumeAttachment name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct NodeHistory {
    /// For each attached volume that no pod needs, the monotonic time at which it was first seen to be unneeded.
    pub(super) unneeded_since: BTreeMap<SmolStr, Timestamp>,
    /// For each needed volume that has a problem, the ID of the problem that was last reported.
    pub(super) reported_problems: BTreeMap<SmolStr, String>,
    /// Number of consecutive failed attempts to reconcile the node.
    pub(super) failures: usize,
}

/// The histories of all nodes whose volumes are being attached or detached.
#[derive(Default)]
pub(super) struct Histories(Mutex<HashMap<SmolStr, NodeHistory>>);

impl Histories {
    /// Returns the history of a node.
    pub(super) fn get(&self, node: &str) -> NodeHistory {
        self.0.lock().get(node).cloned().unwrap_or_default()
    }
    /// Replaces the history of a node.
    pub(super) fn set(&self, node: &SmolStr, history: NodeHistory) {
        let mut histories = self.0.lock();
        if history == NodeHistory::default() {
            histories.remove(node);
        } else {
            histories.insert(node.clone(), history);
        }
    }
}
