//! The kubelet's own metrics, in the OpenMetrics format. They cover the node's pods and the agent's process.

use crate::runtime::Runtime;
use kybern_wire::cri as pb;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// A metric's name (without the `_total` suffix of counters), type and help text.
type Metric = (&'static str, &'static str, &'static str);

const NODE_NAME: Metric = ("kubelet_node_name", "gauge", "The node's name. The value is always 1.");
const RUNNING_PODS: Metric = ("kubelet_running_pods", "gauge", "Number of pods that have a running pod sandbox.");
const RUNNING_CONTAINERS: Metric = ("kubelet_running_containers", "gauge", "Number of containers by state.");
const TASK_PANICS: Metric = ("kybern_agent_task_panics", "counter", "Panics of the agent's tasks.");
const CPU: Metric = ("process_cpu_seconds", "counter", "Total user and system CPU time spent in seconds.");
const START_TIME: Metric =
    ("process_start_time_seconds", "gauge", "Start time of the process since unix epoch in seconds.");
const RESIDENT_MEMORY: Metric = ("process_resident_memory_bytes", "gauge", "Resident memory size in bytes.");
const VIRTUAL_MEMORY: Metric = ("process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.");
const OPEN_FILES: Metric = ("process_open_fds", "gauge", "Number of open file descriptors.");
const MAX_FILES: Metric = ("process_max_fds", "gauge", "Maximum number of open file descriptors.");

/// The times in /proc are in clock ticks, which are hundredths of a second.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the metrics, without the closing `# EOF`. Metrics that cannot be read are omitted.
pub(super) async fn metrics(node: &str, runtime: &dyn Runtime) -> String {
    let mut text = String::new();
    write_metric(&mut text, NODE_NAME, [(format!("{{node=\"{node}\"}}"), "1".to_owned())]);
    if let Ok((sandboxes, containers)) = tokio::try_join!(runtime.sandboxes(None), runtime.containers(None)) {
        let ready = sandboxes.iter().filter(|s| s.state() == pb::PodSandboxState::SandboxReady).count();
        write_metric(&mut text, RUNNING_PODS, [unlabeled_sample(ready)]);
        let mut by_state: BTreeMap<&str, usize> = BTreeMap::new();
        containers.iter().for_each(|c| *by_state.entry(state_name(c.state())).or_default() += 1);
        let states = by_state.into_iter();
        let states = states.map(|(state, count)| (format!("{{container_state=\"{state}\"}}"), count.to_string()));
        write_metric(&mut text, RUNNING_CONTAINERS, states);
    }
    let panics = kybern_supervise::panic_counts().into_iter();
    let panics = panics.map(|(task, count)| (format!("{{task=\"{task}\"}}"), count.to_string()));
    write_metric(&mut text, TASK_PANICS, panics);
    write_process_metrics(&mut text, Path::new("/proc"));
    text
}

fn state_name(state: pb::ContainerState) -> &'static str {
    match state {
        pb::ContainerState::ContainerCreated => "created",
        pb::ContainerState::ContainerRunning => "running",
        pb::ContainerState::ContainerExited => "exited",
        pb::ContainerState::ContainerUnknown => "unknown",
    }
}

/// Writes this process's metrics. Stops and returns `None` at the first metric that cannot be read.
fn write_process_metrics(text: &mut String, proc: &Path) -> Option<()> {
    let read = |file: &str| std::fs::read_to_string(proc.join(file)).ok();
    let stat = read("self/stat")?;
    // The program's name, in parentheses, may contain spaces. The first field after it is field 3 in the numbering that
    // proc(5) uses.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let (cpu_ticks, start_ticks) = (ticks(14)? + ticks(15)?, ticks(22)?); // utime + stime, starttime
    write_metric(
        text,
        CPU,
        [unlabeled_sample(format!("{}.{:02}", cpu_ticks / TICKS_PER_SECOND, cpu_ticks % TICKS_PER_SECOND))],
    );
    let boot_time: u64 = read("stat")?.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    write_metric(text, START_TIME, [unlabeled_sample(boot_time + start_ticks / TICKS_PER_SECOND)]);
    let status = read("self/status")?;
    let kibibytes = |name: &str| -> Option<u64> {
        status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
    };
    write_metric(text, RESIDENT_MEMORY, [unlabeled_sample(kibibytes("VmRSS:")? * 1024)]);
    write_metric(text, VIRTUAL_MEMORY, [unlabeled_sample(kibibytes("VmSize:")? * 1024)]);
    write_metric(text, OPEN_FILES, [unlabeled_sample(std::fs::read_dir(proc.join("self/fd")).ok()?.count())]);
    let limits = read("self/limits")?;
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?;
    write_metric(text, MAX_FILES, [unlabeled_sample(limit.parse::<u64>().ok()?)]);
    Some(())
}

/// Returns a sample without labels.
fn unlabeled_sample(value: impl ToString) -> (String, String) {
    (String::new(), value.to_string())
}

/// Writes a metric: its name, type and help text, and its samples, which are pairs of labels and values.
pub(crate) fn write_metric(
    text: &mut String,
    (name, metric_type, help): (&str, &str, &str),
    samples: impl IntoIterator<Item = (String, String)>,
) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {metric_type}");
    let suffix = if metric_type == "counter" { "_total" } else { "" };
    for (labels, value) in samples {
        let _ = writeln!(text, "{name}{suffix}{labels} {value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn pods_containers_and_the_process_are_measured() {
        let runtime = FakeRuntime::default();
        let sandbox = runtime.run_sandbox(pb::PodSandboxConfig::default(), "").await.unwrap();
        for _ in 0..2 {
            let config = pb::ContainerConfig::default();
            runtime.create_container(&sandbox, config, pb::PodSandboxConfig::default()).await.unwrap();
        }
        let text = metrics("n1", &runtime).await;
        for line in [
            "kubelet_node_name{node=\"n1\"} 1",
            "kubelet_running_pods 1",
            "kubelet_running_containers{container_state=\"created\"} 2",
            "# TYPE process_cpu_seconds counter",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}: {text}");
        }
        let sample = |name: &str| text.lines().find_map(|l| l.strip_prefix(name)?.trim().parse::<f64>().ok());
        assert!(sample("process_cpu_seconds_total ").is_some(), "{text}");
        for name in ["process_resident_memory_bytes ", "process_start_time_seconds ", "process_open_fds "] {
            assert!(sample(name).is_some_and(|value| value > 0.0), "{name}: {text}");
        }
    }

    #[tokio::test]
    async fn panics_are_counted_by_task() {
        kybern_supervise::record_panic("test-metrics", &"injected");
        let text = metrics("n1", &FakeRuntime::default()).await;
        assert!(text.contains("kybern_agent_task_panics_total{task=\"test-metrics\"} 1\n"), "{text}");
    }
}
