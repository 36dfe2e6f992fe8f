//! Tests the effect of changes to webhook configurations, and that webhooks never review the configurations themselves.

use super::super::{JSON_PATCH, create, create_namespace, run, wait_for_all_servers};
use super::{hook_settings, register};
use crate::helpers::{names, no_body};
use crate::test_webhook::{Reply, Reviewer, configuration};
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};
use kybern_testkit::objects;

/// Starts a webhook server that denies requests if `kind` is `Validating`, and mutates objects otherwise.
async fn start_webhook(kind: &'static str) -> Reviewer {
    Reviewer::start(move |_, _| match kind {
        "Validating" => Reply::Deny("all are refused"),
        _ => Reply::Patch(json!([{"op": "add", "path": "/data/changed", "value": "yes"}])),
    })
    .await
}

const REVIEWED: bool = true;
const NOT_REVIEWED: bool = false;

/// Waits until every server calls the webhooks for new ConfigMaps or, if `should_review` is false, stops calling them.
async fn wait_for_reviews(cluster: &TestCluster, namespace: &str, should_review: bool) {
    let config_maps = format!("/api/v1/namespaces/{namespace}/configmaps?dryRun=All");
    wait_for_all_servers(if should_review { "reviews" } else { "no reviews" }, async || {
        let reply = cluster.post(&config_maps, &objects::config_map("a", "x")).await;
        let is_reviewed = reply.message().contains("all are refused") || reply.json["data"]["changed"] == "yes";
        if is_reviewed == should_review { Ok(()) } else { Err(reply.json) }
    })
    .await;
}

/// Checks that changing a webhook's `operations` takes effect, first with PUT and then with PATCH.
fn check_updated_rules(kind: &'static str) {
    run(async |cluster| {
        let name = format!("{}-rules", kind.to_lowercase());
        create_namespace(cluster, &name).await;
        let hook = start_webhook(kind).await.hook("all", hook_settings(&name, "", &["configmaps"]));
        let (collection, body) = configuration(kind, &name, vec![hook]);
        create(cluster, &collection, &body).await;
        wait_for_reviews(cluster, &name, REVIEWED).await;
        let path = format!("{collection}/{name}");
        let mut changed = cluster.get(&path).await.json;
        changed["webhooks"][0]["rules"][0]["operations"] = json!(["UPDATE"]);
        let updated = cluster.put(&path, &changed).await;
        assert_eq!(updated.code, 200, "{}", updated.json);
        wait_for_reviews(cluster, &name, NOT_REVIEWED).await;
        let patch = json!([{"op": "replace", "path": "/webhooks/0/rules/0/operations", "value": ["CREATE"]}]);
        let patched = cluster.request("PATCH", &path, JSON_PATCH, patch.to_string()).await;
        assert_eq!(patched.code, 200, "{}", patched.json);
        wait_for_reviews(cluster, &name, REVIEWED).await;
    });
}

#[test]
fn rules_of_validating_webhooks_are_updated() {
    check_updated_rules("Validating");
}

#[test]
fn rules_of_mutating_webhooks_are_updated() {
    check_updated_rules("Mutating");
}

/// Creates ten configurations, lists them by label and deletes them together.
fn check_collection(kind: &'static str) {
    run(async |cluster| {
        let namespace = format!("{}-collection", kind.to_lowercase());
        create_namespace(cluster, &namespace).await;
        let (reviewer, mut collection) = (start_webhook(kind).await, String::new());
        for number in 0..10 {
            let hook = reviewer.hook("all", hook_settings(&namespace, "", &["configmaps"]));
            let (path, mut body) = configuration(kind, &format!("{namespace}-{number}"), vec![hook]);
            body["metadata"]["labels"] = json!({"test": namespace});
            create(cluster, &path, &body).await;
            collection = path;
        }
        let selector_path = format!("{collection}?labelSelector=test%3D{namespace}");
        assert_eq!(names(&cluster.get(&selector_path).await.json).len(), 10);
        wait_for_reviews(cluster, &namespace, REVIEWED).await;
        let deleted = cluster.delete(&selector_path, &no_body()).await;
        assert_eq!(deleted.code, 200, "{}", deleted.json);
        assert!(names(&cluster.get(&selector_path).await.json).is_empty());
        wait_for_reviews(cluster, &namespace, NOT_REVIEWED).await;
    });
}

#[test]
fn validating_webhooks_are_listed_and_deleted_together() {
    check_collection("Validating");
}

#[test]
fn mutating_webhooks_are_listed_and_deleted_together() {
    check_collection("Mutating");
}

/// Returns the collection path and the body for a webhook configuration with the given match conditions. Its webhook is
/// never called, because it selects a namespace that does not exist.
fn configuration_with_conditions(kind: &str, name: &str, conditions: &Value) -> (String, Value) {
    let mut hook = hook_settings(name, "", &["configmaps"]);
    hook["name"] = "conditions.example.com".into();
    hook["sideEffects"] = "None".into();
    hook["admissionReviewVersions"] = json!(["v1"]);
    hook["clientConfig"] = json!({"url": "https://localhost:1"});
    hook["matchConditions"] = conditions.clone();
    configuration(kind, name, vec![hook])
}

/// Checks that match conditions are stored on create and on update.
fn check_conditions(kind: &'static str) {
    run(async |cluster| {
        let name = format!("{}-conditions", kind.to_lowercase());
        let initial_conditions = json!([
            {"name": "expression-1", "expression": "object.metadata.namespace == 'production'"},
            {"name": "expression-2", "expression": "object.metadata.name.startsWith('a')"},
        ]);
        let (collection, body) = configuration_with_conditions(kind, &name, &initial_conditions);
        create(cluster, &collection, &body).await;
        let path = format!("{collection}/{name}");
        let mut stored = cluster.get(&path).await.json;
        assert_eq!(stored["webhooks"][0]["matchConditions"], initial_conditions);
        let updated_conditions = json!([{"name": "expression-3", "expression": "request.userInfo.username != 'a'"}]);
        stored["webhooks"][0]["matchConditions"] = updated_conditions.clone();
        let updated = cluster.put(&path, &stored).await;
        assert_eq!(updated.code, 200, "{}", updated.json);
        assert_eq!(cluster.get(&path).await.json["webhooks"][0]["matchConditions"], updated_conditions);
    });
}

#[test]
fn match_conditions_of_validating_webhooks_are_stored() {
    check_conditions("Validating");
}

#[test]
fn match_conditions_of_mutating_webhooks_are_stored() {
    check_conditions("Mutating");
}

fn check_bad_condition(kind: &'static str) {
    run(async |cluster| {
        let invalid_conditions = json!([{"name": "bad", "expression": "... [] bad expression"}]);
        let (collection, body) = configuration_with_conditions(kind, "bad-conditions", &invalid_conditions);
        let response = cluster.post(&collection, &body).await;
        assert_eq!(response.code_and_reason(), "422 Invalid");
        assert!(response.message().contains("compilation failed"), "{}", response.message());
    });
}

#[test]
fn invalid_match_condition_in_a_validating_webhook_is_rejected() {
    check_bad_condition("Validating");
}

#[test]
fn invalid_match_condition_in_a_mutating_webhook_is_rejected() {
    check_bad_condition("Mutating");
}

#[test]
fn webhook_configurations_are_never_reviewed() {
    run(async |cluster| {
        const NAME: &str = "webhook-exempt";
        create_namespace(cluster, NAME).await;
        let validating_webhook = start_webhook("Validating").await;
        let mutating_webhook = Reviewer::start(|_, _| {
            Reply::Patch(json!([{"op": "add", "path": "/metadata/labels", "value": {"added": "yes"}}]))
        });
        let mutating_webhook = mutating_webhook.await;
        let resources = ["validatingwebhookconfigurations", "mutatingwebhookconfigurations"];
        let mut settings = hook_settings(NAME, "admissionregistration.k8s.io", &resources);
        settings["rules"][0]["operations"] = json!(["*"]);
        register(cluster, "Mutating", NAME, vec![mutating_webhook.hook("label", settings.clone())]).await;
        register(cluster, "Validating", NAME, vec![validating_webhook.hook("deny", settings)]).await;
        for kind in ["Validating", "Mutating"] {
            let (collection, body) = configuration(kind, "webhook-exempt-other", Vec::new());
            let created = create(cluster, &collection, &body).await;
            assert_eq!(created["metadata"]["labels"], Value::Null);
            let deleted = cluster.delete(&format!("{collection}/webhook-exempt-other"), &no_body()).await;
            assert_eq!(deleted.code, 200, "{}", deleted.json);
        }
        assert!(validating_webhook.take("deny").is_empty() && mutating_webhook.take("label").is_empty());
    });
}
