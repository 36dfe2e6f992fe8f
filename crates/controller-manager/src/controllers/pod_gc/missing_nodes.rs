//! Tracks nodes that pods refer to, but that do not exist.

use jiff::Timestamp;
use kybern_reconcile::plan::later;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::time::Duration;

/// Time after which entries are removed. The pods of the node are deleted by then.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// The steady time since when each node has been missing. Only this state outlives a plan, in memory: a new leader
/// starts again, like Kubernetes' controller after a restart.
#[derive(Default)]
pub(super) struct MissingNodes(Mutex<HashMap<SmolStr, Timestamp>>);

impl MissingNodes {
    /// Returns the time at which a missing node was first seen missing.
    pub(super) fn missing_since(&self, node: &SmolStr, now: Timestamp) -> Timestamp {
        let mut entries = self.0.lock();
        entries.retain(|_, since| later(*since, MAX_AGE) > now);
        *entries.entry(node.clone()).or_insert(now)
    }
    /// Removes the entry of an existing node.
    pub(super) fn node_found(&self, node: &str) {
        self.0.lock().remove(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_restarts_if_a_node_was_found_again() {
        let (missing, node) = (MissingNodes::default(), SmolStr::new("n"));
        let at = |second| Timestamp::from_second(second).expect("a time");
        assert_eq!((missing.missing_since(&node, at(0)), missing.missing_since(&node, at(30))), (at(0), at(0)));
        missing.node_found("n");
        assert_eq!(missing.missing_since(&node, at(35)), at(35));
        assert_eq!(missing.missing_since(&SmolStr::new("other"), at(4000)), at(4000));
        assert_eq!(missing.0.lock().len(), 1, "old entries are removed");
    }
}
