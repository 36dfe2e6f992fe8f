//! Conformance tests for ValidatingAdmissionPolicies and MutatingAdmissionPolicies.

use super::{create, create_namespace, next_event, run, type_and_name, wait_for_all_servers};
use crate::helpers::{names, no_body};
use crate::test_webhook::CONFIGURATIONS;
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};
use kybern_testkit::objects;

/// Returns a policy's `matchConstraints` that select the Deployments in one namespace.
fn match_deployments_in(namespace: &str) -> Value {
    json!({
        "resourceRules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"],
            "resources": ["deployments"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
    })
}

/// Creates a policy, its binding and a namespace, all with the same name. Returns the namespace's `apps/v1` path.
async fn create_bound_policy(
    cluster: &TestCluster,
    policy_type: &str,
    name: &str,
    mut policy: Value,
    binding: Value,
) -> String {
    create_namespace(cluster, name).await;
    policy["matchConstraints"] = match_deployments_in(name);
    for (resource, mut spec) in [("policies", policy), ("policybindings", binding)] {
        if resource == "policybindings" {
            spec["policyName"] = name.into();
        }
        let object = json!({"metadata": {"name": name}, "spec": spec});
        create(cluster, &format!("{CONFIGURATIONS}/{policy_type}admission{resource}"), &object).await;
    }
    format!("/apis/apps/v1/namespaces/{name}")
}

/// Creates a validating policy, and waits until all servers deny a one-replica Deployment with a message that ends in
/// `expected`. Then checks that a Deployment with `allowed_replicas` and a ReplicaSet are admitted.
async fn check_denied(cluster: &TestCluster, name: &str, policy: Value, expected: &str, allowed_replicas: i64) {
    let apps_path =
        create_bound_policy(cluster, "validating", name, policy, json!({"validationActions": ["Deny"]})).await;
    let deployments = format!("{apps_path}/deployments");
    wait_for_all_servers("the policy denies", async || {
        let reply = cluster.post(&format!("{deployments}?dryRun=All"), &objects::deployment("marker", 1)).await;
        if reply.code == 201 {
            return Err(reply.json);
        }
        assert_eq!(reply.code_and_reason(), "422 Invalid", "{}", reply.json);
        assert!(reply.message().ends_with(expected), "{}", reply.message());
        Ok(())
    })
    .await;
    // Storage is asked last, so the policy's denial comes before the error about the resource version.
    let mut with_version = objects::deployment("marker", 1);
    with_version["metadata"]["resourceVersion"] = "1".into();
    assert_eq!(cluster.post(&deployments, &with_version).await.code_and_reason(), "422 Invalid");
    create(cluster, &deployments, &objects::deployment("a", allowed_replicas)).await;
    create(cluster, &format!("{apps_path}/replicasets"), &objects::replica_set("a", 1)).await;
}

#[test]
fn validating_policy_denies_deployments() {
    run(async |cluster| {
        const NAME: &str = "policy-replicas";
        let message = "object.spec.replicas + ' replicas are too few'";
        let policy = json!({"validations": [
            {"expression": "object.spec.replicas > 1", "messageExpression": "'too few replicas: ' + object.spec.replicas"},
            {"expression": format!("namespaceObject.metadata.name == '{NAME}'"), "messageExpression": message},
        ]});
        // Both message expressions compile, but adding a string and a number fails when they are evaluated.
        check_denied(cluster, NAME, policy, "denied request: failed expression: object.spec.replicas > 1", 2).await;
    });
}

#[test]
fn a_validating_policy_uses_variables() {
    run(async |cluster| {
        let policy = json!({
            "variables": [{"name": "replicas", "expression": "object.spec.replicas"},
                          {"name": "oddReplicas", "expression": "variables.replicas % 2 == 1"}],
            "validations": [{"expression": "variables.replicas > 1"}, {"expression": "variables.oddReplicas"}],
        });
        check_denied(cluster, "policy-variables", policy, "failed expression: variables.replicas > 1", 3).await;
    });
}

#[test]
fn a_binding_matches_equivalent_versions() {
    run(async |cluster| {
        const NAME: &str = "policy-equivalent";
        create_namespace(cluster, NAME).await;
        let match_autoscalers = |version: &str| {
            json!({
                "resourceRules": [{"operations": ["CREATE"], "apiGroups": ["autoscaling"], "apiVersions": [version],
                    "resources": ["horizontalpodautoscalers"]}],
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAME}},
            })
        };
        let policy = json!({"matchConstraints": match_autoscalers("v2"), "validations": [{"expression": "false"}]});
        let binding =
            json!({"policyName": NAME, "matchResources": match_autoscalers("v1"), "validationActions": ["Deny"]});
        for (resource, spec) in [("policies", policy), ("policybindings", binding)] {
            let object = json!({"metadata": {"name": NAME}, "spec": spec});
            create(cluster, &format!("{CONFIGURATIONS}/validatingadmission{resource}"), &object).await;
        }
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let autoscaler = json!({"metadata": {"name": "web"}, "spec": {"scaleTargetRef": target, "maxReplicas": 2}});
        for version in ["v1", "v2"] {
            let path = format!("/apis/autoscaling/{version}/namespaces/{NAME}/horizontalpodautoscalers?dryRun=All");
            wait_for_all_servers("the policy denies", async || {
                let reply = cluster.post(&path, &autoscaler).await;
                if reply.message().ends_with("failed expression: false") { Ok(()) } else { Err(reply.json) }
            })
            .await;
        }
    });
}

/// Creates a mutating policy with `expression`, and checks that all servers apply it to new Deployments.
async fn check_mutated(cluster: &TestCluster, name: &str, expression: &str, is_mutated: impl Fn(&Value) -> bool) {
    let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    let policy = json!({"reinvocationPolicy": "Never", "mutations": [mutation]});
    let apps_path = create_bound_policy(cluster, "mutating", name, policy, json!({})).await;
    wait_for_all_servers("the policy changes objects", async || {
        let reply =
            cluster.post(&format!("{apps_path}/deployments?dryRun=All"), &objects::deployment("marker", 1)).await;
        assert_eq!(reply.code, 201, "{}", reply.json);
        if is_mutated(&reply.json) { Ok(()) } else { Err(reply.json) }
    })
    .await;
    let deployments = format!("{apps_path}/deployments");
    create(cluster, &deployments, &objects::deployment("a", 1)).await;
    assert!(is_mutated(&cluster.get(&format!("{deployments}/a")).await.json));
    assert_eq!(cluster.delete(&format!("{deployments}/a"), &no_body()).await.code, 200);
}

#[test]
fn a_mutating_policy_adds_annotations() {
    run(async |cluster| {
        let expression = "Object{metadata: Object.metadata{annotations: {'my-key': 'my-value'}}}";
        let is_mutated = |object: &Value| object["metadata"]["annotations"]["my-key"] == "my-value";
        check_mutated(cluster, "policy-annotations", expression, is_mutated).await;
    });
}

#[test]
fn a_mutating_policy_changes_deployments() {
    run(async |cluster| {
        let expression = "Object{spec: Object.spec{replicas: 1337}}";
        check_mutated(cluster, "policy-scale", expression, |object| object["spec"]["replicas"] == 1337).await;
    });
}

const WITH_STATUS: bool = true;
const WITHOUT_STATUS: bool = false;

/// Exercises every verb that a resource supports. `spec` must not affect the requests that other tests send.
async fn check_verbs(cluster: &TestCluster, resource: &str, spec: Value, has_status: bool) {
    let discovery = cluster.get(CONFIGURATIONS).await.json;
    let is_served = |name: &str| {
        discovery["resources"].as_array().expect("resources").iter().any(|resource| resource["name"] == name)
    };
    assert_eq!([is_served(resource), is_served(&format!("{resource}/status"))], [true, has_status]);

    let path = format!("{CONFIGURATIONS}/{resource}");
    let selector_path = format!("{path}?labelSelector=test%3D{resource}");
    let mut lines = cluster.watch(&format!("{selector_path}&watch=true")).await;
    let object = json!({"metadata": {"generateName": "verbs-", "labels": {"test": resource}}, "spec": spec});
    let mut created_names = Vec::new();
    for _ in 0..3 {
        let response = create(cluster, &path, &object).await;
        let name = response["metadata"]["name"].as_str().expect("a name").to_owned();
        assert_eq!(type_and_name(&next_event(&mut lines).await), format!("ADDED {name}"));
        created_names.push(name);
    }

    let name = created_names.remove(0);
    let first_path = format!("{path}/{name}");
    let patched = cluster.merge_patch(&first_path, &json!({"metadata": {"annotations": {"patched": "yes"}}})).await;
    assert_eq!(patched.code, 200, "{}", patched.json);
    let mut stored = cluster.get(&first_path).await.json;
    stored["metadata"]["annotations"]["updated"] = "yes".into();
    let updated = cluster.put(&first_path, &stored).await;
    assert_eq!(updated.code, 200, "{}", updated.json);
    let annotations = json!({"patched": "yes", "updated": "yes"});
    assert_eq!(cluster.get(&first_path).await.json["metadata"]["annotations"], annotations);
    let status_path = format!("{first_path}/status");
    assert_eq!(cluster.get(&status_path).await.code, if has_status { 200 } else { 404 });
    if has_status {
        let condition = json!({"type": "Test", "status": "False", "reason": "ByTest", "message": "changed",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let patched = cluster.merge_patch(&status_path, &json!({"status": {"conditions": [condition]}})).await;
        assert_eq!(patched.code, 200, "{}", patched.json);
        assert_eq!(cluster.get(&first_path).await.json["status"]["conditions"], json!([condition]));
    }
    assert_eq!(cluster.delete(&first_path, &no_body()).await.code, 200);
    // Without a status subresource, there is one MODIFIED event fewer.
    for event_type in ["MODIFIED", "MODIFIED", "MODIFIED", "DELETED"].iter().skip(usize::from(!has_status)) {
        assert_eq!(type_and_name(&next_event(&mut lines).await), format!("{event_type} {name}"));
    }

    created_names.sort();
    assert_eq!(names(&cluster.get(&selector_path).await.json), created_names);
    assert_eq!(cluster.delete(&selector_path, &no_body()).await.code, 200);
    assert!(names(&cluster.get(&selector_path).await.json).is_empty());
}

#[test]
fn validating_policies_support_all_verbs() {
    run(async |cluster| {
        let spec =
            json!({"matchConstraints": match_deployments_in("nowhere"), "validations": [{"expression": "true"}]});
        check_verbs(cluster, "validatingadmissionpolicies", spec, WITH_STATUS).await;
    });
}

#[test]
fn validating_policy_bindings_support_all_verbs() {
    run(async |cluster| {
        let spec = json!({"policyName": "none", "validationActions": ["Deny"]});
        check_verbs(cluster, "validatingadmissionpolicybindings", spec, WITHOUT_STATUS).await;
    });
}

#[test]
fn mutating_policies_support_all_verbs() {
    run(async |cluster| {
        let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}});
        let spec = json!({"matchConstraints": match_deployments_in("nowhere"), "reinvocationPolicy": "Never",
            "mutations": [mutation]});
        check_verbs(cluster, "mutatingadmissionpolicies", spec, WITHOUT_STATUS).await;
    });
}

#[test]
fn mutating_policy_bindings_support_all_verbs() {
    run(async |cluster| {
        check_verbs(cluster, "mutatingadmissionpolicybindings", json!({"policyName": "none"}), WITHOUT_STATUS).await;
    });
}
