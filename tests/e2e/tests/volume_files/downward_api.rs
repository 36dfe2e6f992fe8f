//! Tests how pod fields appear as files in `downwardAPI` volumes and in projected volumes. Each test's comment quotes
//! the name of the Kubernetes conformance test that it mirrors.

use super::{namespace, pod, run_to_completion, start_sleeping_pod, wait_for_output};
use Source::{DownwardApi, Projected};
use serde_json::{Value, json};

/// A type of volume that exposes pod fields as files.
#[derive(Debug, Clone, Copy)]
enum Source {
    DownwardApi,
    Projected,
}

impl Source {
    /// Returns a volume with one file, named `value`. `item` selects the pod field, and may set the file's mode.
    fn volume(self, item: &Value) -> Value {
        let mut item = item.clone();
        item["path"] = "value".into();
        match self {
            DownwardApi => json!({"downwardAPI": {"items": [item]}}),
            Projected => json!({"projected": {"sources": [{"downwardAPI": {"items": [item]}}]}}),
        }
    }

    /// Checks that the file contains `expected`, in a container whose requests and limits are `resources`.
    fn check_content(self, item: &Value, resources: &Value, expected: &str) {
        let mut pod = pod("cat /volumes/0/value", &[self.volume(item)]);
        pod["spec"]["containers"][0]["resources"] = resources.clone();
        assert_eq!(run_to_completion(&namespace(), &pod), expected);
    }

    /// Checks that for a container without a limit, the file contains the node's allocatable amount.
    fn check_allocatable(self, resource: &str) {
        let ns = namespace();
        let item = resource_field(&format!("limits.{resource}"), "1");
        let limit = run_to_completion(&ns, &pod("cat /volumes/0/value", &[self.volume(&item)]));
        let node = ns.jsonpath(&["pod", "p"], "{.spec.nodeName}").expect("the pod");
        let allocatable = ns.jsonpath(&["node", &node], &format!("{{.status.allocatable.{resource}}}"));
        assert_eq!(limit, whole_units(&allocatable.expect("the node")).to_string());
    }

    /// Checks that only the file's owner can read it.
    fn check_mode(self, item: &Value, default_mode: Option<u32>) {
        let mut volume = self.volume(item);
        if let Some(mode) = default_mode {
            let source_field = if matches!(self, DownwardApi) { "downwardAPI" } else { "projected" };
            volume[source_field]["defaultMode"] = mode.into();
        }
        let pod = pod("stat -Lc %a /volumes/0/value; cat /volumes/0/value", &[volume]);
        assert_eq!(run_to_completion(&namespace(), &pod), "400\np");
    }

    /// Checks that the file is updated when the label or annotation `key` changes. `verb` is the kubectl command that
    /// makes the change.
    fn check_update(self, field: &str, verb: &str, key: &str) {
        let ns = namespace();
        start_sleeping_pod(&ns, &[self.volume(&pod_field(field))]);
        // Use grep, because the file may list other labels or annotations too.
        let command = format!("grep {key}= /volumes/0/value");
        ns.run(&[verb, "pod", "p", &format!("{key}=changed"), "--overwrite"]);
        wait_for_output(&ns, &command, &format!("{key}=\"changed\""));
    }
}

fn pod_field(path: &str) -> Value {
    json!({"fieldRef": {"fieldPath": path}})
}

fn resource_field(resource: &str, divisor: &str) -> Value {
    json!({"resourceFieldRef": {"containerName": "main", "resource": resource, "divisor": divisor}})
}

fn resources() -> Value {
    json!({"limits": {"cpu": "1250m", "memory": "64Mi"}, "requests": {"cpu": "250m", "memory": "32Mi"}})
}

/// Converts a quantity from a node's status to bytes or CPUs, rounded up.
fn whole_units(quantity: &str) -> u64 {
    let digits = quantity.trim_end_matches(|c: char| !c.is_ascii_digit());
    let number: u64 = digits.parse().expect("a number");
    match &quantity[digits.len()..] {
        "" => number,
        "m" => number.div_ceil(1000),
        "Ki" => number << 10,
        "Mi" => number << 20,
        "Gi" => number << 30,
        unit => panic!("unknown unit {unit:?} in {quantity:?}"),
    }
}

/// "DownwardAPI volume, CPU limits"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_exposes_the_cpu_limit() {
    DownwardApi.check_content(&resource_field("limits.cpu", "1"), &resources(), "2");
}

/// "DownwardAPI volume, CPU request"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_exposes_the_cpu_request() {
    DownwardApi.check_content(&resource_field("requests.cpu", "1m"), &resources(), "250");
}

/// "DownwardAPI volume, memory limits"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_exposes_the_memory_limit() {
    DownwardApi.check_content(&resource_field("limits.memory", "1"), &resources(), "67108864");
}

/// "DownwardAPI volume, memory request"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_exposes_the_memory_request() {
    DownwardApi.check_content(&resource_field("requests.memory", "1"), &resources(), "33554432");
}

/// "DownwardAPI volume, CPU limit, default node allocatable"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_cpu_limit_defaults_to_node_allocatable() {
    DownwardApi.check_allocatable("cpu");
}

/// "DownwardAPI volume, memory limit, default node allocatable"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_memory_limit_defaults_to_node_allocatable() {
    DownwardApi.check_allocatable("memory");
}

/// "DownwardAPI volume, pod name"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_exposes_the_pod_name() {
    DownwardApi.check_content(&pod_field("metadata.name"), &json!({}), "p");
}

/// "DownwardAPI volume, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_applies_the_default_mode() {
    DownwardApi.check_mode(&pod_field("metadata.name"), Some(0o400));
}

/// "DownwardAPI volume, file mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_applies_the_file_mode() {
    let mut item = pod_field("metadata.name");
    item["mode"] = json!(0o400);
    DownwardApi.check_mode(&item, None);
}

/// "DownwardAPI volume, update annotations"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_shows_updated_annotations() {
    DownwardApi.check_update("metadata.annotations", "annotate", "builder");
}

/// "DownwardAPI volume, update label"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn downward_api_volume_shows_updated_labels() {
    DownwardApi.check_update("metadata.labels", "label", "color");
}

/// "Projected Volume, DownwardAPI, CPU limits"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_exposes_the_cpu_limit() {
    Projected.check_content(&resource_field("limits.cpu", "1"), &resources(), "2");
}

/// "Projected Volume, DownwardAPI, CPU request"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_exposes_the_cpu_request() {
    Projected.check_content(&resource_field("requests.cpu", "1m"), &resources(), "250");
}

/// "Projected Volume, DownwardAPI, memory limits"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_exposes_the_memory_limit() {
    Projected.check_content(&resource_field("limits.memory", "1"), &resources(), "67108864");
}

/// "Projected Volume, DownwardAPI, memory request"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_exposes_the_memory_request() {
    Projected.check_content(&resource_field("requests.memory", "1"), &resources(), "33554432");
}

/// "Projected Volume, DownwardAPI, CPU limit, node allocatable"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_cpu_limit_defaults_to_node_allocatable() {
    Projected.check_allocatable("cpu");
}

/// "Projected Volume, DownwardAPI, memory limit, node allocatable"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_memory_limit_defaults_to_node_allocatable() {
    Projected.check_allocatable("memory");
}

/// "Projected Volume, DownwardAPI, pod name"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_exposes_the_pod_name() {
    Projected.check_content(&pod_field("metadata.name"), &json!({}), "p");
}

/// "Projected Volume, DownwardAPI, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_applies_the_default_mode() {
    Projected.check_mode(&pod_field("metadata.name"), Some(0o400));
}

/// "Projected Volume, DownwardAPI, volume mode 0400", for one file
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_applies_the_file_mode() {
    let mut item = pod_field("metadata.name");
    item["mode"] = json!(0o400);
    Projected.check_mode(&item, None);
}

/// "Projected Volume, DownwardAPI, update annotation"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_shows_updated_annotations() {
    Projected.check_update("metadata.annotations", "annotate", "builder");
}

/// "Projected Volume, DownwardAPI, update labels"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_shows_updated_labels() {
    Projected.check_update("metadata.labels", "label", "color");
}
