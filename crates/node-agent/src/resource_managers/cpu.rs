//! The CPU manager's static policy: containers of Guaranteed pods that request whole CPUs get exclusive CPUs. All other
//! containers share the remaining CPUs. This module does no I/O.

use super::AllocationError;
use super::assignments::Assignments;
use super::cpu_assignment::choose_cpus;
use super::cpu_set::CpuSet;
use super::machine::Machine;
use super::topology::{NumaNodeMask, ResourceUnits, TopologyHint, UNSATISFIABLE_HINTS};
use std::collections::BTreeSet;

/// The static policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StaticCpuPolicy {
    /// The CPUs that are reserved for the system and never assigned exclusively.
    pub reserved: CpuSet,
    /// `full-pcpus-only`: containers get whole cores, and are rejected if their request would split a core.
    pub full_cores: bool,
    /// `strict-cpu-reservation`: the shared pool excludes the reserved CPUs.
    pub strict_reservation: bool,
}

impl StaticCpuPolicy {
    /// Returns the shared pool: the CPUs for containers without exclusive CPUs.
    pub fn shared_cpus(&self, machine: &Machine, assignments: &Assignments) -> CpuSet {
        let shared = machine.all_cpus().difference(&assignments.exclusive_cpus());
        let unreserved = shared.difference(&self.reserved);
        // If no unreserved CPU is left, fall back to the reserved CPUs. An empty cpuset would mean all CPUs, including
        // the exclusive ones.
        if self.strict_reservation && !unreserved.is_empty() { unreserved } else { shared }
    }

    /// Returns true if these CPUs can be assigned exclusively: all are online, and none is reserved.
    pub fn is_assignable(&self, machine: &Machine, cpus: &CpuSet) -> bool {
        cpus.iter().all(|cpu| machine.cpus.contains_key(&cpu) && !self.reserved.contains(cpu))
    }

    /// Returns the CPUs that are available for exclusive assignment.
    fn free_cpus(&self, machine: &Machine, assignments: &Assignments) -> CpuSet {
        let free = machine.all_cpus().difference(&self.reserved).difference(&assignments.exclusive_cpus());
        if self.full_cores { whole_cores(machine, &free) } else { free }
    }

    /// Returns the sets of NUMA nodes that can provide `count` CPUs for a container.
    pub fn hints(&self, machine: &Machine, assignments: &Assignments, uid: &str, count: usize) -> Vec<TopologyHint> {
        let node_mask =
            |cpu: u32| machine.cpus.get(&cpu).into_iter().map(|location| location.node).collect::<NumaNodeMask>();
        let (free, reusable) = (self.free_cpus(machine, assignments), assignments.reusable_cpus(uid));
        if free.len() + reusable.len() < count {
            return UNSATISFIABLE_HINTS.to_vec();
        }
        let units = ResourceUnits {
            all: machine.cpus.keys().copied().map(node_mask).collect(),
            available: free.iter().map(node_mask).collect(),
            reusable: reusable.iter().map(node_mask).collect(),
        };
        units.hints(machine, count)
    }

    /// Chooses `count` CPUs for a container, from the NUMA nodes in `nodes` if possible.
    ///
    /// # Errors
    /// When there are not enough free CPUs, or the request would split a core under `full-pcpus-only`.
    pub fn allocate(
        &self,
        machine: &Machine,
        assignments: &Assignments,
        uid: &str,
        count: usize,
        nodes: Option<NumaNodeMask>,
    ) -> Result<CpuSet, AllocationError> {
        let threads = machine.threads_per_core();
        if self.full_cores && !count.is_multiple_of(threads) {
            let message = format!("SMT Alignment Error: requested {count} cpus not multiple cpus per core = {threads}");
            return Err(AllocationError::SmtAlignment(message));
        }
        let free = self.free_cpus(machine, assignments).union(&assignments.reusable_cpus(uid));
        if free.len() < count {
            let available = free.len();
            return Err(if self.full_cores {
                AllocationError::SmtAlignment(format!(
                    "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = {available}, \
                     requested CPUs = {count}, CPUs per core = {threads}"
                ))
            } else {
                AllocationError::Unexpected(format!(
                    "not enough cpus available to satisfy request: requested={count}, available={available}"
                ))
            });
        }
        let is_local =
            |cpu: &u32| nodes.is_none_or(|n| machine.cpus.get(cpu).is_some_and(|location| n.contains(location.node)));
        let free_local: CpuSet = free.iter().filter(is_local).collect();
        let chosen_local = choose_cpus(machine, &free_local, count.min(free_local.len())).unwrap_or_default();
        let chosen_remote =
            choose_cpus(machine, &free.difference(&chosen_local), count - chosen_local.len()).unwrap_or_default();
        Ok(chosen_local.union(&chosen_remote))
    }
}

/// Returns the CPUs in `cpus` whose sibling threads on the same core are all in `cpus` too.
fn whole_cores(machine: &Machine, cpus: &CpuSet) -> CpuSet {
    let partial_cores = machine.cpus.iter().filter(|(cpu, _)| !cpus.contains(**cpu)).map(|(_, location)| location.core);
    let partial_cores: BTreeSet<u32> = partial_cores.collect();
    cpus.iter()
        .filter(|cpu| machine.cpus.get(cpu).is_some_and(|location| !partial_cores.contains(&location.core)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::assignments::Assignment;
    use super::super::machine::tests::machine;
    use super::*;

    fn assignments(entries: &[(&str, bool, &str)]) -> Assignments {
        let mut all = Assignments::default();
        for (uid, is_init, cpus) in entries {
            let assignment = Assignment { is_init: *is_init, cpus: cpus.parse().unwrap(), ..Assignment::default() };
            all.0.entry((*uid).to_owned()).or_default().push(assignment);
        }
        all
    }
    fn policy(reserved: &str) -> StaticCpuPolicy {
        StaticCpuPolicy { reserved: reserved.parse().unwrap(), ..StaticCpuPolicy::default() }
    }

    #[test]
    fn exclusive_cpus_are_excluded_from_the_shared_pool() {
        // Two sockets with four cores each. CPUs 0 and 8 are threads of the same core.
        let machine = machine(2, 1, 4, 2);
        let taken = assignments(&[("a", false, "1,9"), ("b", false, "2")]);
        assert_eq!(policy("0").shared_cpus(&machine, &taken).to_string(), "0,3-8,10-15");
        let strict = StaticCpuPolicy { strict_reservation: true, ..policy("0") };
        assert_eq!(strict.shared_cpus(&machine, &taken).to_string(), "3-8,10-15");
        assert_eq!(strict.shared_cpus(&machine, &assignments(&[("a", false, "1-15")])).to_string(), "0");
    }

    #[test]
    fn cpus_are_allocated_on_the_chosen_numa_nodes_first() {
        let machine = machine(2, 1, 4, 2);
        let node = |id: u32| Some([id].into_iter().collect::<NumaNodeMask>());
        let taken = assignments(&[("a", false, "4-7"), ("b", true, "1,9"), ("b", false, "9")]);
        for (uid, count, nodes, expected) in [
            ("c", 2, None, "2,10"),
            ("c", 2, node(1), "12-13"),
            ("c", 6, node(1), "2,10,12-15"),
            // Reuses the init container's CPU 1, but not CPU 9, which a sidecar already uses.
            ("b", 9, None, "1-3,10-15"),
        ] {
            let chosen = policy("0,8").allocate(&machine, &taken, uid, count, nodes).unwrap();
            assert_eq!(chosen.to_string(), expected, "{count} for {uid}");
        }
        let error = policy("0,8").allocate(&machine, &taken, "c", 9, None).unwrap_err();
        let message = "not enough cpus available to satisfy request: requested=9, available=8";
        assert_eq!(error, AllocationError::Unexpected(message.into()));
    }

    #[test]
    fn whole_cores_are_allocated_if_the_option_is_set() {
        let machine = machine(1, 1, 4, 2);
        let policy = StaticCpuPolicy { full_cores: true, ..policy("0") };
        let allocate = |count| policy.allocate(&machine, &assignments(&[("a", false, "1")]), "b", count, None);
        assert_eq!(allocate(4).unwrap().to_string(), "2-3,6-7");
        let error_message = |count| match allocate(count) {
            Err(AllocationError::SmtAlignment(message)) => message,
            other => panic!("{other:?}"),
        };
        assert_eq!(error_message(3), "SMT Alignment Error: requested 3 cpus not multiple cpus per core = 2");
        let expected = "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = 4, requested";
        assert!(error_message(6).starts_with(expected), "{}", error_message(6));
    }

    #[test]
    fn hints_follow_the_free_cpus() {
        let machine = machine(2, 1, 2, 1);
        let hinted_nodes = |taken: &str, count| {
            let hints = policy("0").hints(&machine, &assignments(&[("a", false, taken)]), "b", count);
            let describe = |hint: TopologyHint| (hint.nodes.map(|n| n.iter().collect::<Vec<u32>>()), hint.preferred);
            hints.into_iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(hinted_nodes("", 1), [(Some(vec![0]), true), (Some(vec![1]), true), (Some(vec![0, 1]), false)]);
        assert_eq!(hinted_nodes("", 2), [(Some(vec![1]), true), (Some(vec![0, 1]), false)]);
        assert_eq!(hinted_nodes("2", 2), [(Some(vec![0, 1]), false)]);
        assert_eq!(hinted_nodes("2", 3), [(None, false)]);
    }
}
