//! The machine's CPUs and memory, by NUMA node.

use super::cpu_set::CpuSet;
use std::collections::BTreeMap;
use std::path::Path;

/// The highest NUMA node ID that the resource managers support.
const MAX_NODE_ID: u32 = 63;

/// The location of a CPU in the machine's topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuLocation {
    /// The NUMA node.
    pub node: u32,
    /// The socket.
    pub socket: u32,
    /// The lowest CPU ID on the physical core. It identifies the core, because the kernel's core IDs are only unique
    /// within a socket.
    pub core: u32,
}

/// A NUMA node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NumaNode {
    /// The memory in bytes, including huge pages.
    pub memory: u64,
    /// The huge page memory in bytes, by page size.
    pub huge_pages: BTreeMap<u64, u64>,
    /// The distances to all NUMA nodes, in the order of their IDs.
    pub distances: Vec<u64>,
}

/// The machine's CPU and memory topology.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The online CPUs.
    pub cpus: BTreeMap<u32, CpuLocation>,
    /// The NUMA nodes by ID. There is always at least one.
    pub nodes: BTreeMap<u32, NumaNode>,
}

impl Machine {
    /// Reads the topology from the sysfs directory `devices/system`. `memory` is the machine's total memory, which is
    /// used if the kernel has no NUMA support.
    pub fn read(system: &Path, memory: u64) -> Self {
        let read_file = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
        let online: CpuSet = read_file(&system.join("cpu/online")).parse().unwrap_or_default();
        let (mut nodes, mut node_by_cpu) = (BTreeMap::new(), BTreeMap::new());
        for (id, dir) in node_directories(&system.join("node")) {
            let cpus: CpuSet = read_file(&dir.join("cpulist")).parse().unwrap_or_default();
            node_by_cpu.extend(cpus.iter().map(|cpu| (cpu, id)));
            nodes.insert(id, read_node(&dir));
        }
        if nodes.is_empty() {
            nodes.insert(0, NumaNode { memory, ..NumaNode::default() });
        }
        let location = |cpu: u32| {
            let dir = system.join(format!("cpu/cpu{cpu}/topology"));
            let siblings: CpuSet = read_file(&dir.join("thread_siblings_list")).parse().unwrap_or_default();
            CpuLocation {
                node: node_by_cpu.get(&cpu).copied().unwrap_or(0),
                // The kernel reports -1 if the socket is unknown.
                socket: read_file(&dir.join("physical_package_id")).trim().parse().unwrap_or(0),
                core: siblings.iter().next().unwrap_or(cpu),
            }
        };
        Self { cpus: online.iter().map(|cpu| (cpu, location(cpu))).collect(), nodes }
    }
    /// Returns all CPUs.
    pub fn all_cpus(&self) -> CpuSet {
        self.cpus.keys().copied().collect()
    }
    /// Returns the largest number of CPUs per physical core.
    pub fn threads_per_core(&self) -> usize {
        let mut threads: BTreeMap<u32, usize> = BTreeMap::new();
        self.cpus.values().for_each(|location| *threads.entry(location.core).or_default() += 1);
        threads.into_values().max().unwrap_or(1)
    }
}

fn node_directories(dir: &Path) -> Vec<(u32, std::path::PathBuf)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let node = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.strip_prefix("node")?.parse().ok()?;
        (id <= MAX_NODE_ID).then(|| (id, entry.path()))
    };
    entries.filter_map(node).collect()
}

fn read_node(dir: &Path) -> NumaNode {
    let read_file = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    // The line looks like `Node 0 MemTotal:       16384 kB`.
    let total_kib = read_file("meminfo").lines().find_map(|line| {
        let (_, amount) = line.split_once("MemTotal:")?;
        amount.split_whitespace().next()?.parse::<u64>().ok()
    });
    let pages = std::fs::read_dir(dir.join("hugepages")).into_iter().flatten().flatten().filter_map(|entry| {
        let name = entry.file_name().to_str()?.to_owned();
        let size = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<u64>().ok()? * 1024;
        let count = std::fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse::<u64>().ok()?;
        Some((size, size.saturating_mul(count)))
    });
    NumaNode {
        memory: total_kib.unwrap_or(0).saturating_mul(1024),
        huge_pages: pages.collect(),
        distances: read_file("distance").split_whitespace().filter_map(|d| d.parse().ok()).collect(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a machine with this topology. The IDs of a core's hyper-threads differ by the total number of cores.
    pub(crate) fn machine(sockets: u32, nodes_per_socket: u32, cores_per_node: u32, threads: u32) -> Machine {
        let nodes = sockets * nodes_per_socket;
        let cores = nodes * cores_per_node;
        let location = |cpu: u32| {
            let core = cpu % cores;
            let node = core / cores_per_node;
            CpuLocation { node, socket: node / nodes_per_socket, core }
        };
        let distances = |node: u32| (0..nodes).map(|other| if other == node { 10 } else { 20 }).collect();
        let node = |id: u32| NumaNode { memory: 8 << 30, distances: distances(id), ..NumaNode::default() };
        Machine {
            cpus: (0..cores * threads).map(|cpu| (cpu, location(cpu))).collect(),
            nodes: (0..nodes).map(|id| (id, node(id))).collect(),
        }
    }

    #[test]
    fn topology_is_read_from_sysfs() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("cpu/online", "0-1,3\n");
        for (cpu, socket, siblings) in [(0, "0", "0,3"), (1, "-1", "1"), (3, "0", "0,3")] {
            write(&format!("cpu/cpu{cpu}/topology/physical_package_id"), socket);
            write(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"), siblings);
        }
        let without_numa = Machine::read(dir.path(), 5);
        assert_eq!(without_numa.nodes, [(0, NumaNode { memory: 5, ..NumaNode::default() })].into());
        write("node/node0/cpulist", "0,3\n");
        write("node/node1/cpulist", "1\n");
        write("node/node1/meminfo", "Node 1 MemTotal:       2048 kB\nNode 1 MemFree:  1 kB\n");
        write("node/node1/distance", "21 10\n");
        write("node/node1/hugepages/hugepages-2048kB/nr_hugepages", "3\n");
        write("node/possible", "0-1\n");
        let machine = Machine::read(dir.path(), 5);
        let locations =
            machine.cpus.values().map(|location| (location.node, location.socket, location.core)).collect::<Vec<_>>();
        assert_eq!(locations, [(0, 0, 0), (1, 0, 1), (0, 0, 0)]);
        let second = NumaNode { memory: 2 << 20, huge_pages: [(2 << 20, 6 << 20)].into(), distances: vec![21, 10] };
        assert_eq!((&machine.nodes[&1], machine.threads_per_core()), (&second, 2));
    }

    #[test]
    fn this_machine_has_cpus_and_a_numa_node() {
        let machine = Machine::read(Path::new("/sys/devices/system"), 1);
        assert!(!machine.cpus.is_empty() && !machine.nodes.is_empty());
    }
}
