//! Tests webhooks that change objects.

use super::super::{JSON_PATCH, any_fields_schema, create, create_crd, create_namespace, definition, run, thing};
use super::{hook_settings, register};
use crate::test_webhook::{Reply, Reviewer};
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};
use kybern_testkit::objects;

/// Starts two webhooks that each add a key to an object's `data`. The first adds `stage-1` if `start` is set, and the
/// second adds `stage-2` if `stage-1` is set.
async fn start_two_stage_webhooks() -> Reviewer {
    let reviewer = Reviewer::start(|path, request| {
        let (required_key, added_key) = if path == "/first" { ("start", "stage-1") } else { ("stage-1", "stage-2") };
        if request["object"]["data"][required_key] != "yes" {
            return Reply::Allow;
        }
        Reply::Patch(json!([{"op": "add", "path": format!("/data/{added_key}"), "value": "yes"}]))
    });
    reviewer.await
}

/// Starts the `stage-1` and `stage-2` webhooks, and registers them for one resource in one namespace.
async fn register_stages(cluster: &TestCluster, namespace: &str, group: &str, resource: &str) {
    let reviewer = start_two_stage_webhooks().await;
    let hooks = ["first", "second"].map(|name| reviewer.hook(name, hook_settings(namespace, group, &[resource])));
    register(cluster, "Mutating", namespace, hooks.into()).await;
}

/// Returns the `data` that an object has after both webhooks have added their keys.
fn data_after_both_stages() -> Value {
    json!({"start": "yes", "stage-1": "yes", "stage-2": "yes"})
}

#[test]
fn config_map_is_mutated_by_webhooks_in_order() {
    run(async |cluster| {
        const NAME: &str = "webhook-stages";
        let namespace_path = create_namespace(cluster, NAME).await;
        register_stages(cluster, NAME, "", "configmaps").await;
        let config_map = json!({"metadata": {"name": "a"}, "data": {"start": "yes"}});
        create(cluster, &format!("{namespace_path}/configmaps"), &config_map).await;
        assert_eq!(cluster.get(&format!("{namespace_path}/configmaps/a")).await.json["data"], data_after_both_stages());
    });
}

#[test]
fn defaults_are_applied_to_mutated_pods() {
    run(async |cluster| {
        const NAME: &str = "webhook-pods";
        let namespace_path = create_namespace(cluster, NAME).await;
        let container = json!({"name": "added", "image": "example.org/added:1"});
        let reviewer = Reviewer::start(move |_, _| {
            Reply::Patch(json!([{"op": "add", "path": "/spec/initContainers", "value": [container]}]))
        });
        let hook = reviewer.await.hook("add", hook_settings(NAME, "", &["pods"]));
        register(cluster, "Mutating", NAME, vec![hook]).await;
        create(cluster, &format!("{namespace_path}/pods"), &objects::pod("a")).await;
        let stored = cluster.get(&format!("{namespace_path}/pods/a")).await.json;
        let added = &stored["spec"]["initContainers"][0];
        assert_eq!((&added["name"], &added["terminationMessagePolicy"]), (&json!("added"), &json!("File")), "{stored}");
    });
}

/// Creates a namespace and a CRD with the given versions, and registers both webhooks (see `start_two_stage_webhooks`)
/// for the CRD's objects. Returns the CRD's path.
async fn create_crd_with_webhooks(cluster: &TestCluster, name: &str, versions: &[(&str, Value)]) -> String {
    let group = format!("{name}.example.com");
    create_namespace(cluster, name).await;
    let path = create_crd(cluster, &definition(&group, versions)).await;
    register_stages(cluster, name, &group, "test-things").await;
    path
}

#[test]
fn custom_resources_are_mutated() {
    run(async |cluster| {
        const NAME: &str = "webhook-changes";
        create_crd_with_webhooks(cluster, NAME, &[("v1", any_fields_schema())]).await;
        let group = format!("{NAME}.example.com");
        let collection = format!("/apis/{group}/v1/namespaces/{NAME}/test-things");
        create(cluster, &collection, &thing(&group, "v1", "a", json!({"data": {"start": "yes"}}))).await;
        assert_eq!(cluster.get(&format!("{collection}/a")).await.json["data"], data_after_both_stages());
    });
}

#[test]
fn webhook_changes_to_custom_resources_are_pruned() {
    run(async |cluster| {
        const NAME: &str = "webhook-pruned";
        let string_schema = json!({"type": "string"});
        let schema = json!({"type": "object", "properties": {"data": {"type": "object",
            "properties": {"start": string_schema, "stage-1": string_schema}}}});
        create_crd_with_webhooks(cluster, NAME, &[("v1", schema)]).await;
        let group = format!("{NAME}.example.com");
        let collection = format!("/apis/{group}/v1/namespaces/{NAME}/test-things");
        create(cluster, &collection, &thing(&group, "v1", "a", json!({"data": {"start": "yes"}}))).await;
        let stored = cluster.get(&format!("{collection}/a")).await.json;
        assert_eq!(stored["data"], json!({"start": "yes", "stage-1": "yes"}));
    });
}

#[test]
fn custom_resources_are_mutated_after_the_storage_version_changes() {
    run(async |cluster| {
        const NAME: &str = "webhook-stored";
        let path =
            create_crd_with_webhooks(cluster, NAME, &[("v1", any_fields_schema()), ("v2", any_fields_schema())]).await;
        let group = format!("{NAME}.example.com");
        let collection = |version: &str| format!("/apis/{group}/{version}/namespaces/{NAME}/test-things");
        create(cluster, &collection("v1"), &thing(&group, "v1", "a", json!({"data": {}}))).await;
        let mut versions = cluster.get(&path).await.json["spec"]["versions"].take();
        for (index, is_storage_version) in [(0, false), (1, true)] {
            versions[index]["storage"] = is_storage_version.into();
        }
        let patch = json!({"spec": {"versions": versions}}).to_string();
        let changed = cluster.request("PATCH", &path, "application/strategic-merge-patch+json", patch).await;
        assert_eq!(changed.code, 200, "{}", changed.json);
        assert_eq!(changed.json["status"]["storedVersions"], json!(["v1", "v2"]));
        let patch = json!([{"op": "add", "path": "/data/start", "value": "yes"}]).to_string();
        let patched = cluster.request("PATCH", &format!("{}/a", collection("v2")), JSON_PATCH, patch).await;
        assert_eq!(patched.code, 200, "{}", patched.json);
        for version in ["v1", "v2"] {
            assert_eq!(cluster.get(&format!("{}/a", collection(version))).await.json["data"], data_after_both_stages());
        }
    });
}
