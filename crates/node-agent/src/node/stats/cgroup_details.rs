//! Adds swap usage and pressure to the entries of `/stats/summary`. They are read from the cgroups, because older
//! runtimes report neither.

use super::summary::{items, system_cgroups};
use super::swap::SwapStats;
use super::{MemInfo, psi};
use crate::cgroup::Cgroups;
use crate::node::sandboxes::SandboxUsage;
use crate::runtime::CONTAINER_NAME;
use jiff::Timestamp;
use kybern_json::Value;
use kybern_wire::cri as pb;

/// Returns the summary with the swap usage and pressure of the node, its system containers, pods and containers.
pub(super) fn with_swap_and_pressure(
    mut summary: Value,
    containers: &[(pb::Container, pb::ContainerStats)],
    sandboxes: &[SandboxUsage],
    cgroups: &Cgroups,
    now: Timestamp,
) -> Value {
    let add = |entry: &mut Value, cgroup: &str| {
        psi::add_to_entry(entry, cgroups, cgroup, now);
        if let Some(swap) = SwapStats::read(cgroups, cgroup) {
            entry["swap"] = swap.to_json(now);
        }
    };
    let node = &mut summary["node"];
    psi::add_to_entry(node, cgroups, "/", now);
    node["swap"] = SwapStats::for_machine(MemInfo::read()).to_json(now);
    for (name, _, memory_cgroup) in system_cgroups(cgroups) {
        let entries = node.get_mut("systemContainers").into_iter().flat_map(items);
        entries.filter(|entry| entry["name"] == name).for_each(|entry| add(entry, &memory_cgroup));
    }
    for pod in items(&mut summary["pods"]) {
        let uid = pod["podRef"]["uid"].as_str().unwrap_or_default();
        let Some(sandbox) = sandboxes.iter().find(|s| s.pod_uid == uid && !s.cgroup.is_empty()) else { continue };
        add(pod, sandbox.pod_cgroup());
        for (container, _) in containers.iter().filter(|(container, _)| container.pod_sandbox_id == sandbox.id) {
            let name = container.labels.get(CONTAINER_NAME).map(String::as_str);
            if let Some(entry) = items(&mut pod["containers"]).find(|entry| entry["name"].as_str() == name) {
                add(entry, &sandbox.container_cgroup(&container.id));
            }
        }
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::cgroup_stats::tests::write_files;
    use kybern_json::json;

    #[test]
    fn each_entry_has_the_values_of_its_own_cgroup() {
        let mount = write_files(&[
            ("cgroup.controllers", ""),
            ("cpu.pressure", "some avg10=0.00 avg60=0.00 avg300=0.00 total=5\n"),
            ("podu/memory.swap.current", "40\n"),
            ("podu/memory.swap.max", "max\n"),
            ("podu/c1/memory.swap.current", "30\n"),
            ("podu/c1/memory.swap.max", "100\n"),
            ("podu/c1/io.pressure", "some total=9\nfull avg10=1.50 avg60=0.50 avg300=0.25 total=7\n"),
        ]);
        let labels = [(CONTAINER_NAME.to_owned(), "c".to_owned())].into();
        let container = pb::Container { id: "c1".into(), pod_sandbox_id: "s1".into(), labels, ..Default::default() };
        let sandbox =
            SandboxUsage { id: "s1".into(), pod_uid: "u".into(), cgroup: "/podu/s1".into(), ..Default::default() };
        let summary = with_swap_and_pressure(
            json!({"node": {}, "pods": [{"podRef": {"uid": "u"}, "containers": [{"name": "c"}]}]}),
            &[(container, pb::ContainerStats::default())],
            &[sandbox],
            &Cgroups::with_mount(mount.path(), "x"),
            Timestamp::UNIX_EPOCH,
        );
        let (pod, time) = (&summary["pods"][0], "1970-01-01T00:00:00Z");
        assert_eq!(summary["node"]["cpu"]["psi"]["some"]["total"], 5);
        assert_eq!(pod["swap"], json!({"time": time, "swapUsageBytes": 40}));
        assert!(pod.get("io").is_none());
        let container = &pod["containers"][0];
        assert_eq!(container["swap"], json!({"time": time, "swapUsageBytes": 30, "swapAvailableBytes": 70}));
        assert_eq!(container["io"]["psi"]["full"], json!({"total": 7, "avg10": 1.5, "avg60": 0.5, "avg300": 0.25}));
    }
}
