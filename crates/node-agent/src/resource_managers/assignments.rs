//! The CPUs and memory that are exclusively assigned to containers.

use super::cpu_set::CpuSet;
use super::topology::NumaNodeMask;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An amount of memory on a set of NUMA nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryBlock {
    /// The NUMA nodes.
    pub nodes: Vec<u32>,
    /// `memory`, or huge pages such as `hugepages-2Mi`.
    pub resource: String,
    /// The size in bytes.
    pub size: u64,
}

impl MemoryBlock {
    /// Returns the NUMA nodes as a mask.
    pub fn mask(&self) -> NumaNodeMask {
        self.nodes.iter().copied().collect()
    }
}

/// The exclusive resources of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assignment {
    /// The container's name.
    pub container: String,
    /// True for an init container, whose resources the pod's later containers can reuse.
    pub is_init: bool,
    /// The exclusive CPUs. Empty if the container runs in the shared pool.
    pub cpus: CpuSet,
    /// The assigned memory.
    pub memory: Vec<MemoryBlock>,
}

/// The assignments of all pods, by UID. Each pod's assignments are in the order in which its containers start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Assignments(pub BTreeMap<String, Vec<Assignment>>);

impl Assignments {
    /// Returns the assignments of a pod.
    pub fn of_pod(&self, uid: &str) -> &[Assignment] {
        self.0.get(uid).map(Vec::as_slice).unwrap_or_default()
    }
    /// Returns the assignment of a container.
    pub fn of_container(&self, uid: &str, container: &str) -> Option<&Assignment> {
        self.of_pod(uid).iter().find(|a| a.container == container)
    }
    /// Returns all CPUs that are exclusively assigned to containers.
    pub fn exclusive_cpus(&self) -> CpuSet {
        self.0.values().flatten().flat_map(|a| a.cpus.iter()).collect()
    }
    /// Returns the CPUs of the pod's init containers that its next container can reuse.
    pub fn reusable_cpus(&self, uid: &str) -> CpuSet {
        let cpus = |is_init| self.of_pod(uid).iter().filter(move |a| a.is_init == is_init).flat_map(|a| a.cpus.iter());
        let (init_cpus, other_cpus): (CpuSet, CpuSet) = (cpus(true).collect(), cpus(false).collect());
        init_cpus.difference(&other_cpus)
    }
}
