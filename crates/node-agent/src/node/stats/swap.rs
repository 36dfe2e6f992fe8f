//! Swap usage in `/stats/summary` and `/metrics/resource`.

use super::{MemInfo, NodeUsage};
use crate::cgroup::Cgroups;
use crate::node::cgroup_stats::read_swap_usage;
use crate::node::exposition::container_identity;
use crate::node::sandboxes::{SandboxUsage, find_container_cgroup};
use jiff::Timestamp;
use kybern_api::meta::time;
use kybern_json::{Value, json};
use kybern_metrics::{Exposition, Metric};
use std::collections::BTreeMap;

const NODE_USAGE: Metric = ("node_swap_usage_bytes", "gauge", "[ALPHA] Swap usage of the node in bytes");
const POD_USAGE: Metric = ("pod_swap_usage_bytes", "gauge", "[ALPHA] Swap usage of the pod in bytes");
const CONTAINER_USAGE: Metric = ("container_swap_usage_bytes", "gauge", "[ALPHA] Swap usage of the container in bytes");
const CONTAINER_LIMIT: Metric = ("container_swap_limit_bytes", "gauge", "[ALPHA] Swap limit of the container in bytes");

/// The swap of the machine or of a cgroup, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct SwapStats {
    usage: i64,
    limit: Option<i64>,
}

impl SwapStats {
    pub(super) fn for_machine(memory: MemInfo) -> Self {
        Self { usage: memory.swap - memory.swap_free, limit: Some(memory.swap) }
    }

    /// Returns `None` if the kernel does not account the cgroup's swap.
    pub(super) fn read(cgroups: &Cgroups, cgroup: &str) -> Option<Self> {
        Some(Self { usage: read_swap_usage(cgroups, cgroup)?, limit: cgroups.swap_limit(cgroup) })
    }

    /// Returns the `swap` field for an entry of the summary.
    pub(super) fn to_json(self, now: Timestamp) -> Value {
        let mut stats = json!({ "time": time::rfc3339(now), "swapUsageBytes": self.usage });
        if let Some(limit) = self.limit {
            stats["swapAvailableBytes"] = (limit - self.usage).max(0).into();
        }
        stats
    }
}

/// Returns the swap metrics of `/metrics/resource`. `sandboxes` is needed only if the machine has swap.
pub(super) fn metrics(node: &NodeUsage, memory: MemInfo, sandboxes: &[SandboxUsage], cgroups: &Cgroups) -> String {
    let (mut out, now, machine) = (Exposition::normalized(), Some(node.time), SwapStats::for_machine(memory));
    out.add(NODE_USAGE, &[], machine.usage as f64, now);
    let mut pods: BTreeMap<[(&str, &str); 2], i64> = BTreeMap::new();
    for (container, _) in &node.containers {
        let stats = match memory.swap {
            0 => Some(machine),
            _ => find_container_cgroup(sandboxes, container).and_then(|cgroup| SwapStats::read(cgroups, &cgroup)),
        };
        let Some(SwapStats { usage, limit }) = stats else { continue };
        let [name, namespace, pod] = container_identity(container);
        let labels = [("container", name), ("namespace", namespace), ("pod", pod)];
        out.add(CONTAINER_USAGE, &labels, usage as f64, now);
        if let Some(limit) = limit {
            out.add(CONTAINER_LIMIT, &labels, limit as f64, now);
        }
        *pods.entry([("namespace", namespace), ("pod", pod)]).or_default() += usage;
    }
    for (labels, usage) in pods {
        out.add(POD_USAGE, &labels, usage as f64, now);
    }
    out.into_text()
}
