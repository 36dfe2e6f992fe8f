//! Chooses a container's CPUs so that it shares as little hardware as possible with other containers: whole NUMA nodes
//! and sockets first, then whole cores, then single threads. At each level, it prefers the node, socket or core with
//! the fewest free CPUs, so that the others stay entirely free. This module does no I/O.

use super::cpu_set::CpuSet;
use super::machine::{CpuLocation, Machine};
use std::collections::{BTreeMap, BTreeSet};

/// A level of the CPU topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TopologyLevel {
    NumaNode,
    Socket,
    Core,
}

impl TopologyLevel {
    fn id(self, location: &CpuLocation) -> u32 {
        match self {
            Self::NumaNode => location.node,
            Self::Socket => location.socket,
            Self::Core => location.core,
        }
    }
}

/// An allocation in progress.
struct CpuAccumulator<'a> {
    machine: &'a Machine,
    free: CpuSet,
    chosen: CpuSet,
    /// The number of CPUs that still have to be chosen.
    still_needed: usize,
}

/// Chooses `count` of the available CPUs. Returns `None` if there are not enough.
pub fn choose_cpus(machine: &Machine, available: &CpuSet, count: usize) -> Option<CpuSet> {
    let free: CpuSet = available.iter().filter(|cpu| machine.cpus.contains_key(cpu)).collect();
    if free.len() < count {
        return None;
    }
    let mut accumulator = CpuAccumulator { machine, free, chosen: CpuSet::default(), still_needed: count };
    let sockets: BTreeSet<u32> = machine.cpus.values().map(|location| location.socket).collect();
    // The larger level comes first: a NUMA node can span several sockets, or a socket several NUMA nodes.
    let [outer, inner] = if sockets.len() >= machine.nodes.len() {
        [TopologyLevel::NumaNode, TopologyLevel::Socket]
    } else {
        [TopologyLevel::Socket, TopologyLevel::NumaNode]
    };
    accumulator.take_whole_units(&[outer]);
    accumulator.take_whole_units(&[outer, inner]);
    accumulator.take_whole_units(&[outer, inner, TopologyLevel::Core]);
    for core in accumulator.groups(&[outer, inner, TopologyLevel::Core]) {
        accumulator.take(&core[..core.len().min(accumulator.still_needed)]);
    }
    Some(accumulator.chosen)
}

impl CpuAccumulator<'_> {
    /// Returns the free CPUs grouped by `levels`, where each level subdivides the previous one. At each level, the
    /// groups with the fewest free CPUs come first.
    fn groups(&self, levels: &[TopologyLevel]) -> Vec<Vec<u32>> {
        group_by_levels(self.machine, self.free.iter().collect(), levels)
    }

    /// Takes each unit that is completely free and has no more CPUs than are still needed. The last element of `levels`
    /// says whether a unit is a NUMA node, a socket or a core.
    fn take_whole_units(&mut self, levels: &[TopologyLevel]) {
        let Some(level) = levels.last() else { return };
        let mut sizes: BTreeMap<u32, usize> = BTreeMap::new();
        self.machine.cpus.values().for_each(|location| *sizes.entry(level.id(location)).or_default() += 1);
        for group in self.groups(levels) {
            let id = group.first().and_then(|cpu| self.machine.cpus.get(cpu)).map(|location| level.id(location));
            let is_whole = id.is_some_and(|id| sizes.get(&id) == Some(&group.len()));
            if is_whole && group.len() <= self.still_needed {
                self.take(&group);
            }
        }
    }

    fn take(&mut self, cpus: &[u32]) {
        let taken: CpuSet = cpus.iter().copied().collect();
        self.free = self.free.difference(&taken);
        self.chosen = self.chosen.union(&taken);
        self.still_needed -= cpus.len();
    }
}

fn group_by_levels(machine: &Machine, cpus: Vec<u32>, levels: &[TopologyLevel]) -> Vec<Vec<u32>> {
    let Some((level, rest)) = levels.split_first() else { return vec![cpus] };
    let mut groups: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (cpu, location) in cpus.into_iter().filter_map(|cpu| Some((cpu, machine.cpus.get(&cpu)?))) {
        groups.entry(level.id(location)).or_default().push(cpu);
    }
    let mut groups: Vec<Vec<u32>> = groups.into_values().collect();
    groups.sort_by_key(Vec::len);
    groups.into_iter().flat_map(|group| group_by_levels(machine, group, rest)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::machine::tests::machine;
    use super::*;

    #[test]
    fn cpus_are_packed_as_in_kubernetes() {
        // Two sockets with four cores each. CPUs 0 and 8 are threads of the same core.
        let two_sockets = machine(2, 1, 4, 2);
        // One socket with two NUMA nodes of four cores each.
        let two_nodes = machine(1, 2, 4, 2);
        for (machine, available, count, expected) in [
            (&two_sockets, "0-15", 1, Some("0")),
            (&two_sockets, "0-15", 2, Some("0,8")),
            (&two_sockets, "0-15", 3, Some("0-1,8")),
            (&two_sockets, "0-15", 8, Some("0-3,8-11")),
            (&two_sockets, "0-15", 10, Some("0-4,8-12")),
            (&two_sockets, "1-15", 8, Some("4-7,12-15")),
            (&two_sockets, "1-15", 1, Some("8")),
            (&two_sockets, "1-15", 2, Some("1,9")),
            (&two_sockets, "0,2,9", 2, Some("0,9")),
            (&two_sockets, "0-15", 16, Some("0-15")),
            (&two_sockets, "0-15", 17, None),
            (&two_sockets, "0-3", 0, Some("")),
            (&two_nodes, "0-15", 8, Some("0-3,8-11")),
            (&two_nodes, "2-15", 4, Some("2-3,10-11")),
        ] {
            let chosen = choose_cpus(machine, &available.parse().unwrap(), count).map(|cpus| cpus.to_string());
            assert_eq!(chosen.as_deref(), expected, "{count} of {available}");
        }
    }
}
