//! Tests the servers' `manifests` directories: objects defined in a file on any server are applied, updated and pruned.

use kybern_e2e::{Namespace, ensure, eventually, require_env, run};
use std::path::PathBuf;
use std::process::Command;

/// Returns the path of a file in a server's manifests directory. Returns `None` unless this is a `kybern dev` cluster,
/// whose servers run on this machine.
fn manifest_path(server: &str, file: &str) -> Option<PathBuf> {
    let [cluster] = require_env(["KYBERN_NAME"])?;
    let directory = format!("/var/lib/kybern/dev/{cluster}/{server}/server/manifests");
    Some(PathBuf::from(directory).join(file))
}

fn config_map(namespace: &str, name: &str, value: &str) -> String {
    let metadata = format!("{{ namespace: {namespace}, name: {name} }}");
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {metadata}\ndata: {{ key: {value} }}\n")
}

/// Waits until the entry `key` in the ConfigMap `name` equals `value`.
fn wait_for_value(ns: &Namespace, name: &str, value: &str) {
    eventually("the manifest is applied", || {
        let actual = ns.jsonpath(&["configmap", name], "{.data.key}")?;
        ensure(actual == value, || format!("{name} has {actual}"))
    });
}

/// Returns the output of `kybern status`. Ignores its exit code, which also reflects problems elsewhere in the cluster.
fn status() -> String {
    let program = std::env::var("KYBERN").expect("KYBERN");
    let output = Command::new(program).arg("status").output().expect("kybern status");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn wait_until_deleted(ns: &Namespace, name: &str) {
    eventually("the object is pruned", || {
        let remaining = ns.kubectl(&["get", "configmap", name, "--ignore-not-found", "-o", "name"])?;
        ensure(remaining.is_empty(), || remaining.clone())
    });
}

#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn files_on_any_server_are_applied_and_pruned() {
    let Some(first_server_file) = manifest_path("server-1", "e2e.yaml") else { return };
    let Some(third_server_file) = manifest_path("server-3", "e2e.yaml") else { return };
    let ns = Namespace::new("manifests");
    let both_config_maps =
        |value: &str| [config_map(ns.name(), "a", value), config_map(ns.name(), "b", value)].join("---\n");
    std::fs::write(&first_server_file, both_config_maps("one")).expect("a manifest");
    wait_for_value(&ns, "a", "one");
    wait_for_value(&ns, "b", "one");
    // If several servers have a file with the same name, the newest file wins.
    std::fs::write(&third_server_file, config_map(ns.name(), "a", "two")).expect("a manifest");
    wait_for_value(&ns, "a", "two");
    wait_until_deleted(&ns, "b");
    std::fs::remove_file(&third_server_file).expect("the manifest");
    wait_for_value(&ns, "b", "one");
    std::fs::remove_file(&first_server_file).expect("the manifest");
    wait_until_deleted(&ns, "a");
    wait_until_deleted(&ns, "b");
}

#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn an_invalid_manifest_is_reported_until_it_is_corrected() {
    let Some(file) = manifest_path("server-2", "e2e-invalid.yaml") else { return };
    let ns = Namespace::new("invalid");
    std::fs::write(&file, config_map(ns.name(), "UPPER", "one")).expect("a manifest");
    let reason = eventually("an event names the file", || {
        let args = ["get", "events", "--namespace=kube-system", "--field-selector=type=Warning", "-o"];
        let messages = run(&[&args[..], &["jsonpath={range .items[*]}{.message}{\"\\n\"}{end}"]].concat(), None)?;
        let line = messages.lines().find(|line| line.contains("e2e-invalid.yaml")).map(str::to_owned);
        ensure(line.is_some(), || messages.clone())?;
        Ok(line.unwrap_or_default())
    });
    assert!(reason.contains("UPPER"), "{reason}");
    let output = status();
    assert!(output.contains("manifest e2e-invalid.yaml cannot be applied: ConfigMap"), "{output}");
    std::fs::write(&file, config_map(ns.name(), "lower", "one")).expect("a manifest");
    wait_for_value(&ns, "lower", "one");
    eventually("the status no longer names the file", || {
        let output = status();
        ensure(output.contains("servers") && !output.contains("e2e-invalid.yaml"), || output.clone())
    });
    std::fs::remove_file(&file).expect("the manifest");
    wait_until_deleted(&ns, "lower");
}
