//! Tests of pod deletion and grace periods, namespace deletion, and pod events.

use kybern_e2e::{Namespace, ensure, eventually, run, shell_pod};
use std::time::{Duration, Instant};

#[test]
fn a_pod_that_exits_on_sigterm_is_deleted_before_its_grace_period_ends() {
    let ns = Namespace::new("graceful");
    let manifest = shell_pod("polite", "trap 'echo terminated; exit 0' TERM; echo up; while :; do sleep 0.1; done");
    ns.apply(&manifest.replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 30"));
    eventually("the trap is set", || ensure(ns.kubectl(&["logs", "polite"])?.contains("up"), String::new));
    let log_follower = ns.background(&["logs", "-f", "polite"]);
    eventually("the log is followed", || {
        ensure(log_follower.output_so_far().contains("up"), || log_follower.output_so_far())
    });
    let start = Instant::now();
    ns.run(&["delete", "pod", "polite"]);
    let elapsed = start.elapsed();
    assert!(
        elapsed < Duration::from_secs(15),
        "it ended after SIGTERM, before the end of the grace period: {elapsed:?}"
    );
    eventually("the log has its last line", || {
        ensure(log_follower.output_so_far().contains("terminated"), || log_follower.output_so_far())
    });
}

#[test]
fn a_pod_that_ignores_sigterm_is_killed_after_its_grace_period() {
    let ns = Namespace::new("deaf");
    let manifest = shell_pod("deaf", "trap '' TERM; echo up; while :; do sleep 0.1; done");
    ns.apply(&manifest.replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 3"));
    eventually("the trap is set", || ensure(ns.kubectl(&["logs", "deaf"])?.contains("up"), String::new));
    let start = Instant::now();
    ns.run(&["delete", "pod", "deaf", "--wait=false"]);
    let grace = ns.jsonpath(&["pod", "deaf"], "{.metadata.deletionGracePeriodSeconds}").unwrap();
    assert_eq!(grace, "3");
    eventually("the pod is deleted", || {
        ensure(ns.kubectl(&["get", "pods", "-o", "name"])?.is_empty(), || "still there".into())
    });
    let elapsed = start.elapsed();
    assert!((Duration::from_millis(2500)..Duration::from_secs(20)).contains(&elapsed), "{elapsed:?}");
}

#[test]
fn a_forced_deletion_does_not_wait() {
    let ns = Namespace::new("force");
    ns.apply(&shell_pod("p", "trap '' TERM; while :; do sleep 1; done").replace("Seconds: 1", "Seconds: 600"));
    ns.wait_until_ready("p");
    ns.run(&["delete", "pod", "p", "--force", "--grace-period=0"]);
    assert!(ns.run_expecting_error(&["get", "pod", "p"]).contains("(NotFound)"));
}

#[test]
fn deleting_a_namespace_deletes_its_objects() {
    let ns = Namespace::new("emptied");
    ns.apply(&kybern_e2e::web_deployment("web", 2));
    ns.run(&["create", "configmap", "c"]);
    ns.wait_for_rollout("web");
    let output = run(&["delete", "namespace", ns.name(), "--timeout=60s"], None).unwrap();
    assert!(output.starts_with(&format!("namespace \"{}\" deleted", ns.name())), "{output}");
    assert_eq!(ns.run(&["get", "pods,configmaps,deployments,replicasets", "-o", "name"]), "");
    let error = ns.run_expecting_error(&["create", "configmap", "late"]);
    assert!(error.contains("not found"), "{error}");
}

#[test]
fn pod_events_are_recorded_and_can_be_selected() {
    let ns = Namespace::new("events");
    ns.apply(&shell_pod("p", "exit 0"));
    eventually("the pod succeeds", || {
        let phase = ns.jsonpath(&["pod", "p"], "{.status.phase}")?;
        ensure(phase == "Succeeded", || phase.clone())
    });
    let reasons = |selector: &str| ns.jsonpath(&["events", "--field-selector", selector], "{.items[*].reason}");
    eventually("the scheduler and the agent report events", || {
        let pod_reasons = reasons("involvedObject.name=p")?;
        ensure(["Scheduled", "Pulled", "Created", "Started"].iter().all(|r| pod_reasons.contains(r)), || {
            pod_reasons.clone()
        })
    });
    assert_eq!(reasons("involvedObject.name=p,reason=Started").unwrap(), "Started");
    assert_eq!(reasons("involvedObject.name=nobody").unwrap(), "");
    let table = ns.run(&["events", "--for", "pod/p"]);
    assert!(table.contains("Pod/p") && table.contains("Successfully assigned"), "{table}");
}
