//! The machine's resources.

use super::pressure::{Signal, Thresholds};
use crate::pods::hugepages;
use kybern_api::meta::quantity::Quantity;
pub use kybern_node_support::fs_stats::FsStats;
use std::collections::BTreeMap;
use std::path::Path;

/// The sysfs directory that has an entry for each huge page size.
const HUGE_PAGES_DIR: &str = "/sys/kernel/mm/hugepages";

/// Resources of the machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capacity {
    /// The CPU in millicores.
    pub cpu_milli: i64,
    /// The memory in bytes.
    pub memory: i64,
    /// The size of the data directory's file system in bytes.
    pub disk: i64,
    /// The total bytes in huge pages, by page size.
    pub huge_pages: BTreeMap<i64, i64>,
}

impl Capacity {
    /// Returns the resources available to pods: the capacity minus the resources `reserved` for the system and the
    /// memory set aside for huge pages. Also subtracts the eviction thresholds, because pods are evicted before they
    /// can use that headroom.
    pub fn allocatable(&self, reserved: &BTreeMap<String, Quantity>, thresholds: &Thresholds) -> Self {
        let reservation = |name: &str| reserved.get(name).copied().unwrap_or(Quantity::ZERO);
        Self {
            cpu_milli: (self.cpu_milli - reservation("cpu").milli()).max(0),
            memory: (self.memory
                - reservation("memory").value()
                - thresholds.reservation(Signal::Memory, self.memory)
                - self.huge_pages.values().sum::<i64>())
            .max(0),
            disk: (self.disk
                - reservation("ephemeral-storage").value()
                - thresholds.reservation(Signal::NodeFs, self.disk))
            .max(0),
            huge_pages: self.huge_pages.clone(),
        }
    }
    /// Returns the resources by name: CPU in millicores, all others in whole units.
    pub fn resource_list(&self, max_pods: u32) -> BTreeMap<String, i64> {
        let amounts = [
            ("cpu", self.cpu_milli),
            ("memory", self.memory),
            ("ephemeral-storage", self.disk),
            ("pods", i64::from(max_pods)),
        ];
        let huge_page_amounts = self.huge_pages.iter().map(|(size, bytes)| (hugepages::resource_name(*size), *bytes));
        amounts.into_iter().map(|(name, amount)| (name.to_owned(), amount)).chain(huge_page_amounts).collect()
    }
    /// Reads the resources from the kernel.
    pub fn detect(data_dir: &Path) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            cpu_milli: i64::try_from(cpus).unwrap_or(1) * 1000,
            memory: parse_total_memory(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
            disk: FsStats::read(data_dir).unwrap_or_default().size,
            huge_pages: hugepages::read_huge_pages(Path::new(HUGE_PAGES_DIR)),
        }
    }
}

/// The machine's process IDs. Each thread takes one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PidStats {
    pub(super) limit: i64,
    pub(super) used: i64,
}

impl PidStats {
    pub(super) fn read() -> Option<Self> {
        let files = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max", "/proc/loadavg"];
        let [pid_max, threads_max, load] = files.map(|path| std::fs::read_to_string(path).unwrap_or_default());
        Self::parse([&pid_max, &threads_max], &load)
    }

    /// As in the kubelet, the lower of the kernel's two limits applies.
    fn parse(limits: [&str; 2], load: &str) -> Option<Self> {
        let limit = limits.into_iter().filter_map(|text| text.trim().parse::<i64>().ok()).min()?;
        // The fourth field of `/proc/loadavg` is `RUNNABLE/TOTAL`, counting processes and threads.
        let (_, total) = load.split_whitespace().nth(3)?.split_once('/')?;
        Some(Self { limit, used: total.parse().ok()? })
    }
}

fn parse_total_memory(meminfo: &str) -> i64 {
    let line = meminfo.lines().find_map(|l| l.strip_prefix("MemTotal:"));
    let kib: i64 = line.and_then(|l| l.split_whitespace().next()?.parse().ok()).unwrap_or(0);
    kib.saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        assert_eq!(parse_total_memory("MemTotal:       16384 kB\nMemFree: 1 kB\n"), 16 << 20);
        assert_eq!(parse_total_memory(""), 0);
    }

    #[test]
    fn the_lower_pid_limit_applies() {
        let load = "0.10 0.20 0.30 2/150 999\n";
        assert_eq!(PidStats::parse(["32768\n", "7000\n"], load), Some(PidStats { limit: 7000, used: 150 }));
        assert_eq!(PidStats::parse(["32768\n", ""], load), Some(PidStats { limit: 32768, used: 150 }));
        assert_eq!(PidStats::parse(["", ""], load), None);
    }

    #[test]
    fn allocatable_excludes_reserved_resources() {
        let capacity = Capacity { cpu_milli: 4000, memory: 1 << 30, disk: 100, huge_pages: BTreeMap::new() };
        let reserved = BTreeMap::from([("cpu".to_owned(), "500m".parse().unwrap())]);
        let allocatable = capacity.allocatable(&reserved, &Thresholds::default());
        assert_eq!((allocatable.cpu_milli, allocatable.memory, allocatable.disk), (3500, (1 << 30) - (100 << 20), 90));
        let percentage = Thresholds::parse(&["memory.available<25%".into()]).unwrap();
        assert_eq!(capacity.allocatable(&reserved, &percentage).memory, 768 << 20);
        let no_thresholds = Thresholds::parse(&[]).unwrap();
        let overreserved =
            capacity.allocatable(&BTreeMap::from([("memory".to_owned(), "2Gi".parse().unwrap())]), &no_thresholds);
        assert_eq!(overreserved.memory, 0);
        let with_huge_pages = Capacity { huge_pages: [(2 << 20, 256 << 20)].into(), ..capacity };
        let allocatable = with_huge_pages.allocatable(&BTreeMap::new(), &no_thresholds);
        assert_eq!((allocatable.memory, allocatable.resource_list(9)["hugepages-2Mi"]), (768 << 20, 256 << 20));
    }

    #[test]
    fn the_machines_capacity_is_read() {
        let capacity = Capacity::detect(Path::new("/"));
        assert!(capacity.cpu_milli >= 1000 && capacity.memory > 0 && capacity.disk > 0);
    }
}
