//! Tests how the keys of ConfigMaps and Secrets appear as files in `configMap`, `secret` and projected volumes. Each
//! test's comment quotes the name of the Kubernetes conformance test that it mirrors.

use super::{create, namespace, pod, run_to_completion, start_sleeping_pod, wait_for_output};
use Source::{ConfigMap, ProjectedConfigMap, ProjectedSecret, Secret};
use kybern_e2e::Namespace;
use serde_json::{Value, json};

/// A type of volume that exposes the keys of a ConfigMap or Secret as files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    ConfigMap,
    Secret,
    ProjectedConfigMap,
    ProjectedSecret,
}

impl Source {
    fn is_secret(self) -> bool {
        matches!(self, Secret | ProjectedSecret)
    }

    /// Creates a ConfigMap or Secret with the key `data-1`.
    fn create(self, ns: &Namespace, name: &str, value: &str) {
        let kind: &[&str] = if self.is_secret() { &["secret", "generic"] } else { &["configmap"] };
        ns.run(&[&["create"][..], kind, &[name, &format!("--from-literal=data-1={value}")]].concat());
    }

    /// Sets the key `data-1` to the string "new", which is `bmV3` in base64.
    fn change(self, ns: &Namespace, name: &str) {
        let (kind, value) = if self.is_secret() { ("secret", "bmV3") } else { ("configmap", "new") };
        ns.run(&["patch", kind, name, "-p", &json!({"data": {"data-1": value}}).to_string()]);
    }

    /// Returns a volume for the named object. `options` may hold the additional fields `items`, `defaultMode` and
    /// `optional`.
    fn volume(self, name: &str, options: &Value) -> Value {
        let mut source = options.clone();
        source[if self == Secret { "secretName" } else { "name" }] = name.into();
        match self {
            ConfigMap => json!({"configMap": source}),
            Secret => json!({"secret": source}),
            ProjectedConfigMap => projected("configMap", source),
            ProjectedSecret => projected("secret", source),
        }
    }

    /// Checks the permissions and the content of the volume's file. `security_context` applies to the pod.
    fn check_file(self, options: &Value, security_context: &Value, mode: &str) {
        let ns = namespace();
        self.create(&ns, "keys", "value-1");
        let file = format!("/volumes/0/{}", options["items"][0]["path"].as_str().unwrap_or("data-1"));
        let mut pod = pod(&format!("stat -Lc %a {file}; cat {file}"), &[self.volume("keys", options)]);
        pod["spec"]["securityContext"] = security_context.clone();
        assert_eq!(run_to_completion(&ns, &pod), format!("{mode}\nvalue-1"));
    }

    /// Checks that two volumes in a pod can refer to the same object.
    fn check_two_volumes(self) {
        let ns = namespace();
        self.create(&ns, "keys", "value-1");
        let volume = self.volume("keys", &json!({}));
        let pod = pod("cat /volumes/0/data-1 /volumes/1/data-1", &[volume.clone(), volume]);
        assert_eq!(run_to_completion(&ns, &pod), "value-1value-1");
    }

    /// Checks that the files are updated when the object changes.
    fn check_update(self) {
        let ns = namespace();
        self.create(&ns, "keys", "old");
        start_sleeping_pod(&ns, &[self.volume("keys", &json!({}))]);
        wait_for_output(&ns, "cat /volumes/0/data-1", "old");
        self.change(&ns, "keys");
        wait_for_output(&ns, "cat /volumes/0/data-1", "new");
    }

    /// Checks that an immutable object allows only metadata changes and deletion.
    fn check_immutable(self) {
        let ns = namespace();
        let kind = if self.is_secret() { "secret" } else { "configmap" };
        self.create(&ns, "keys", "old");
        self.change(&ns, "keys");
        ns.run(&["patch", kind, "keys", "-p", r#"{"immutable": true}"#]);
        for patch in [r#"{"data": {"data-2": "bmV3"}}"#, r#"{"immutable": false}"#] {
            let error = ns.run_expecting_error(&["patch", kind, "keys", "-p", patch]);
            assert!(error.contains("field is immutable when `immutable` is set"), "{error}");
        }
        ns.run(&["label", kind, "keys", "color=green"]);
        ns.run(&["delete", kind, "keys"]);
    }

    /// Checks that the files in optional volumes are updated when their objects are created, changed or deleted.
    fn check_optional(self) {
        let ns = namespace();
        self.create(&ns, "deleted", "old");
        self.create(&ns, "changed", "old");
        start_sleeping_pod(
            &ns,
            &["deleted", "changed", "created"].map(|name| self.volume(name, &json!({"optional": true}))),
        );
        wait_for_output(&ns, "cat /volumes/*/data-1", "oldold");
        ns.run(&["delete", if self.is_secret() { "secret" } else { "configmap" }, "deleted"]);
        self.change(&ns, "changed");
        self.create(&ns, "created", "created");
        wait_for_output(&ns, "cat /volumes/*/data-1", "newcreated");
    }
}

/// Returns a projected volume with one source. A source cannot have a `defaultMode`, so that field moves to the volume.
fn projected(source_field: &str, mut source: Value) -> Value {
    let mode = source.as_object_mut().and_then(|fields| fields.remove("defaultMode"));
    let mut volume = json!({"projected": {"sources": [{source_field: source}]}});
    if let Some(mode) = mode {
        volume["projected"]["defaultMode"] = mode;
    }
    volume
}

fn as_root() -> Value {
    json!({})
}

fn as_non_root() -> Value {
    json!({"runAsUser": 1000})
}

fn as_non_root_with_fs_group() -> Value {
    json!({"runAsUser": 1000, "fsGroup": 1001})
}

fn all_keys() -> Value {
    json!({})
}

fn all_keys_with_mode(mode: u32) -> Value {
    json!({"defaultMode": mode})
}

fn key_mapping() -> Value {
    json!({"items": [{"key": "data-1", "path": "path/to/data-2"}]})
}

fn key_mapping_with_mode(mode: u32) -> Value {
    json!({"items": [{"key": "data-1", "path": "path/to/data-2", "mode": mode}]})
}

/// "ConfigMap Volume, without mapping"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_without_mapping() {
    ConfigMap.check_file(&all_keys(), &as_root(), "644");
}

/// "ConfigMap Volume, without mapping, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_without_mapping_as_non_root() {
    ConfigMap.check_file(&all_keys(), &as_non_root(), "644");
}

/// "ConfigMap Volume, without mapping, volume mode set"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_with_default_mode() {
    ConfigMap.check_file(&all_keys_with_mode(0o400), &as_root(), "400");
}

/// "ConfigMap Volume, with mapping"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_with_mapping() {
    ConfigMap.check_file(&key_mapping(), &as_root(), "644");
}

/// "ConfigMap Volume, with mapping, volume mode set"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_with_mapping_and_mode() {
    ConfigMap.check_file(&key_mapping_with_mode(0o400), &as_root(), "400");
}

/// "ConfigMap Volume, with mapping, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_with_mapping_as_non_root() {
    ConfigMap.check_file(&key_mapping(), &as_non_root(), "644");
}

/// "ConfigMap Volume, multiple volume maps"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_in_two_volumes() {
    ConfigMap.check_two_volumes();
}

/// "ConfigMap Volume, update"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_files_follow_an_update() {
    ConfigMap.check_update();
}

/// "ConfigMap Volume, create, update and delete"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn optional_config_map_files_follow_creation_update_and_deletion() {
    ConfigMap.check_optional();
}

/// "Secrets Volume, default"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_without_mapping() {
    Secret.check_file(&all_keys(), &as_root(), "644");
}

/// "Secrets Volume, volume mode 0440, fsGroup 1001 and uid 1000"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_with_default_mode_and_group() {
    Secret.check_file(&all_keys_with_mode(0o440), &as_non_root_with_fs_group(), "440");
}

/// "Secrets Volume, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_with_default_mode() {
    Secret.check_file(&all_keys_with_mode(0o400), &as_root(), "400");
}

/// "Secrets Volume, mapping"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_with_mapping() {
    Secret.check_file(&key_mapping(), &as_root(), "644");
}

/// "Secrets Volume, mapping, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_with_mapping_and_mode() {
    Secret.check_file(&key_mapping_with_mode(0o400), &as_root(), "400");
}

/// "Secrets Volume, mapping multiple volume paths"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_is_mounted_in_two_volumes() {
    Secret.check_two_volumes();
}

/// "Secrets Volume, create, update and delete"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn optional_secret_files_follow_creation_update_and_deletion() {
    Secret.check_optional();
}

/// "Projected Volume, ConfigMap, volume mode default"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_without_mapping() {
    ProjectedConfigMap.check_file(&all_keys(), &as_root(), "644");
}

/// "Projected Volume, ConfigMap, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_as_non_root() {
    ProjectedConfigMap.check_file(&all_keys(), &as_non_root(), "644");
}

/// "Projected Volume, ConfigMap, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_with_default_mode() {
    ProjectedConfigMap.check_file(&all_keys_with_mode(0o400), &as_root(), "400");
}

/// "Projected Volume, ConfigMap, mapped"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_with_mapping() {
    ProjectedConfigMap.check_file(&key_mapping(), &as_root(), "644");
}

/// "Projected Volume, ConfigMap, mapped, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_with_mapping_and_mode() {
    ProjectedConfigMap.check_file(&key_mapping_with_mode(0o400), &as_root(), "400");
}

/// "Projected Volume, ConfigMap, mapped, non-root user"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_with_mapping_as_non_root() {
    ProjectedConfigMap.check_file(&key_mapping(), &as_non_root(), "644");
}

/// "Projected Volume, ConfigMap, multiple volume paths"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_is_mounted_in_two_volumes() {
    ProjectedConfigMap.check_two_volumes();
}

/// "Projected Volume, ConfigMap, update"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_config_map_files_follow_an_update() {
    ProjectedConfigMap.check_update();
}

/// "Projected Volume, ConfigMap, create, update and delete"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn optional_projected_config_map_files_follow_creation_update_and_deletion() {
    ProjectedConfigMap.check_optional();
}

/// "Projected Volume, Secrets, volume mode default"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_without_mapping() {
    ProjectedSecret.check_file(&all_keys(), &as_root(), "644");
}

/// "Project Volume, Secrets, non-root, custom fsGroup"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_with_default_mode_and_group() {
    ProjectedSecret.check_file(&all_keys_with_mode(0o440), &as_non_root_with_fs_group(), "440");
}

/// "Projected Volume, Secrets, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_with_default_mode() {
    ProjectedSecret.check_file(&all_keys_with_mode(0o400), &as_root(), "400");
}

/// "Projected Volume, Secrets, mapped"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_with_mapping() {
    ProjectedSecret.check_file(&key_mapping(), &as_root(), "644");
}

/// "Projected Volume, Secrets, mapped, volume mode 0400"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_with_mapping_and_mode() {
    ProjectedSecret.check_file(&key_mapping_with_mode(0o400), &as_root(), "400");
}

/// "Projected Volume, Secrets, mapped, multiple paths"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_secret_is_mounted_in_two_volumes() {
    ProjectedSecret.check_two_volumes();
}

/// "Projected Volume, Secrets, create, update delete"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn optional_projected_secret_files_follow_creation_update_and_deletion() {
    ProjectedSecret.check_optional();
}

/// "ConfigMap Volume, immutability"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn immutable_config_map_rejects_data_changes() {
    ConfigMap.check_immutable();
}

/// "Secrets Volume, immutability"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn immutable_secret_rejects_data_changes() {
    Secret.check_immutable();
}

/// "ConfigMap Volume, text data, binary data"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn config_map_is_mounted_with_text_and_binary_data() {
    let ns = namespace();
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "keys"},
        "data": {"text": "value-1"}, "binaryData": {"bytes": "3sr+utD+/w=="},
    });
    create(&ns, &config_map);
    let bytes = r"\336\312\376\272\320\376\377";
    let command = format!("cat /volumes/0/text; printf '{bytes}' | cmp - /volumes/0/bytes && echo ' same'");
    assert_eq!(run_to_completion(&ns, &pod(&command, &[ConfigMap.volume("keys", &json!({}))])), "value-1 same");
}

/// "Secrets Volume, volume mode default, secret with same name in different namespace"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_with_the_same_name_in_another_namespace_is_ignored() {
    let (ns, other_ns) = (namespace(), namespace());
    Secret.create(&ns, "keys", "own");
    Secret.create(&other_ns, "keys", "other");
    assert_eq!(run_to_completion(&ns, &pod("cat /volumes/0/data-1", &[Secret.volume("keys", &json!({}))])), "own");
}

/// "Projected Volume, multiple projections"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn projected_volume_combines_several_sources() {
    let ns = namespace();
    ConfigMap.create(&ns, "map", "a");
    Secret.create(&ns, "secret", "b");
    let name = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    let sources = json!([
        {"configMap": {"name": "map", "items": [{"key": "data-1", "path": "map"}]}},
        {"secret": {"name": "secret", "items": [{"key": "data-1", "path": "secret"}]}},
        {"downwardAPI": {"items": [name]}},
    ]);
    let pod = pod("cd /volumes/0; cat map secret name", &[json!({"projected": {"sources": sources}})]);
    assert_eq!(run_to_completion(&ns, &pod), "abp");
}

/// "EmptyDir Wrapper Volume, Secret and ConfigMap volumes, no conflict"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn secret_and_config_map_do_not_conflict_in_one_pod() {
    let ns = namespace();
    ConfigMap.create(&ns, "map", "a");
    Secret.create(&ns, "secret", "b");
    let volumes = [ConfigMap.volume("map", &json!({})), Secret.volume("secret", &json!({}))];
    assert_eq!(run_to_completion(&ns, &pod("cat /volumes/0/data-1 /volumes/1/data-1", &volumes)), "ab");
}

/// "EmptyDir Wrapper Volume, ConfigMap volumes, no race"
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn fifty_config_maps_are_mounted_in_each_of_five_pods() {
    let ns = namespace();
    let name = |number: usize| format!("map-{number}");
    let map = |number| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name(number)}, "data": {"data-1": "x"}});
    let mut items: Vec<Value> = (0..50).map(map).collect();
    let volumes: Vec<Value> = (0..50).map(|number| ConfigMap.volume(&name(number), &json!({}))).collect();
    for number in 0..5 {
        let mut pod = pod("[ $(cat /volumes/*/data-1 | wc -c) = 50 ]", &volumes);
        pod["metadata"]["name"] = format!("p{number}").into();
        items.push(pod);
    }
    create(&ns, &json!({"apiVersion": "v1", "kind": "List", "items": items}));
    ns.run(&["wait", "pods", "--all", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=90s"]);
}

/// Mounts one file from a volume at `path` with `subPath`, and returns the file's content.
fn read_sub_path(ns: &Namespace, volume: Value, file: &str, path: &str) -> String {
    let mut pod = pod(&format!("cat {path}"), &[volume]);
    pod["spec"]["containers"][0]["volumeMounts"][0] = json!({"name": "v0", "mountPath": path, "subPath": file});
    run_to_completion(ns, &pod)
}

/// "SubPath: Reading content from a configmap volume."
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn sub_path_of_a_config_map_is_readable() {
    let ns = namespace();
    ConfigMap.create(&ns, "keys", "value-1");
    assert_eq!(read_sub_path(&ns, ConfigMap.volume("keys", &json!({})), "data-1", "/new/file"), "value-1");
}

/// "SubPath: Reading content from a configmap volume.", where the mountPath is an existing file
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn sub_path_of_a_config_map_can_be_mounted_over_an_existing_file() {
    let ns = namespace();
    ConfigMap.create(&ns, "keys", "value-1");
    assert_eq!(read_sub_path(&ns, ConfigMap.volume("keys", &json!({})), "data-1", "/etc/passwd"), "value-1");
}

/// "SubPath: Reading content from a secret volume."
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn sub_path_of_a_secret_is_readable() {
    let ns = namespace();
    Secret.create(&ns, "keys", "value-1");
    assert_eq!(read_sub_path(&ns, Secret.volume("keys", &json!({})), "data-1", "/new/file"), "value-1");
}

/// "SubPath: Reading content from a projected volume."
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn sub_path_of_a_projected_volume_is_readable() {
    let ns = namespace();
    ConfigMap.create(&ns, "keys", "value-1");
    assert_eq!(read_sub_path(&ns, ProjectedConfigMap.volume("keys", &json!({})), "data-1", "/new/file"), "value-1");
}

/// "SubPath: Reading content from a downwardAPI volume."
#[test]
#[ignore = "needs tests/e2e/run.sh"]
fn sub_path_of_a_downward_api_volume_is_readable() {
    let item = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    assert_eq!(read_sub_path(&namespace(), json!({"downwardAPI": {"items": [item]}}), "name", "/new/file"), "p");
}
