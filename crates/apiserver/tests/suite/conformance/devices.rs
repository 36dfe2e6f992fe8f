//! Conformance tests for the dynamic resource allocation API.

use super::{APPLY_PATCH, create, create_namespace, next_event, run, type_and_name};
use crate::helpers::{names, no_body};
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};

const API_PATH: &str = "/apis/resource.k8s.io/v1";

/// Creates, lists, watches, changes and deletes objects in a collection.
pub(super) async fn check_verbs(cluster: &TestCluster, collection: &str, spec: &Value) {
    let (first_path, selector_path) =
        (format!("{collection}/first"), format!("{collection}?labelSelector=test%3Dverbs"));
    let mut events = cluster.watch(&format!("{selector_path}&watch=true")).await;
    for name in ["first", "second"] {
        let object = json!({"metadata": {"name": name, "labels": {"test": "verbs"}}, "spec": spec});
        create(cluster, collection, &object).await;
        assert_eq!(type_and_name(&next_event(&mut events).await), format!("ADDED {name}"));
    }
    assert_eq!(names(&cluster.get(&selector_path).await.json), ["first", "second"]);

    let patched = cluster.merge_patch(&first_path, &json!({"metadata": {"annotations": {"patched": "yes"}}})).await;
    assert_eq!(patched.code, 200, "{}", patched.json);
    let mut stored = cluster.get(&first_path).await.json;
    stored["metadata"]["annotations"]["updated"] = "yes".into();
    let updated = cluster.put(&first_path, &stored).await;
    assert_eq!(updated.code, 200, "{}", updated.json);
    let annotations = json!({"patched": "yes", "updated": "yes"});
    assert_eq!(cluster.get(&first_path).await.json["metadata"]["annotations"], annotations);

    assert_eq!(cluster.delete(&first_path, &no_body()).await.code, 200);
    for event_type in ["MODIFIED", "MODIFIED", "DELETED"] {
        assert_eq!(type_and_name(&next_event(&mut events).await), format!("{event_type} first"));
    }
    check_patches(cluster, &format!("{collection}/second")).await;
    assert_eq!(cluster.delete(&selector_path, &no_body()).await.code, 200);
    assert!(names(&cluster.get(&selector_path).await.json).is_empty());
}

/// Sends patches that include the object's kind and UID, with strict field validation, as the conformance suite does.
async fn check_patches(cluster: &TestCluster, path: &str) {
    for (media_type, query, label) in [
        ("application/strategic-merge-patch+json", "", "strategic"),
        ("application/merge-patch+json", "", "merge"),
        (APPLY_PATCH, "&fieldManager=test-apply&force=true", "apply"),
    ] {
        let mut stored = cluster.get(path).await.json;
        let mut metadata = stored["metadata"].take();
        let fields = metadata.as_object_mut().expect("metadata");
        fields.retain(|key, _| ["name", "namespace", "uid"].contains(&key.as_str()));
        fields.insert("labels".into(), json!({label: "yes"}));
        let patch = json!({"apiVersion": stored["apiVersion"], "kind": stored["kind"], "metadata": metadata});
        let path = format!("{path}?fieldValidation=Strict{query}");
        let patched = cluster.request("PATCH", &path, media_type, patch.to_string()).await;
        assert_eq!(patched.code, 200, "{label}: {}", patched.json);
        assert_eq!(patched.json["metadata"]["labels"][label], "yes");
    }
}

fn claim_spec() -> Value {
    json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}})
}

/// Kubernetes' conformance test "CRUD operations for deviceclasses".
#[test]
fn device_classes_support_all_verbs() {
    run(async |cluster| {
        let spec = json!({"selectors": [{"cel": {"expression": "device.driver == 'gpu.example.com'"}}]});
        check_verbs(cluster, &format!("{API_PATH}/deviceclasses"), &spec).await;
    });
}

/// Kubernetes' conformance test "CRUD operations for resoureslices" (sic).
#[test]
fn resource_slices_support_all_verbs() {
    run(async |cluster| {
        let pool = json!({"name": "n1", "resourceSliceCount": 1});
        let devices = json!([{"name": "d0"}]);
        let spec = json!({"driver": "gpu.example.com", "nodeName": "n1", "pool": pool, "devices": devices});
        check_verbs(cluster, &format!("{API_PATH}/resourceslices"), &spec).await;
    });
}

/// Kubernetes' conformance test "CRUD operations for resourceclaimtemplates".
#[test]
fn resource_claim_templates_support_all_verbs() {
    run(async |cluster| {
        create_namespace(cluster, "claim-templates").await;
        let templates = format!("{API_PATH}/namespaces/claim-templates/resourceclaimtemplates");
        check_verbs(cluster, &templates, &json!({"spec": claim_spec()})).await;
    });
}

/// Kubernetes' conformance test "CRUD operations for resourceclaims".
#[test]
fn resource_claims_support_all_verbs_and_the_status_subresource() {
    run(async |cluster| {
        create_namespace(cluster, "claims").await;
        let claims = format!("{API_PATH}/namespaces/claims/resourceclaims");
        check_verbs(cluster, &claims, &claim_spec()).await;

        create(cluster, &claims, &json!({"metadata": {"name": "a"}, "spec": claim_spec()})).await;
        let status_path = format!("{claims}/a/status");
        let result = json!({"request": "r", "driver": "gpu.example.com", "pool": "n1", "device": "d0"});
        let allocation = json!({"devices": {"results": [result]}});
        let patched = cluster.merge_patch(&status_path, &json!({"status": {"allocation": allocation}})).await;
        assert_eq!(patched.code, 200, "{}", patched.json);
        let mut stored = cluster.get(&status_path).await.json;
        assert_eq!(stored["status"]["allocation"]["devices"]["results"][0]["device"], "d0");
        let consumer = json!({"resource": "pods", "name": "p", "uid": "p"});
        stored["status"]["reservedFor"] = json!([consumer]);
        assert_eq!(cluster.put(&status_path, &stored).await.code, 200);
        assert_eq!(cluster.get(&format!("{claims}/a")).await.json["status"]["reservedFor"], json!([consumer]));
    });
}

/// Kubernetes' conformance test "CRUD operations for devicetaintrules".
#[test]
fn device_taint_rules_support_all_verbs_and_the_status_subresource() {
    run(async |cluster| {
        let rules = format!("{API_PATH}/devicetaintrules");
        let spec = json!({"taint": {"key": "example.com/repair", "effect": "None"}});
        check_verbs(cluster, &rules, &spec).await;

        create(cluster, &rules, &json!({"metadata": {"name": "a"}, "spec": spec})).await;
        let condition = json!({"type": "Checked", "status": "True", "reason": "Test", "message": "checked",
            "lastTransitionTime": "2030-01-01T00:00:00Z"});
        let patch = json!({"spec": {"taint": {"effect": "NoExecute"}}, "status": {"conditions": [condition]}});
        let patched = cluster.merge_patch(&format!("{rules}/a/status"), &patch).await;
        assert_eq!(patched.json["status"]["conditions"], json!([condition]), "{}", patched.json);
        assert_eq!(patched.json["spec"]["taint"]["effect"], "None");
        assert_eq!(patched.json["metadata"]["generation"], 1);
    });
}
