//! Limits the work of allocating devices for one pod. The search is exponential in the worst case, any user who can
//! create a claim controls its input, and no other pod is scheduled while it runs.
//!
//! Work is counted in steps instead of time, so that decisions do not depend on the machine's load. A step is one simple
//! check of a device, or one unit of CEL cost.

use std::cell::Cell;
use std::time::Duration;

/// The steps that one node may take for each millisecond of `filterTimeout`.
const STEPS_PER_MILLISECOND: u128 = 200;
/// The steps that each node adds to the budget, so that ordinary claims never exhaust it in a large cluster.
const STEPS_ADDED_PER_NODE: i64 = 5_000;

const TIMED_OUT_MESSAGE: &str = "timed out trying to allocate devices";

/// The steps that are left in one scheduling attempt.
#[derive(Debug)]
pub(crate) struct Budget {
    node_limit: i64,
    /// The steps that are left for all nodes. It can be negative, because a selector is charged after it has run.
    balance: Cell<i64>,
    /// The steps that are left for the current node.
    node_balance: Cell<i64>,
}

impl Budget {
    /// Creates a budget that lets two nodes reach their limit. A timeout of zero means no limit.
    pub(crate) fn new(filter_timeout: Duration) -> Self {
        let steps = i64::try_from(filter_timeout.as_millis() * STEPS_PER_MILLISECOND).ok();
        let node_limit = steps.filter(|_| !filter_timeout.is_zero()).unwrap_or(i64::MAX);
        Self { node_limit, balance: Cell::new(node_limit.saturating_mul(2)), node_balance: Cell::new(node_limit) }
    }

    /// Starts counting the steps for another node.
    pub(super) fn start_node(&self) {
        self.balance.set(self.balance.get().saturating_add(STEPS_ADDED_PER_NODE));
        self.node_balance.set(self.node_limit.min(self.balance.get()));
    }

    /// Counts steps.
    ///
    /// # Errors
    /// If the current node has used up its steps.
    pub(super) fn spend(&self, steps: impl TryInto<i64>) -> Result<(), String> {
        let steps = steps.try_into().unwrap_or(i64::MAX);
        self.balance.set(self.balance.get().saturating_sub(steps));
        self.node_balance.set(self.node_balance.get().saturating_sub(steps));
        if self.node_balance.get() < 0 { Err(TIMED_OUT_MESSAGE.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_steps_on_one_node_are_charged_to_the_following_nodes() {
        let budget = Budget::new(Duration::from_secs(10));
        let mut evaluations = 0;
        for _ in 0..1000 {
            budget.start_node();
            while budget.spend(1).is_ok() {
                evaluations += 1;
                _ = budget.spend(1_000_000);
            }
        }
        assert_eq!(evaluations, 9, "4 million initial steps, and 5 million from the nodes");
    }
}
