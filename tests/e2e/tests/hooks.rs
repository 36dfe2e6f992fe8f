//! Tests of preStop hooks.

use kybern_e2e::{Namespace, ensure, eventually, shell_pod};
use std::time::{Duration, Instant};

/// Starts a pod that prints a message when it receives SIGTERM. Its preStop hook is the shell command `hook`.
fn start_pod_with_hook(ns: &Namespace, grace_seconds: u32, hook: &str) {
    let script = "trap 'echo terminated; exit 0' TERM; echo up; while :; do sleep 0.1; done";
    let pod = shell_pod("p", script).replace("PeriodSeconds: 1", &format!("PeriodSeconds: {grace_seconds}"));
    let command = serde_json::Value::from(hook);
    ns.apply(&format!(
        "{pod}    lifecycle: {{ preStop: {{ exec: {{ command: [\"/bin/sh\", \"-c\", {command}] }} }} }}\n"
    ));
    eventually("the trap is set", || ensure(ns.kubectl(&["logs", "p"])?.contains("up"), String::new));
}

#[test]
fn a_container_gets_sigterm_after_its_pre_stop_hook() {
    let ns = Namespace::new("prestop");
    // The hook writes to the container's standard output.
    start_pod_with_hook(&ns, 30, "echo first > /proc/1/fd/1; sleep 1; echo then > /proc/1/fd/1");
    let log_follower = ns.background(&["logs", "-f", "p"]);
    eventually("the log is followed", || {
        ensure(log_follower.output_so_far().contains("up"), || log_follower.output_so_far())
    });
    ns.run(&["delete", "pod", "p"]);
    eventually("the log has its last line", || {
        ensure(log_follower.output_so_far().contains("terminated"), || log_follower.output_so_far())
    });
    assert_eq!(log_follower.finish().lines().collect::<Vec<_>>(), ["up", "first", "then", "terminated"]);
}

#[test]
fn a_hanging_pre_stop_hook_is_limited_by_the_grace_period() {
    let ns = Namespace::new("endless");
    start_pod_with_hook(&ns, 3, "sleep 600");
    let start = Instant::now();
    ns.run(&["delete", "pod", "p"]);
    let elapsed = start.elapsed();
    assert!((Duration::from_millis(2500)..Duration::from_secs(25)).contains(&elapsed), "{elapsed:?}");
}
