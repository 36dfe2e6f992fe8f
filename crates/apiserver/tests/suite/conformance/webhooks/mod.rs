//! Conformance tests for admission webhooks. Each test's webhooks review only requests in that test's namespace.

mod configurations;
mod denying;
mod mutating;

use super::{create, wait_for_all_servers};
use crate::test_webhook::{Reply, Reviewer, configuration};
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};

/// Returns the settings for a webhook that reviews CREATE and UPDATE requests for `resources` in one namespace.
fn hook_settings(namespace: &str, group: &str, resources: &[&str]) -> Value {
    json!({
        "rules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": [group], "apiVersions": ["*"], "resources": resources}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
    })
}

/// Creates a webhook configuration that is named after the namespace, and waits until every server calls its webhooks.
/// `kind` is `Mutating` or `Validating`. The configuration gets an extra webhook that denies a ConfigMap named
/// `marker`, so that this function can detect when it is active.
async fn register(cluster: &TestCluster, kind: &str, namespace: &str, mut hooks: Vec<Value>) {
    let marker = Reviewer::start(|_, _| Reply::Deny("marked")).await;
    let mut settings = hook_settings(namespace, "", &["configmaps"]);
    settings["matchConditions"] = json!([{"name": "marker", "expression": "object.metadata.name == 'marker'"}]);
    hooks.push(marker.hook("marker", settings));
    let (path, body) = configuration(kind, namespace, hooks);
    create(cluster, &path, &body).await;
    let config_maps = format!("/api/v1/namespaces/{namespace}/configmaps?dryRun=All");
    wait_for_all_servers("a marker is refused", async || {
        let reply = cluster.post(&config_maps, &json!({"metadata": {"name": "marker"}})).await;
        if reply.code == 201 { Err(reply.json) } else { Ok(()) }
    })
    .await;
}
