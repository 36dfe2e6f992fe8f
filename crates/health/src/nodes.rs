//! Finds problems with nodes.

use super::servers::MAX_CLOCK_OFFSET_MS;
use super::{ClusterState, Problem, condition, items, qualified_name, text, time, truncate_message};
use ipnet::IpNet;
use kybern_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Namespace of the nodes' Leases, which they renew every ten seconds.
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The node conditions that indicate a problem, each with the cause and the remedy.
const PROBLEM_CONDITIONS: [(&str, &str, &str); 4] = [
    (
        "DiskPressure",
        "is out of disk space, so it evicts pods and accepts no new ones",
        "free some disk space there, for example with `kybern image prune --containerd /run/kybern/containerd.sock`",
    ),
    (
        "MemoryPressure",
        "is out of memory, so it evicts pods and accepts no new ones",
        "set memory limits for its pods, or add a node",
    ),
    ("PIDPressure", "has too many processes", "find the pod that starts them with `ps -ef --forest` there"),
    ("NetworkUnavailable", "has no pod network", "see `journalctl -u kybern-agent` there"),
];

/// Returns true if a node is Ready.
pub fn is_ready(node: &Value) -> bool {
    condition(node, "Ready").is_some_and(|ready| ready["status"] == "True")
}

pub(super) fn find_problems(state: &ClusterState) -> Vec<Problem> {
    let nodes = state.list("nodes").iter();
    nodes.flat_map(|node| check_node(node, state)).chain(find_stale_pod_addresses(state)).collect()
}

/// Reports each ready node that runs pods with addresses outside its pod ranges. A node gets other ranges if it is
/// deleted and registers again.
fn find_stale_pod_addresses(state: &ClusterState) -> Vec<Problem> {
    let ranges = |node: &Value| -> Vec<IpNet> {
        items(&node["spec"]["podCIDRs"]).iter().filter_map(|range| text(range).parse().ok()).collect()
    };
    let ready_nodes = state.list("nodes").iter().filter(|node| is_ready(node));
    let ranges: BTreeMap<&str, _> = ready_nodes.map(|node| (text(&node["metadata"]["name"]), ranges(node))).collect();
    let mut stale_pods = BTreeMap::<&str, Vec<&Value>>::new();
    for pod in state.list("pods") {
        let node = text(&pod["spec"]["nodeName"]);
        let (Some(ranges), Ok(address)) = (ranges.get(node), text(&pod["status"]["podIP"]).parse::<IpAddr>()) else {
            continue;
        };
        let uses_pod_network = pod["status"]["phase"] == "Running" && pod["spec"]["hostNetwork"] != true;
        if uses_pod_network && !ranges.is_empty() && !ranges.iter().any(|range| range.contains(&address)) {
            stale_pods.entry(node).or_default().push(pod);
        }
    }
    let describe = |(node, pods): (&str, Vec<&Value>)| {
        let (example, address) = (qualified_name(pods[0]), text(&pods[0]["status"]["podIP"]));
        let (range, count) = (ranges[node][0], pods.len());
        Problem::new(
            format!("node {node}"),
            format!(
                "has the pod range {range}, so {count} of its pods cannot be reached, such as {example} at {address}"
            ),
            "the agent restarts them with new addresses; if it does not, delete them",
        )
        .about("v1", "Pod", pods[0])
    };
    stale_pods.into_iter().map(describe).collect()
}

fn check_node(node: &Value, state: &ClusterState) -> Vec<Problem> {
    let name = text(&node["metadata"]["name"]);
    let problem =
        |cause: &str, remedy: &str| Problem::new(format!("node {name}"), cause, remedy).about("v1", "Node", node);
    if !is_ready(node) {
        let ready = condition(node, "Ready");
        let message = ready.map(|ready| truncate_message(text(&ready["message"]))).unwrap_or_default();
        let is_unreachable = ready.is_none_or(|ready| ready["status"] == "Unknown");
        return vec![if is_unreachable {
            problem(
                "is not Ready: its agent does not report to the servers",
                "start the machine and its kybern-agent service, and see `journalctl -u kybern-agent` there; if it is gone for good, `kubectl delete node`",
            )
        } else {
            problem(&format!("is not Ready: {message}"), "see `journalctl -u kybern-agent` there")
        }];
    }
    let has_condition = |name: &str| condition(node, name).is_some_and(|found| found["status"] == "True");
    let problem_conditions = PROBLEM_CONDITIONS.iter().filter(|(name, ..)| has_condition(name));
    let mut problems: Vec<Problem> = problem_conditions.map(|(_, cause, remedy)| problem(cause, remedy)).collect();
    if let Some(seconds) = clock_seconds_ahead(name, state) {
        let cause = format!("has a clock that is {seconds} s ahead of the servers'");
        problems.push(problem(&cause, "synchronise it, for example with `timedatectl set-ntp true`"));
    }
    problems
}

/// Returns how many seconds a node's clock is ahead of the servers' clocks, if that exceeds `MAX_CLOCK_OFFSET_MS`. The
/// node's time is taken from the `renewTime` in its Lease.
fn clock_seconds_ahead(node: &str, state: &ClusterState) -> Option<i64> {
    let is_node_lease =
        |lease: &&Value| lease["metadata"]["namespace"] == LEASE_NAMESPACE && lease["metadata"]["name"] == node;
    let renew_time = time(&state.list("leases").iter().find(is_node_lease)?["spec"]["renewTime"])?;
    let servers =
        state.servers.iter().filter(|server| !server.entry.api_address.is_empty() && server.problem.is_empty());
    let server_time = state.now.as_millisecond() + servers.map(|server| server.clock_offset_ms).max()?;
    let ahead_ms = renew_time.as_millisecond() - server_time;
    (ahead_ms > MAX_CLOCK_OFFSET_MS).then_some(ahead_ms / 1_000)
}

#[cfg(test)]
mod tests {
    use super::super::{ServerState, single_problem_text};
    use super::*;
    use crate::members::ServerEntry;
    use kybern_json::json;

    fn state(conditions: &[(&str, &str)], renew_time: &str) -> ClusterState {
        let condition = |(name, status): &(&str, &str)| json!({"type": name, "status": status, "message": "no CNI."});
        let conditions: Vec<Value> = conditions.iter().map(condition).collect();
        let node = json!({"metadata": {"name": "n"}, "status": {"conditions": conditions}});
        let lease = json!({"metadata": {"namespace": LEASE_NAMESPACE, "name": "n"}, "spec": {"renewTime": renew_time}});
        let entry = ServerEntry { api_address: "10.0.0.1:6443".into(), ..ServerEntry::default() };
        ClusterState {
            now: "2026-01-01T00:00:00Z".parse().unwrap(),
            servers: vec![ServerState { entry, clock_offset_ms: 1_000, ..ServerState::default() }],
            objects: [("nodes", vec![node]), ("leases", vec![lease])].into(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn each_node_problem_is_explained() {
        let now = "2026-01-01T00:00:00.000000Z";
        for (conditions, renew_time, expected) in [
            (&[("Ready", "True"), ("DiskPressure", "False")][..], now, ""),
            (&[("Ready", "False")], now, "node n is not Ready: no CNI; see"),
            (&[("Ready", "Unknown")], now, "its agent does not report"),
            (&[], now, "its agent does not report"),
            (&[("Ready", "True"), ("DiskPressure", "True")], now, "node n is out of disk space"),
            (&[("Ready", "True")], "2026-01-01T00:01:01Z", "has a clock that is 60 s ahead"),
        ] {
            let problem = single_problem_text(&find_problems(&state(conditions, renew_time)));
            assert!(
                problem.contains(expected) && problem.is_empty() == expected.is_empty(),
                "{problem}, not {expected}"
            );
        }
    }

    #[test]
    fn pods_with_addresses_outside_the_range_of_their_node_are_reported() {
        let explain = |address: &str, host_network: bool, phase: &str| {
            let mut state = state(&[("Ready", "True")], "2026-01-01T00:00:00Z");
            state.objects.get_mut("nodes").unwrap()[0]["spec"] = json!({"podCIDRs": ["10.42.1.0/24"]});
            let pod = json!({"metadata": {"namespace": "shop", "name": "web"},
                "spec": {"nodeName": "n", "hostNetwork": host_network}, "status": {"phase": phase, "podIP": address}});
            state.objects.insert("pods", vec![pod]);
            single_problem_text(&find_problems(&state))
        };
        let expected = "node n has the pod range 10.42.1.0/24, so 1 of its pods cannot be reached, such as shop/web at \
            10.42.0.5; the agent restarts them with new addresses; if it does not, delete them";
        assert_eq!(explain("10.42.0.5", false, "Running"), expected);
        assert_eq!(explain("10.42.1.5", false, "Running"), "");
        assert_eq!(explain("192.0.2.1", true, "Running"), "");
        assert_eq!(explain("10.42.0.5", false, "Succeeded"), "");
    }
}
