//! Computes a node's resource usage as if the pod were placed on it, for the scores that compare utilization.

use crate::pod::PodInfo;
use crate::pod::requests::{CPU, MEMORY};
use crate::snapshot::{ResourceColumn, Snapshot};
use smol_str::SmolStr;

/// A resource and its weight in the score.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResourceWeight {
    pub(crate) resource: SmolStr,
    pub(crate) weight: i64,
}

impl ResourceWeight {
    /// Returns CPU and memory with equal weights.
    pub(crate) fn defaults() -> Vec<Self> {
        [CPU, MEMORY].into_iter().map(|r| Self { resource: r.into(), weight: 1 }).collect()
    }
}

/// A pod's request for one resource, and the weight of that resource in the score.
pub(super) struct WeightedRequest<'a> {
    column: &'a ResourceColumn,
    /// Picks this resource from a (CPU, memory) pair of "non-zero" requests, that is, requests in which missing values
    /// are replaced by defaults. If `None`, the actual requests are used.
    select_non_zero: Option<fn((i64, i64)) -> i64>,
    pub(super) requested: i64,
    pub(super) weight: i64,
}

impl WeightedRequest<'_> {
    /// Returns the amount that would be in use with the pod on the node in `slot`, and the node's allocatable amount.
    /// Returns None if the node lacks the resource.
    pub(super) fn usage_on(&self, snapshot: &Snapshot, slot: usize) -> Option<(i64, i64)> {
        let allocatable = self.column.allocatable[slot];
        if allocatable == 0 {
            return None;
        }
        let used = self
            .select_non_zero
            .map_or_else(|| self.column.used(slot), |select| select(snapshot.non_zero_requested(slot)));
        Some((used.saturating_add(self.requested), allocatable))
    }
}

/// Returns the pod's requests for the scored resources. If `use_defaults` is true, containers without CPU or memory
/// requests are treated as requesting small default amounts.
pub(super) fn weighted_requests<'a>(
    pod: &PodInfo,
    snapshot: &'a Snapshot,
    resources: &[ResourceWeight],
    use_defaults: bool,
) -> Vec<WeightedRequest<'a>> {
    let weighted_request = |resource_weight: &ResourceWeight| {
        let select_non_zero: Option<fn((i64, i64)) -> i64> = match resource_weight.resource.as_str() {
            CPU if use_defaults => Some(|(cpu, _)| cpu),
            MEMORY if use_defaults => Some(|(_, memory)| memory),
            _ => None,
        };
        let requested = select_non_zero.map_or_else(
            || pod.request(&resource_weight.resource),
            |select_non_zero| select_non_zero(pod.template.non_zero_requests),
        );
        // Extended resources count only for pods that request them.
        if requested == 0 && is_scalar_resource(&resource_weight.resource) {
            return None;
        }
        Some(WeightedRequest {
            column: snapshot.column(&resource_weight.resource)?,
            select_non_zero,
            requested,
            weight: resource_weight.weight,
        })
    };
    resources.iter().filter_map(weighted_request).collect()
}

/// Returns true for resources that only some nodes have: extended resources, huge pages and attachable volumes.
pub(super) fn is_scalar_resource(resource: &str) -> bool {
    resource.contains('/') || resource.starts_with("hugepages-") || resource.starts_with("attachable-volumes-")
}
