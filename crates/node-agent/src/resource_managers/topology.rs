//! Topology manager: decides from which NUMA nodes a container gets its resources. This module does no I/O.
//!
//! Each resource offers hints: sets of NUMA nodes that could provide it. The manager intersects every combination of
//! one hint per resource, and takes the best result.

use super::machine::Machine;
pub use super::settings::TopologyPolicy;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// A set of NUMA nodes with IDs up to 63.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NumaNodeMask(u64);

impl NumaNodeMask {
    /// Returns the number of nodes.
    pub fn count(self) -> u32 {
        self.0.count_ones()
    }
    /// Returns true if the set contains this node.
    pub fn contains(self, node: u32) -> bool {
        1_u64.checked_shl(node).is_some_and(|bit| self.0 & bit != 0)
    }
    /// Returns true if the sets have a common node.
    pub fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
    /// Returns the common nodes.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
    /// Returns the nodes that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
    /// Returns the nodes in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        (0..u64::BITS).filter(move |node| self.contains(*node))
    }
    /// Returns all non-empty subsets, the smallest first.
    pub fn subsets(self) -> Vec<Self> {
        let mut subsets = vec![Self::default()];
        for node in self.iter() {
            let with_node: Vec<Self> = subsets.iter().map(|s| s.union([node].into_iter().collect())).collect();
            subsets.extend(with_node);
        }
        subsets.remove(0);
        subsets.sort_by_key(|s| (s.count(), *s));
        subsets
    }
}

impl FromIterator<u32> for NumaNodeMask {
    fn from_iter<T: IntoIterator<Item = u32>>(nodes: T) -> Self {
        // Shifting by more than 63 bits would panic.
        Self(nodes.into_iter().filter_map(|node| 1_u64.checked_shl(node)).fold(0, |mask, bit| mask | bit))
    }
}

/// A set of NUMA nodes that can provide a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopologyHint {
    /// The NUMA nodes, or `None` if the resource is not tied to particular ones.
    pub nodes: Option<NumaNodeMask>,
    /// True if no smaller set could provide the resource, even on an idle machine.
    pub preferred: bool,
}

/// The hints for a resource that no set of nodes can provide.
pub const UNSATISFIABLE_HINTS: [TopologyHint; 1] = [TopologyHint { nodes: None, preferred: false }];

/// The result of merging one hint from each of a container's resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MergedHint {
    nodes: NumaNodeMask,
    preferred: bool,
    /// True once a hint that names specific nodes has been merged.
    has_specific_nodes: bool,
}

impl MergedHint {
    /// Merges another hint. The result is preferred only if all hints are preferred and have the same nodes.
    fn merge(self, hint: TopologyHint) -> Self {
        let preferred = self.preferred && hint.preferred;
        let Some(nodes) = hint.nodes else { return Self { preferred, ..self } };
        let is_same = !self.has_specific_nodes || self.nodes == nodes;
        Self { nodes: self.nodes.intersection(nodes), preferred: preferred && is_same, has_specific_nodes: true }
    }
}

/// Merges the hints for a container's resources. Returns `Some(Some(nodes))` with the NUMA nodes to allocate from,
/// `Some(None)` if any NUMA node will do, or `None` if the policy rejects the container.
pub fn merge_hints(
    machine: &Machine,
    policy: TopologyPolicy,
    prefer_closest: bool,
    hints_by_resource: &[Vec<TopologyHint>],
) -> Option<Option<NumaNodeMask>> {
    let all_nodes: NumaNodeMask = machine.nodes.keys().copied().collect();
    let is_usable = |hint: &&TopologyHint| {
        let is_single = hint.preferred && hint.nodes.is_none_or(|nodes| nodes.count() == 1);
        policy != TopologyPolicy::SingleNumaNode || is_single
    };
    let mut merged = vec![MergedHint { nodes: all_nodes, preferred: true, has_specific_nodes: false }];
    for hints in hints_by_resource {
        let hints: Vec<TopologyHint> = hints.iter().filter(is_usable).copied().collect();
        // Most combinations give the same result, so removing duplicates keeps their number small.
        let mut seen = BTreeSet::new();
        let combined = merged.iter().flat_map(|m| hints.iter().map(move |hint| m.merge(*hint)));
        merged = combined.filter(|m| seen.insert((m.nodes, m.preferred, m.has_specific_nodes))).collect();
    }
    let min_nodes = required_node_count(hints_by_resource);
    let non_empty_hints = merged.into_iter().filter(|m| m.nodes.count() > 0);
    let best = non_empty_hints.min_by(|a, b| compare_hints(machine, prefer_closest, min_nodes, a, b));
    let (nodes, preferred) = best.map_or((all_nodes, false), |best| (best.nodes, best.preferred));
    match policy {
        TopologyPolicy::None => Some(None),
        TopologyPolicy::BestEffort => Some(Some(nodes)),
        TopologyPolicy::Restricted => preferred.then_some(Some(nodes)),
        TopologyPolicy::SingleNumaNode => preferred.then_some(Some(nodes).filter(|nodes| *nodes != all_nodes)),
    }
}

/// Returns the minimum number of nodes that the most demanding resource needs.
fn required_node_count(hints_by_resource: &[Vec<TopologyHint>]) -> u32 {
    let smallest_hint = |hints: &Vec<TopologyHint>| hints.iter().filter_map(|h| h.nodes).map(NumaNodeMask::count).min();
    hints_by_resource.iter().filter_map(smallest_hint).max().unwrap_or(0)
}

/// Orders merged hints from best to worst:
///
/// 1. Preferred hints, those with the fewest nodes first.
/// 2. Hints with exactly `min_nodes` nodes.
/// 3. Hints with fewer nodes, largest first.
/// 4. Hints with more nodes, smallest first.
fn compare_hints(machine: &Machine, prefer_closest: bool, min_nodes: u32, a: &MergedHint, b: &MergedHint) -> Ordering {
    let rank = |hint: &MergedHint| {
        let count = hint.nodes.count();
        match count.cmp(&min_nodes) {
            _ if hint.preferred => (0, count),
            Ordering::Equal => (1, 0),
            Ordering::Less => (2, min_nodes - count),
            Ordering::Greater => (3, count),
        }
    };
    let distance = |hint: &MergedHint| if prefer_closest { total_distance(machine, hint.nodes) } else { 0 };
    (rank(a), distance(a), a.nodes).cmp(&(rank(b), distance(b), b.nodes))
}

/// Returns the sum of the distances between these nodes.
fn total_distance(machine: &Machine, nodes: NumaNodeMask) -> u64 {
    let chosen = machine.nodes.iter().filter(|(id, _)| nodes.contains(**id));
    let sum_distances = |distances: &Vec<u64>| -> u64 {
        let by_position = machine.nodes.keys().zip(distances);
        by_position.filter(|(id, _)| nodes.contains(**id)).map(|(_, distance)| *distance).sum()
    };
    chosen.map(|(_, node)| sum_distances(&node.distances)).sum()
}

/// The units of a resource, such as CPUs or devices, each represented by the NUMA nodes that it is local to.
#[derive(Debug, Clone, Default)]
pub struct ResourceUnits {
    /// All units on the machine.
    pub all: Vec<NumaNodeMask>,
    /// The free units.
    pub available: Vec<NumaNodeMask>,
    /// The units that the pod's init containers have finished with. They must be used before any free unit.
    pub reusable: Vec<NumaNodeMask>,
}

impl ResourceUnits {
    /// Returns the hints for a request of `count` units.
    pub fn hints(&self, machine: &Machine, count: usize) -> Vec<TopologyHint> {
        let nodes: NumaNodeMask = machine.nodes.keys().copied().collect();
        let count_local =
            |units: &[NumaNodeMask], mask: NumaNodeMask| units.iter().filter(|unit| unit.intersects(mask)).count();
        let subsets = nodes.subsets();
        let large_enough = subsets.iter().filter(|mask| count_local(&self.all, **mask) >= count);
        let min_nodes = large_enough.map(|mask| mask.count()).min().unwrap_or(nodes.count());
        // A reusable unit without a NUMA node does not restrict the choice of nodes.
        let reusable: Vec<NumaNodeMask> = self.reusable.iter().copied().filter(|unit| unit.count() > 0).collect();
        let has_enough_free = |mask: &NumaNodeMask| {
            let free = count_local(&reusable, *mask) + count_local(&self.available, *mask);
            count_local(&reusable, *mask) == reusable.len() && free >= count
        };
        let hint = |mask: NumaNodeMask| TopologyHint { nodes: Some(mask), preferred: mask.count() == min_nodes };
        let hints: Vec<TopologyHint> = subsets.iter().copied().filter(has_enough_free).map(hint).collect();
        if hints.is_empty() { UNSATISFIABLE_HINTS.to_vec() } else { hints }
    }
}

#[cfg(test)]
mod tests {
    use super::super::machine::tests::machine;
    use super::*;

    fn mask(nodes: &[u32]) -> NumaNodeMask {
        nodes.iter().copied().collect()
    }
    /// Returns hints with these nodes. The smallest are preferred.
    fn hints(node_sets: &[&[u32]]) -> Vec<TopologyHint> {
        let min_nodes = node_sets.iter().map(|nodes| nodes.len()).min();
        let hint =
            |nodes: &&[u32]| TopologyHint { nodes: Some(mask(nodes)), preferred: Some(nodes.len()) == min_nodes };
        node_sets.iter().map(hint).collect()
    }

    #[test]
    fn subsets_are_sorted_by_size() {
        let expected = [&[0][..], &[2], &[5], &[0, 2], &[0, 5], &[2, 5], &[0, 2, 5]].map(mask);
        assert_eq!(mask(&[0, 2, 5]).subsets(), expected);
        assert_eq!((mask(&[64]), NumaNodeMask::default().subsets()), (NumaNodeMask::default(), vec![]));
    }

    #[test]
    fn the_policies_merge_hints_as_in_kubernetes() {
        use TopologyPolicy::{BestEffort, None as Off, Restricted, SingleNumaNode};
        let machine = machine(2, 1, 2, 1);
        let either_node = || hints(&[&[0], &[1], &[0, 1]]);
        let no_preference = || vec![TopologyHint { nodes: None, preferred: true }];
        let merged_to = |nodes: &[u32]| Some(Some(mask(nodes)));
        let cases = [
            ("no resources", vec![], [merged_to(&[0, 1]), merged_to(&[0, 1]), Some(None)]),
            ("one resource", vec![either_node()], [merged_to(&[0]); 3]),
            ("one resource without a preference", vec![no_preference(), hints(&[&[1], &[0, 1]])], [merged_to(&[1]); 3]),
            ("same node", vec![either_node(), hints(&[&[1], &[0, 1]])], [merged_to(&[1]); 3]),
            ("different nodes", vec![hints(&[&[0], &[0, 1]]), hints(&[&[1], &[0, 1]])], [merged_to(&[0]), None, None]),
            ("both nodes are necessary", vec![hints(&[&[0, 1]])], [merged_to(&[0, 1]), merged_to(&[0, 1]), None]),
            ("impossible", vec![either_node(), UNSATISFIABLE_HINTS.to_vec()], [merged_to(&[0]), None, None]),
        ];
        for (name, hints_by_resource, expected) in cases {
            let merged =
                [BestEffort, Restricted, SingleNumaNode].map(|p| merge_hints(&machine, p, false, &hints_by_resource));
            assert_eq!(merged, expected, "{name}");
            assert_eq!(merge_hints(&machine, Off, false, &hints_by_resource), Some(None), "{name}");
        }
    }

    #[test]
    fn the_closest_nodes_are_chosen_if_the_option_is_set() {
        let mut machine = machine(4, 1, 1, 1);
        // Nodes 2 and 3 are close to each other.
        for (from, to) in [(2, 3), (3, 2)] {
            machine.nodes.get_mut(&from).unwrap().distances[to] = 11;
        }
        let pairs = hints(&[&[0, 1], &[0, 2], &[2, 3], &[0, 1, 2, 3]]);
        let chosen = |prefer_closest| {
            merge_hints(&machine, TopologyPolicy::Restricted, prefer_closest, std::slice::from_ref(&pairs))
        };
        assert_eq!((chosen(false), chosen(true)), (Some(Some(mask(&[0, 1]))), Some(Some(mask(&[2, 3])))));
    }

    #[test]
    fn hints_follow_the_free_units() {
        let machine = machine(2, 1, 2, 1);
        let [first, second] = [mask(&[0]), mask(&[1])];
        let units = |available: &[NumaNodeMask], reusable: &[NumaNodeMask]| ResourceUnits {
            all: vec![first, first, second, second],
            available: available.to_vec(),
            reusable: reusable.to_vec(),
        };
        let free = units(&[first, first, second, second], &[]);
        assert_eq!(free.hints(&machine, 2), hints(&[&[0], &[1], &[0, 1]]));
        assert_eq!(free.hints(&machine, 3), hints(&[&[0, 1]]));
        assert_eq!(free.hints(&machine, 5), UNSATISFIABLE_HINTS);
        let spread = units(&[first, second], &[]).hints(&machine, 2);
        assert_eq!(
            spread,
            [TopologyHint { nodes: Some(mask(&[0, 1])), preferred: false }],
            "not preferred, because one node would suffice on an idle machine"
        );
        assert_eq!(units(&[first, second], &[second]).hints(&machine, 2), hints(&[&[1], &[0, 1]]));
        // Devices without a NUMA node do not restrict the choice.
        assert_eq!(units(&[first], &[NumaNodeMask::default()]).hints(&machine, 1), hints(&[&[0], &[0, 1]]));
    }
}
