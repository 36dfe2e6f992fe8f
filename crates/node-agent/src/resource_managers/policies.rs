//! Creates the policies of the resource managers from the settings and the machine's topology.

use super::cpu::StaticCpuPolicy;
use super::cpu_assignment::choose_cpus;
use super::machine::{Machine, NumaNode};
use super::memory::StaticMemoryPolicy;
use super::settings::ResourceManagerSettings;
use super::topology::TopologyPolicy;
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The CPU and memory that the node's settings reserve for the system.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeReservation {
    /// The CPU in millicores.
    pub cpu_milli: i64,
    /// The memory in bytes that pods cannot use.
    pub memory: i64,
}

/// The policies of the resource managers. By default, all are disabled.
#[derive(Debug, Default)]
pub struct ResourcePolicies {
    pub(super) settings: ResourceManagerSettings,
    pub(super) machine: Machine,
    pub(super) cpu: Option<StaticCpuPolicy>,
    pub(super) memory: Option<StaticMemoryPolicy>,
}

impl ResourcePolicies {
    /// Creates the policies.
    ///
    /// # Errors
    /// When the settings are inconsistent with the machine's topology or the node's reservations.
    pub fn new(settings: ResourceManagerSettings, machine: Machine, reservation: NodeReservation) -> Result<Self> {
        let uses_numa = settings.static_memory || settings.topology != TopologyPolicy::None;
        if uses_numa && machine.nodes.len() > settings.max_numa_nodes {
            let limit = settings.max_numa_nodes;
            return Err(Error::Setup(format!("unsupported on machines with more than {limit} NUMA Nodes")));
        }
        let cpu = || cpu_policy(&settings, &machine, reservation.cpu_milli);
        let memory = || memory_policy(&settings, &machine, reservation.memory);
        let cpu = settings.static_cpus.then(cpu).transpose()?;
        let memory = settings.static_memory.then(memory).transpose()?;
        Ok(Self { settings, machine, cpu, memory })
    }
}

/// Creates the CPU manager's static policy, which requires at least one CPU to be reserved for the system.
fn cpu_policy(settings: &ResourceManagerSettings, machine: &Machine, reserved_milli: i64) -> Result<StaticCpuPolicy> {
    let count = usize::try_from(reserved_milli).unwrap_or(0).div_ceil(1000);
    let reserved = match &settings.reserved_cpus {
        Some(cpus) => cpus.clone(),
        None => choose_cpus(machine, &machine.all_cpus(), count).unwrap_or_else(|| machine.all_cpus()),
    };
    if reserved.is_empty() {
        let remedy = "reserve some with --system-reserved cpu=1 or --reserved-cpus 0";
        return Err(Error::Setup(format!("the static policy of the CPU manager needs CPUs for the system; {remedy}")));
    }
    let unknown_cpus = reserved.difference(&machine.all_cpus());
    if !unknown_cpus.is_empty() {
        return Err(Error::Setup(format!("--reserved-cpus {reserved}: this machine has no CPU {unknown_cpus}")));
    }
    let (full_cores, strict_reservation) = (settings.full_cores, settings.strict_reservation);
    Ok(StaticCpuPolicy { reserved, full_cores, strict_reservation })
}

/// Creates the memory manager's static policy. If `--reserved-memory` is set, it must add up to `reserved`, the memory
/// that pods cannot use.
fn memory_policy(settings: &ResourceManagerSettings, machine: &Machine, reserved: i64) -> Result<StaticMemoryPolicy> {
    let expected_bytes = u64::try_from(reserved).unwrap_or(0);
    if settings.reserved_memory.is_empty() {
        let mut remaining = expected_bytes;
        let take = |(id, node): (&u32, &NumaNode)| {
            let taken = remaining.min(node.memory);
            remaining -= taken;
            (*id, [("memory".to_owned(), taken)].into())
        };
        return Ok(StaticMemoryPolicy { reserved: machine.nodes.iter().map(take).collect() });
    }
    let configured = &settings.reserved_memory;
    if let Some(unknown_node) = configured.keys().find(|id| !machine.nodes.contains_key(id)) {
        return Err(Error::Setup(format!("--reserved-memory {unknown_node}: this machine has no such NUMA node")));
    }
    let names: BTreeSet<&String> = configured.values().flat_map(BTreeMap::keys).collect();
    for name in names {
        let amounts = configured.values().filter_map(|node_amounts| node_amounts.get(name));
        let total = amounts.fold(0_u64, |sum, amount| sum.saturating_add(*amount));
        let expected_bytes = if name == "memory" { expected_bytes } else { 0 };
        if total != expected_bytes {
            return Err(Error::Setup(format!(
                "--reserved-memory: the total amount \"{total}\" of type {name:?} is not equal to the value \
                 \"{expected_bytes}\" determined by Node Allocatable feature"
            )));
        }
    }
    Ok(StaticMemoryPolicy { reserved: configured.clone() })
}

#[cfg(test)]
mod tests {
    use super::super::machine::tests::machine;
    use super::*;

    #[test]
    fn cpus_are_reserved_for_the_system() {
        let machine = machine(2, 1, 2, 2);
        let reserved = |settings: &ResourceManagerSettings, milli| {
            cpu_policy(settings, &machine, milli).map(|policy| policy.reserved.to_string()).map_err(|e| e.to_string())
        };
        let settings = ResourceManagerSettings::default();
        assert_eq!(reserved(&settings, 1500), Ok("0,4".into()));
        assert!(reserved(&settings, 0).unwrap_err().contains("--system-reserved cpu=1"));
        let with_reserved =
            |cpus: &str| ResourceManagerSettings { reserved_cpus: cpus.parse().ok(), ..settings.clone() };
        assert_eq!(reserved(&with_reserved("1-2"), 0), Ok("1-2".into()));
        assert_eq!(reserved(&with_reserved("7-9"), 0), Err("--reserved-cpus 7-9: this machine has no CPU 8-9".into()));
    }

    #[test]
    fn reserved_memory_must_match_the_node_reservation() {
        let machine = machine(2, 1, 1, 1);
        let memory = |size: u64| BTreeMap::from([("memory".to_owned(), size)]);
        let reserved = |configured: &[(u32, u64)], size| {
            let reserved_memory = configured.iter().map(|(id, size)| (*id, memory(*size))).collect();
            let settings = ResourceManagerSettings { reserved_memory, ..ResourceManagerSettings::default() };
            memory_policy(&settings, &machine, size).map(|policy| policy.reserved).map_err(|e| e.to_string())
        };
        assert_eq!(reserved(&[], 9 << 30), Ok([(0, memory(8 << 30)), (1, memory(1 << 30))].into()));
        assert_eq!(reserved(&[(0, 10), (1, 20)], 30), Ok([(0, memory(10)), (1, memory(20))].into()));
        let message = "the total amount \"10\" of type \"memory\" is not equal to the value \"30\" determined by";
        assert!(reserved(&[(0, 10)], 30).unwrap_err().contains(message));
        assert!(reserved(&[(5, 30)], 30).unwrap_err().contains("no such NUMA node"));
    }
}
