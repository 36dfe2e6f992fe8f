//! Tracks nodes that pods refer to but that do not exist.
//!
//! This state is not part of a key's memory, because all pods of a missing node share one timer.

use jiff::Timestamp;
use kybern_reconcile::plan::time_after;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::time::Duration;

/// Age at which an entry is removed. By then the node's pods have been deleted.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// The monotonic time at which each node was first seen missing. This is the only state that the pod garbage collector
/// keeps between plans. It is held in memory, so a new leader starts afresh, like Kubernetes' controller after a
/// restart.
#[derive(Default)]
pub(super) struct MissingNodes(Mutex<HashMap<SmolStr, Timestamp>>);

impl MissingNodes {
    /// Returns the time at which the node was first seen missing. The first call records `now`.
    pub(super) fn missing_since(&self, node: &SmolStr, now: Timestamp) -> Timestamp {
        let mut entries = self.0.lock();
        entries.retain(|_, since| time_after(*since, MAX_AGE) > now);
        *entries.entry(node.clone()).or_insert(now)
    }
    /// Forgets that a node was missing, now that it exists.
    pub(super) fn node_found(&self, node: &str) {
        self.0.lock().remove(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_found_counts_as_newly_missing_the_next_time() {
        let (missing_nodes, node) = (MissingNodes::default(), SmolStr::new("n"));
        let at = |second| Timestamp::from_second(second).expect("a time");
        assert_eq!(
            (missing_nodes.missing_since(&node, at(0)), missing_nodes.missing_since(&node, at(30))),
            (at(0), at(0))
        );
        missing_nodes.node_found("n");
        assert_eq!(missing_nodes.missing_since(&node, at(35)), at(35));
        assert_eq!(missing_nodes.missing_since(&SmolStr::new("other"), at(4000)), at(4000));
        assert_eq!(missing_nodes.0.lock().len(), 1, "old entries are removed");
    }
}
