//! Reads cAdvisor's metrics and the summary's statistics from a cgroup. Supports cgroup v1 and v2.

use super::exposition::{ContainerSample, cadvisor};
use crate::cgroup::{CPU_PERIOD, Cgroups};
use kybern_metrics::Metric;
use std::path::Path;

/// The sysfs directory that maps block device numbers (`major:minor`) to device names.
const BLOCK_DEVICES: &str = "/sys/dev/block";
const MICROS_PER_SECOND: f64 = 1e6;
const NANOS_PER_SECOND: f64 = 1e9;

/// The source of a value: the file, the key in that file (empty if the file contains only the number), and the divisor
/// that converts the value to the metric's unit.
type ValueSource = (&'static str, &'static str, f64);

const SWAP_USAGE: (Metric, ValueSource, ValueSource) = (
    ("container_memory_swap", "gauge", "Container swap usage in bytes."),
    ("memory.swap.current", "", 1.0),
    ("memory.stat", "total_swap", 1.0),
);

/// The metrics that all containers have, each with its source in cgroup v2 and in cgroup v1.
static COMMON_METRICS: [(Metric, ValueSource, ValueSource); 9] = [
    (
        ("container_cpu_user_seconds_total", "counter", "Cumulative user cpu time consumed in seconds."),
        ("cpu.stat", "user_usec", MICROS_PER_SECOND),
        ("cpuacct.usage_user", "", NANOS_PER_SECOND),
    ),
    (
        ("container_cpu_system_seconds_total", "counter", "Cumulative system cpu time consumed in seconds."),
        ("cpu.stat", "system_usec", MICROS_PER_SECOND),
        ("cpuacct.usage_sys", "", NANOS_PER_SECOND),
    ),
    (
        ("container_memory_cache", "gauge", "Number of bytes of page cache memory."),
        ("memory.stat", "file", 1.0),
        ("memory.stat", "total_cache", 1.0),
    ),
    (
        ("container_memory_mapped_file", "gauge", "Size of memory mapped files in bytes."),
        ("memory.stat", "file_mapped", 1.0),
        ("memory.stat", "total_mapped_file", 1.0),
    ),
    SWAP_USAGE,
    (
        ("container_memory_max_usage_bytes", "gauge", "Maximum memory usage recorded in bytes"),
        ("memory.peak", "", 1.0),
        ("memory.max_usage_in_bytes", "", 1.0),
    ),
    (
        ("container_memory_failcnt", "counter", "Number of memory usage hits limits"),
        ("memory.events", "max", 1.0),
        ("memory.failcnt", "", 1.0),
    ),
    (
        ("container_oom_events_total", "counter", "Count of out of memory events observed for the container"),
        ("memory.events", "oom_kill", 1.0),
        ("memory.oom_control", "oom_kill", 1.0),
    ),
    (
        ("container_threads", "gauge", "Number of threads running inside the container"),
        ("pids.current", "", 1.0),
        ("pids.current", "", 1.0),
    ),
];

/// The metrics that only containers with a CPU limit have.
static THROTTLING_METRICS: [(Metric, ValueSource, ValueSource); 3] = [
    (
        ("container_cpu_cfs_periods_total", "counter", "Number of elapsed enforcement period intervals."),
        ("cpu.stat", "nr_periods", 1.0),
        ("cpu.stat", "nr_periods", 1.0),
    ),
    (
        ("container_cpu_cfs_throttled_periods_total", "counter", "Number of throttled period intervals."),
        ("cpu.stat", "nr_throttled", 1.0),
        ("cpu.stat", "nr_throttled", 1.0),
    ),
    (
        (
            "container_cpu_cfs_throttled_seconds_total",
            "counter",
            "Total time duration the container has been throttled.",
        ),
        ("cpu.stat", "throttled_usec", MICROS_PER_SECOND),
        ("cpu.stat", "throttled_time", NANOS_PER_SECOND),
    ),
];

const PAGE_FAULTS: Metric =
    ("container_memory_failures_total", "counter", "Cumulative count of memory allocation failures.");
const PROCESSES: Metric = ("container_processes", "gauge", "Number of processes running inside the container.");
const CPU_QUOTA: Metric = ("container_spec_cpu_quota", "gauge", "CPU quota of the container.");
const CPU_PERIOD_LENGTH: Metric = ("container_spec_cpu_period", "gauge", "CPU period of the container.");
const CPU_SHARES: Metric = ("container_spec_cpu_shares", "gauge", "CPU share of the container.");
const SWAP_LIMIT: Metric = ("container_spec_memory_swap_limit_bytes", "gauge", "Swap limit for the container.");
const MEMORY_LIMIT: Metric = ("container_spec_memory_limit_bytes", "gauge", "Memory limit for the container.");

/// The disk metrics, each with its key in `io.stat` (cgroup v2), and its file and key in cgroup v1.
static DISK_METRICS: [(Metric, &str, (&str, &str)); 4] = [
    (
        ("container_fs_reads_bytes_total", "counter", "Cumulative count of bytes read"),
        "rbytes",
        ("blkio.throttle.io_service_bytes", "Read"),
    ),
    (
        ("container_fs_writes_bytes_total", "counter", "Cumulative count of bytes written"),
        "wbytes",
        ("blkio.throttle.io_service_bytes", "Write"),
    ),
    (
        ("container_fs_reads_total", "counter", "Cumulative count of reads completed"),
        "rios",
        ("blkio.throttle.io_serviced", "Read"),
    ),
    (
        ("container_fs_writes_total", "counter", "Cumulative count of writes completed"),
        "wios",
        ("blkio.throttle.io_serviced", "Write"),
    ),
];

/// The pressure stall metrics (cgroup v2 only), each with its file and the first word of the line that holds its value.
static PRESSURE_METRICS: [(Metric, &str, &str); 6] = [
    (
        (
            "container_pressure_cpu_waiting_seconds_total",
            "counter",
            "Total time duration tasks in the container have waited due to CPU congestion.",
        ),
        "cpu.pressure",
        "some",
    ),
    (
        (
            "container_pressure_cpu_stalled_seconds_total",
            "counter",
            "Total time duration no tasks in the container could make progress due to CPU congestion.",
        ),
        "cpu.pressure",
        "full",
    ),
    (
        (
            "container_pressure_memory_waiting_seconds_total",
            "counter",
            "Total time duration tasks in the container have waited due to memory congestion.",
        ),
        "memory.pressure",
        "some",
    ),
    (
        (
            "container_pressure_memory_stalled_seconds_total",
            "counter",
            "Total time duration no tasks in the container could make progress due to memory congestion.",
        ),
        "memory.pressure",
        "full",
    ),
    (
        (
            "container_pressure_io_waiting_seconds_total",
            "counter",
            "Total time duration tasks in the container have waited due to IO congestion.",
        ),
        "io.pressure",
        "some",
    ),
    (
        (
            "container_pressure_io_stalled_seconds_total",
            "counter",
            "Total time duration no tasks in the container could make progress due to IO congestion.",
        ),
        "io.pressure",
        "full",
    ),
];

/// Returns the metric samples for the container that runs in this cgroup. Values that the kernel does not provide are
/// omitted.
pub(super) fn read_cgroup(cgroups: &Cgroups, cgroup: &str) -> Vec<ContainerSample> {
    let files = CgroupFiles { cgroups, cgroup };
    let sample = |metric: Metric, value: f64| ContainerSample { metric, labels: Vec::new(), value };
    let limits = cgroups.limits(cgroup);
    let throttling = THROTTLING_METRICS.iter().filter(|_| limits.quota.is_some());
    let values = COMMON_METRICS.iter().chain(throttling);
    let mut samples: Vec<ContainerSample> =
        values.filter_map(|(metric, v2, v1)| Some(sample(*metric, files.read_value(*v2, *v1)?))).collect();
    for (failure_type, v2, v1) in
        [("pgfault", "pgfault", "total_pgfault"), ("pgmajfault", "pgmajfault", "total_pgmajfault")]
    {
        if let Some(value) = files.read_value(("memory.stat", v2, 1.0), ("memory.stat", v1, 1.0)) {
            let labels =
                [("failure_type", failure_type), ("scope", "container")].map(|(name, value)| (name, value.to_owned()));
            samples.push(ContainerSample { metric: PAGE_FAULTS, labels: labels.into(), value });
        }
    }
    if let Some(processes) = files.read("cgroup.procs") {
        samples.push(sample(PROCESSES, processes.lines().count() as f64));
        // As in cAdvisor, 0 means that there is no limit.
        samples.push(sample(MEMORY_LIMIT, limits.memory.unwrap_or(0) as f64));
    }
    if let Some(quota) = limits.quota {
        samples.extend([sample(CPU_QUOTA, quota as f64), sample(CPU_PERIOD_LENGTH, CPU_PERIOD as f64)]);
    }
    samples.extend(cgroups.shares(cgroup).map(|shares| sample(CPU_SHARES, shares as f64)));
    samples.extend(files.disk_samples(Path::new(BLOCK_DEVICES)));
    samples.extend(cgroups.swap_limit(cgroup).map(|limit| sample(SWAP_LIMIT, limit as f64)));
    samples.extend(read_pressure(cgroups, cgroup));
    samples
}

/// Returns the samples for a cgroup's pressure stall times.
pub(super) fn read_pressure(cgroups: &Cgroups, cgroup: &str) -> Vec<ContainerSample> {
    let files = CgroupFiles { cgroups, cgroup };
    let samples = PRESSURE_METRICS.iter().filter_map(|(metric, file, line)| {
        Some(ContainerSample { metric: *metric, labels: Vec::new(), value: files.read_stall_seconds(file, line)? })
    });
    samples.collect()
}

/// Returns a cgroup's swap usage in bytes.
pub(super) fn read_swap_usage(cgroups: &Cgroups, cgroup: &str) -> Option<i64> {
    let (_, v2, v1) = SWAP_USAGE;
    CgroupFiles { cgroups, cgroup }.read_value(v2, v1).map(|bytes| bytes as i64)
}

/// Returns the samples for a pod's cgroup. They include the sandbox and containers that have exited.
pub(super) fn read_pod_cgroup(cgroups: &Cgroups, cgroup: &str) -> Vec<ContainerSample> {
    let sample = |metric: Metric, value: i64| ContainerSample { metric, labels: Vec::new(), value: value as f64 };
    let cpu = read_cpu_nanos(cgroups, cgroup).map(|nanos| ContainerSample {
        metric: cadvisor::CPU,
        labels: vec![("cpu", "total".to_owned())],
        value: nanos as f64 / NANOS_PER_SECOND,
    });
    let memory = read_memory(cgroups, cgroup).into_iter().filter_map(|(field, bytes)| match field {
        "usageBytes" => Some(sample(cadvisor::MEMORY_USAGE, bytes)),
        "workingSetBytes" => Some(sample(cadvisor::WORKING_SET, bytes)),
        "rssBytes" => Some(sample(cadvisor::RSS, bytes)),
        _ => None,
    });
    let shares = cgroups.shares(cgroup).map(|shares| sample(CPU_SHARES, shares));
    let swap = read_swap_usage(cgroups, cgroup).map(|bytes| sample(SWAP_USAGE.0, bytes));
    cpu.into_iter().chain(memory).chain(shares).chain(swap).chain(read_pressure(cgroups, cgroup)).collect()
}

/// Returns a cgroup's total CPU time in nanoseconds.
pub(super) fn read_cpu_nanos(cgroups: &Cgroups, cgroup: &str) -> Option<u64> {
    let files = CgroupFiles { cgroups, cgroup };
    let seconds =
        files.read_value(("cpu.stat", "usage_usec", MICROS_PER_SECOND), ("cpuacct.usage", "", NANOS_PER_SECOND))?;
    Some((seconds * NANOS_PER_SECOND).round() as u64)
}

/// Returns a cgroup's memory statistics under their names in `/stats/summary`. Values that the kernel does not provide
/// are omitted.
pub(super) fn read_memory(cgroups: &Cgroups, cgroup: &str) -> Vec<(&'static str, i64)> {
    let stat = CgroupFiles { cgroups, cgroup }.read("memory.stat").unwrap_or_default();
    let counter = |v2_key: &str, v1_key: &str| {
        let key = if cgroups.is_version_2() { v2_key } else { v1_key };
        stat.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse::<i64>().ok())
    };
    let usage = cgroups.memory_usage(cgroup);
    let working_set = usage.map(|usage| (usage - counter("inactive_file", "total_inactive_file").unwrap_or(0)).max(0));
    let available = cgroups.memory_limit(cgroup).zip(working_set).map(|(limit, used)| (limit - used).max(0));
    let values = [
        ("availableBytes", available),
        ("usageBytes", usage),
        ("workingSetBytes", working_set),
        ("rssBytes", counter("anon", "total_rss")),
        ("pageFaults", counter("pgfault", "total_pgfault")),
        ("majorPageFaults", counter("pgmajfault", "total_pgmajfault")),
    ];
    values.into_iter().filter_map(|(field, value)| Some((field, value?))).collect()
}

/// Returns the part of a cgroup's memory usage that the kernel cannot easily reclaim, in bytes.
pub(super) fn read_working_set(cgroups: &Cgroups, cgroup: &str) -> Option<i64> {
    read_memory(cgroups, cgroup).into_iter().find(|(field, _)| *field == "workingSetBytes").map(|(_, bytes)| bytes)
}

/// The files of a cgroup.
struct CgroupFiles<'a> {
    cgroups: &'a Cgroups,
    cgroup: &'a str,
}

impl CgroupFiles<'_> {
    fn read(&self, file: &str) -> Option<String> {
        self.cgroups.read(self.cgroup, file, file)
    }

    fn read_value(&self, v2: ValueSource, v1: ValueSource) -> Option<f64> {
        let (file, key, divisor) = if self.cgroups.is_version_2() { v2 } else { v1 };
        let text = self.read(file)?;
        let number = match key {
            "" => text.trim(),
            key => text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?.trim(),
        };
        Some(number.parse::<f64>().ok()? / divisor)
    }

    /// Returns the samples for each block device. `devices_dir` is the directory that maps device numbers to names.
    fn disk_samples(&self, devices_dir: &Path) -> Vec<ContainerSample> {
        let mut samples = Vec::new();
        for (metric, key, (file, operation)) in &DISK_METRICS {
            let text = self.read(if self.cgroups.is_version_2() { "io.stat" } else { file }).unwrap_or_default();
            for (device, counters) in text.lines().filter_map(|line| line.split_once(' ')) {
                // Version 2: `8:0 rbytes=1 wbytes=2`. Version 1: `8:0 Read 1`.
                let v2_value = counters.split(' ').find_map(|counter| counter.strip_prefix(key)?.strip_prefix('='));
                let v1_value = || counters.strip_prefix(operation)?.strip_prefix(' ');
                let Some(value) = v2_value.or_else(v1_value).and_then(|value| value.parse().ok()) else { continue };
                let labels = vec![("device", device_path(devices_dir, device))];
                samples.push(ContainerSample { metric: *metric, labels, value });
            }
        }
        samples
    }

    /// Returns the total stall time in seconds, from a line such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=123`.
    fn read_stall_seconds(&self, file: &str, line_prefix: &str) -> Option<f64> {
        let text = self.read(file)?;
        let total = text.lines().find(|line| line.starts_with(line_prefix))?.rsplit_once("total=")?.1;
        Some(total.parse::<f64>().ok()? / MICROS_PER_SECOND)
    }
}

/// Returns the path of a block device, or its `major:minor` number if the path is unknown.
fn device_path(devices_dir: &Path, number: &str) -> String {
    let link = std::fs::read_link(devices_dir.join(number)).ok();
    let name = link.as_deref().and_then(Path::file_name).map(|name| format!("/dev/{}", name.to_string_lossy()));
    name.unwrap_or_else(|| number.to_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn write_files(files: &[(&str, &str)]) -> tempfile::TempDir {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        mount
    }

    /// Writes a cgroup's files and returns its samples as text. The metric names omit the `container_` prefix.
    fn samples(files: &[(&str, &str)]) -> Vec<String> {
        let mount = write_files(files);
        let cgroups = Cgroups::with_mount(mount.path(), "x");
        let text = |sample: ContainerSample| {
            let labels = sample.labels.into_iter().map(|(name, value)| format!("{name}={value}"));
            let labels: Vec<String> = labels.collect();
            let name = sample.metric.0.trim_start_matches("container_");
            [name.to_owned(), labels.join(","), sample.value.to_string()].join(" ").replace("  ", " ")
        };
        read_cgroup(&cgroups, "/p/c").into_iter().map(text).collect()
    }

    #[test]
    fn cgroup_v1_and_v2_yield_the_same_samples() {
        let v2 = [
            ("cgroup.controllers", "cpu memory"),
            ("p/c/cgroup.procs", "1\n2\n"),
            ("p/c/cpu.max", "50000 100000\n"),
            ("p/c/cpu.weight", "39\n"),
            (
                "p/c/cpu.stat",
                "user_usec 1500000\nsystem_usec 500000\nnr_periods 9\nnr_throttled 3\nthrottled_usec 250000\n",
            ),
            ("p/c/memory.stat", "file 4096\nfile_mapped 10\npgfault 7\npgmajfault 2\n"),
            ("p/c/io.stat", "999:7 rbytes=5 wbytes=6 rios=1 wios=2 dbytes=0 dios=0\n"),
        ];
        let v1 = [
            ("cpu,cpuacct/cgroup.procs", ""),
            ("cpu,cpuacct/p/c/cgroup.procs", "1\n2\n"),
            ("cpu,cpuacct/p/c/cpu.cfs_quota_us", "50000\n"),
            ("cpu,cpuacct/p/c/cpu.shares", "998\n"),
            ("cpu,cpuacct/p/c/cpuacct.usage_user", "1500000000\n"),
            ("cpu,cpuacct/p/c/cpuacct.usage_sys", "500000000\n"),
            ("cpu,cpuacct/p/c/cpu.stat", "nr_periods 9\nnr_throttled 3\nthrottled_time 250000000\n"),
            ("memory/cgroup.procs", ""),
            ("memory/p/c/memory.stat", "total_cache 4096\ntotal_mapped_file 10\ntotal_pgfault 7\ntotal_pgmajfault 2\n"),
            ("blkio/cgroup.procs", ""),
            ("blkio/p/c/blkio.throttle.io_service_bytes", "999:7 Read 5\n999:7 Write 6\nTotal 11\n"),
            ("blkio/p/c/blkio.throttle.io_serviced", "999:7 Read 1\n999:7 Write 2\nTotal 3\n"),
        ];
        let expected = [
            "cpu_user_seconds_total 1.5",
            "cpu_system_seconds_total 0.5",
            "memory_cache 4096",
            "memory_mapped_file 10",
            "cpu_cfs_periods_total 9",
            "cpu_cfs_throttled_periods_total 3",
            "cpu_cfs_throttled_seconds_total 0.25",
            "memory_failures_total failure_type=pgfault,scope=container 7",
            "memory_failures_total failure_type=pgmajfault,scope=container 2",
            "processes 2",
            "spec_memory_limit_bytes 0",
            "spec_cpu_quota 50000",
            "spec_cpu_period 100000",
            "spec_cpu_shares 998",
            "fs_reads_bytes_total device=999:7 5",
            "fs_writes_bytes_total device=999:7 6",
            "fs_reads_total device=999:7 1",
            "fs_writes_total device=999:7 2",
        ];
        assert_eq!(samples(&v2), expected);
        assert_eq!(samples(&v1), expected);
        assert!(samples(&[("cgroup.controllers", "")]).is_empty(), "the container has ended");
    }

    #[test]
    fn the_working_set_excludes_inactive_files() {
        let v2 = [
            ("cgroup.controllers", "cpu memory"),
            ("p/cpu.stat", "usage_usec 1500000\n"),
            ("p/memory.current", "900\n"),
            ("p/memory.stat", "anon_thp 1\nanon 300\ninactive_file 400\n"),
        ];
        let v1 = [
            ("all/cgroup.procs", ""),
            ("all/p/cpuacct.usage", "1500000000\n"),
            ("all/p/memory.usage_in_bytes", "900\n"),
            ("all/p/memory.stat", "inactive_file 1\ntotal_rss 300\ntotal_inactive_file 400\n"),
        ];
        for files in [v2, v1] {
            let mount = write_files(&files);
            let cgroups = Cgroups::with_mount(mount.path(), "x");
            assert_eq!(read_cpu_nanos(&cgroups, "/p"), Some(1_500_000_000));
            assert_eq!(read_memory(&cgroups, "/p"), [("usageBytes", 900), ("workingSetBytes", 500), ("rssBytes", 300)]);
            let values: Vec<f64> = read_pod_cgroup(&cgroups, "/p").iter().map(|sample| sample.value).collect();
            assert_eq!(values, [1.5, 900.0, 500.0, 300.0]);
        }
    }

    #[test]
    fn pressure_is_in_seconds() {
        let text = "some avg10=0.00 avg60=0.00 avg300=0.00 total=1500000\nfull avg10=0.00 total=0\n";
        let all = samples(&[("cgroup.controllers", ""), ("p/c/io.pressure", text)]);
        assert_eq!(all, ["pressure_io_waiting_seconds_total 1.5", "pressure_io_stalled_seconds_total 0"]);
    }
}
