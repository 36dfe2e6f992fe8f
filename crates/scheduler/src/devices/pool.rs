//! Groups ResourceSlices into pools, and checks that the slices of a pool are consistent with each other.

use super::slice::{Counter, Device, DeviceNodes, Slice};
use smol_str::SmolStr;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The reason why the devices of a pool cannot be allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolProblem {
    /// Some slices of the newest generation are missing.
    Incomplete,
    /// A name occurs twice, or a device consumes a counter that does not exist.
    Invalid,
}

/// The slices of a pool's newest generation.
pub(super) struct Pool<'a> {
    pub(super) name: &'a str,
    slices: Vec<&'a Slice>,
}

/// Returns the pools in the order in which their devices are tried: by driver and name, except that pools with binding
/// conditions come last, because pods have to wait for their devices.
pub(super) fn gather<'a>(slices: impl Iterator<Item = &'a Slice>) -> Vec<Pool<'a>> {
    let mut by_name: BTreeMap<(&SmolStr, &SmolStr), Vec<&Slice>> = BTreeMap::new();
    slices.for_each(|slice| by_name.entry((&slice.driver, &slice.pool)).or_default().push(slice));
    let mut pools = Vec::new();
    for ((_, name), mut slices) in by_name {
        let newest_generation = slices.iter().map(|slice| slice.generation).max();
        slices.retain(|slice| Some(slice.generation) == newest_generation);
        pools.push(Pool { name, slices });
    }
    pools.sort_by_cached_key(|pool| pool.devices().any(|device| device.has_binding_conditions()));
    pools
}

impl Pool<'_> {
    pub(super) fn devices(&self) -> impl Iterator<Item = &Arc<Device>> {
        self.slices.iter().flat_map(|slice| &slice.devices)
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.slices.iter().flat_map(|slice| &slice.counters)
    }

    /// Returns the nodes that can access a slice or a device of the pool.
    pub(super) fn nodes(&self) -> Vec<&DeviceNodes> {
        let slice_nodes = self.slices.iter().filter_map(|slice| slice.nodes.as_ref());
        let mut nodes: Vec<_> = slice_nodes.chain(self.devices().map(|device| &device.nodes)).collect();
        nodes.dedup();
        nodes
    }

    pub(super) fn problem(&self) -> Option<PoolProblem> {
        if self.slices.iter().any(|slice| slice.slice_count != self.slices.len()) {
            return Some(PoolProblem::Incomplete);
        }
        let (mut device_names, mut set_names) = (HashSet::new(), HashSet::new());
        let mut sets = self.slices.iter().flat_map(|slice| slice.counters.chunk_by(|a, b| a.set == b.set));
        let counters: HashSet<_> = self.counters().map(Counter::key).collect();
        let is_valid = self.devices().all(|device| device_names.insert(&device.id.device))
            && sets.all(|set| set_names.insert(&set[0].set))
            && self.devices().flat_map(|device| &device.counters).all(|counter| counters.contains(&counter.key()));
        (!is_valid).then_some(PoolProblem::Invalid)
    }
}
