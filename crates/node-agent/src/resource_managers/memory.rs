//! The memory manager's static policy: Guaranteed pods get their memory from as few NUMA nodes as possible. An
//! allocation may span a group of NUMA nodes, but then all allocations on those nodes must span the same group. This
//! module does no I/O.

use super::AllocationError;
use super::assignments::{Assignment, Assignments, MemoryBlock};
use super::machine::{Machine, NumaNode};
use super::topology::{NumaNodeMask, TopologyHint, UNSATISFIABLE_HINTS};
use crate::pods::hugepages;
use std::collections::BTreeMap;

/// Amounts in bytes by resource.
type Amounts = BTreeMap<String, u64>;

/// The static policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StaticMemoryPolicy {
    /// The memory that is reserved for the system on each NUMA node.
    pub reserved: BTreeMap<u32, Amounts>,
}

/// The memory usage of a NUMA node.
#[derive(Debug, Default)]
struct NumaNodeUsage {
    allocatable: Amounts,
    free: Amounts,
    /// The group of NUMA nodes that this node's allocations span, or `None` if it has no allocations.
    group: Option<NumaNodeMask>,
}

impl NumaNodeUsage {
    fn allocatable(&self) -> &Amounts {
        &self.allocatable
    }
    fn free(&self) -> &Amounts {
        &self.free
    }
}

impl StaticMemoryPolicy {
    /// Returns the memory that pods can use on each NUMA node.
    pub fn allocatable(&self, machine: &Machine) -> BTreeMap<u32, Amounts> {
        let resource = |size: &u64| hugepages::resource_name(i64::try_from(*size).unwrap_or(i64::MAX));
        let node_amounts = |(id, node): (&u32, &NumaNode)| {
            let pages = node.huge_pages.iter().map(|(size, bytes)| (resource(size), *bytes));
            let huge_page_bytes: u64 = node.huge_pages.values().sum();
            let mut amounts: Amounts =
                pages.chain([("memory".to_owned(), node.memory.saturating_sub(huge_page_bytes))]).collect();
            for (resource, reserved) in self.reserved.get(id).into_iter().flatten() {
                if let Some(amount) = amounts.get_mut(resource) {
                    *amount = amount.saturating_sub(*reserved);
                }
            }
            (*id, amounts)
        };
        machine.nodes.iter().map(node_amounts).collect()
    }

    /// Returns the memory usage of all NUMA nodes.
    fn usage(&self, machine: &Machine, assignments: &Assignments) -> BTreeMap<u32, NumaNodeUsage> {
        let unused_node = |allocatable: Amounts| NumaNodeUsage { free: allocatable.clone(), allocatable, group: None };
        let allocatable = self.allocatable(machine).into_iter();
        let mut nodes: BTreeMap<u32, NumaNodeUsage> =
            allocatable.map(|(id, amounts)| (id, unused_node(amounts))).collect();
        for pod in assignments.0.values() {
            for ((mask, resource), memory) in memory_of_pod(pod) {
                let mut remaining = memory.peak;
                for node in nodes.iter_mut().filter(|(id, _)| mask.contains(**id)).map(|(_, node)| node) {
                    node.group = Some(mask);
                    let free = node.free.entry(resource.clone()).or_default();
                    let taken = remaining.min(*free);
                    *free -= taken;
                    remaining -= taken;
                }
            }
        }
        nodes
    }

    /// Returns the sets of NUMA nodes that can provide the `requested` memory for a container.
    pub fn hints(
        &self,
        machine: &Machine,
        assignments: &Assignments,
        uid: &str,
        requested: &Amounts,
    ) -> Vec<TopologyHint> {
        let nodes = self.usage(machine, assignments);
        let pod_memory = memory_of_pod(assignments.of_pod(uid));
        let total = |mask: NumaNodeMask, amounts: fn(&NumaNodeUsage) -> &Amounts, resource: &String| -> u64 {
            let chosen = nodes.iter().filter(|(id, _)| mask.contains(**id));
            chosen.filter_map(|(_, node)| amounts(node).get(resource)).sum()
        };
        let has_enough_allocatable = |mask: &NumaNodeMask| {
            requested.iter().all(|(r, size)| total(*mask, NumaNodeUsage::allocatable, r) >= *size)
        };
        let has_enough_free = |mask: &NumaNodeMask| {
            let reusable =
                |resource: &String| pod_memory.get(&(*mask, resource.clone())).map_or(0, PodMemory::reusable);
            requested.iter().all(|(r, size)| total(*mask, NumaNodeUsage::free, r).saturating_add(reusable(r)) >= *size)
        };
        // A node that already has allocations can only be used with the same group of nodes as those allocations.
        let matches_existing_groups = |mask: &NumaNodeMask| {
            let chosen = nodes.iter().filter(|(id, _)| mask.contains(**id));
            chosen.filter_map(|(_, node)| node.group).all(|group| group == *mask)
        };
        let all_nodes: NumaNodeMask = machine.nodes.keys().copied().collect();
        let candidates: Vec<NumaNodeMask> = all_nodes.subsets().into_iter().filter(has_enough_allocatable).collect();
        let min_nodes = candidates.iter().map(|mask| mask.count()).min();
        let usable_masks = candidates.into_iter().filter(matches_existing_groups).filter(has_enough_free);
        let hint = |mask: NumaNodeMask| TopologyHint { nodes: Some(mask), preferred: Some(mask.count()) == min_nodes };
        let hints: Vec<TopologyHint> = usable_masks.map(hint).collect();
        if hints.is_empty() { UNSATISFIABLE_HINTS.to_vec() } else { hints }
    }

    /// Assigns memory to a container, from the NUMA nodes in `nodes` or from a group that contains them.
    ///
    /// # Errors
    /// When no group of nodes has enough free memory.
    pub fn allocate(
        &self,
        machine: &Machine,
        assignments: &Assignments,
        uid: &str,
        requested: &Amounts,
        nodes: Option<NumaNodeMask>,
    ) -> Result<Vec<MemoryBlock>, AllocationError> {
        let hints = self.hints(machine, assignments, uid, requested);
        let includes_nodes = |hint: &&TopologyHint| {
            hint.nodes.is_some_and(|group| nodes.is_none_or(|nodes| group.intersection(nodes) == nodes))
        };
        let best = hints.iter().filter(includes_nodes).min_by_key(|h| (!h.preferred, h.nodes.map(|n| (n.count(), n))));
        let Some(mask) = best.and_then(|hint| hint.nodes) else {
            let reason = match nodes {
                None => "failed to get the default NUMA affinity, no NUMA nodes with enough memory is available",
                Some(_) => "failed to find NUMA nodes to extend the current topology hint",
            };
            return Err(AllocationError::Unexpected(format!("[memorymanager] {reason}")));
        };
        let block = |(resource, size): (&String, &u64)| MemoryBlock {
            nodes: mask.iter().collect(),
            resource: resource.clone(),
            size: *size,
        };
        Ok(requested.iter().map(block).collect())
    }
}

/// A pod's memory on one group of NUMA nodes.
#[derive(Debug, Clone, Copy, Default)]
struct PodMemory {
    /// The memory of the containers that run until the pod ends.
    long_running: u64,
    /// The largest amount that the pod needs at any time.
    peak: u64,
}

impl PodMemory {
    /// Returns the memory that the pod's init containers have finished with, which the next container can reuse.
    fn reusable(&self) -> u64 {
        self.peak - self.long_running
    }
}

fn memory_of_pod(containers: &[Assignment]) -> BTreeMap<(NumaNodeMask, String), PodMemory> {
    let mut by_group: BTreeMap<(NumaNodeMask, String), PodMemory> = BTreeMap::new();
    for container in containers {
        for block in &container.memory {
            let memory = by_group.entry((block.mask(), block.resource.clone())).or_default();
            let total = memory.long_running.saturating_add(block.size);
            memory.peak = memory.peak.max(total);
            if !container.is_init {
                memory.long_running = total;
            }
        }
    }
    by_group
}

#[cfg(test)]
mod tests {
    use super::super::machine::tests::machine;
    use super::*;

    const GIB: u64 = 1 << 30;

    fn request(size: u64) -> Amounts {
        [("memory".to_owned(), size)].into()
    }
    /// Adds a container to the pod, and returns the NUMA nodes from which it gets its memory. The result is empty if
    /// the allocation fails.
    fn allocate(assignments: &mut Assignments, uid: &str, size: u64, is_init: bool, nodes: Option<&[u32]>) -> Vec<u32> {
        let policy = StaticMemoryPolicy { reserved: [(0, request(GIB))].into() };
        let nodes = nodes.map(|nodes| nodes.iter().copied().collect());
        // Two nodes with 8 GiB each. One GiB is reserved on node 0.
        let Ok(memory) = policy.allocate(&machine(2, 1, 1, 1), assignments, uid, &request(size), nodes) else {
            return vec![];
        };
        let nodes = memory[0].nodes.clone();
        assignments.0.entry(uid.into()).or_default().push(Assignment { is_init, memory, ..Assignment::default() });
        nodes
    }

    #[test]
    fn memory_comes_from_as_few_nodes_as_possible() {
        let mut assignments = Assignments::default();
        assert_eq!(allocate(&mut assignments, "a", 4 * GIB, false, None), [0]);
        assert_eq!(allocate(&mut assignments, "b", 4 * GIB, false, None), [1], "node 0 has 3 GiB left");
        assert_eq!(allocate(&mut assignments, "c", 4 * GIB, false, Some(&[0])), [] as [u32; 0]);
        assert_eq!(allocate(&mut assignments, "c", 4 * GIB, false, None), [1]);
        assert_eq!(
            allocate(&mut assignments, "d", 9 * GIB, false, None),
            [] as [u32; 0],
            "both nodes have single-node allocations"
        );
        assignments.0.clear();
        assert_eq!(allocate(&mut assignments, "d", 9 * GIB, false, None), [0, 1]);
        assert_eq!(allocate(&mut assignments, "e", GIB, false, None), [0, 1], "the two nodes already form a group");
        assert_eq!(allocate(&mut assignments, "f", 6 * GIB, false, None), [] as [u32; 0], "5 GiB are left");
    }

    #[test]
    fn containers_reuse_the_memory_of_init_containers() {
        let mut assignments = Assignments::default();
        assert_eq!(allocate(&mut assignments, "a", 7 * GIB, true, None), [0]);
        assert_eq!(allocate(&mut assignments, "a", 5 * GIB, false, Some(&[0])), [0]);
        assert_eq!(allocate(&mut assignments, "a", 2 * GIB, false, Some(&[0])), [0]);
        assert_eq!(allocate(&mut assignments, "a", GIB, false, Some(&[0])), [] as [u32; 0]);
    }
}
