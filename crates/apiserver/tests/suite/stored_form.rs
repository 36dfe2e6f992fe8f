//! Tests the stored form of objects when a client omits or adds fields.

use crate::helpers::CONFIG_MAPS;
use kybern_json::{Value, json};
use kybern_store::model::{Op, Txn};
use kybern_testkit::{TestServer, objects};

fn template() -> Value {
    let container = json!({"name": "c", "image": "i:1", "env": [{"name": "E", "value": ""}], "tty": false});
    json!({"metadata": {"labels": {"a": "b"}}, "spec": {"hostNetwork": false, "containers": [container]}})
}

/// Ansible, for example, reads the status immediately after it has created an object.
#[tokio::test]
async fn new_objects_have_a_status() {
    let server = TestServer::start().await;
    let (selector, template) = (json!({"matchLabels": {"a": "b"}}), template());
    let mut job_template = template.clone();
    job_template["spec"]["restartPolicy"] = "Never".into();
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let cases = [
        (
            "apps/v1",
            "statefulsets",
            json!({"selector": selector, "template": template}),
            json!({"replicas": 0, "availableReplicas": 0}),
        ),
        (
            "apps/v1",
            "daemonsets",
            json!({"selector": selector, "template": template}),
            json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0}),
        ),
        ("apps/v1", "replicasets", json!({"selector": selector, "template": template}), json!({"replicas": 0})),
        ("apps/v1", "deployments", json!({"selector": selector, "template": template}), json!({})),
        ("batch/v1", "jobs", json!({"template": job_template}), json!({})),
        (
            "batch/v1",
            "cronjobs",
            json!({"schedule": "@daily", "jobTemplate": {"spec": {"template": job_template}}}),
            json!({}),
        ),
        (
            "policy/v1",
            "poddisruptionbudgets",
            json!({"selector": selector, "minAvailable": 1}),
            json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0}),
        ),
        (
            "autoscaling/v2",
            "horizontalpodautoscalers",
            json!({"maxReplicas": 2, "scaleTargetRef": target}),
            json!({"desiredReplicas": 0}),
        ),
    ];
    for (version, plural, spec, status) in cases {
        let path = format!("/apis/{version}/namespaces/default/{plural}");
        let body = json!({"metadata": {"name": "a"}, "spec": spec, "status": {"bogus": 1}});
        let created = server.call("POST", &path, &body).await;
        assert_eq!((created.code, &created.json()["status"]), (201, &status), "{plural}: {}", created.text());
    }
}

/// Go clients omit zero values such as `hostNetwork: false`, so the server drops them too. Otherwise, an update by a Go
/// client would count as a change.
#[tokio::test]
async fn update_does_not_change_a_spec_created_with_zero_values() {
    let server = TestServer::start().await;
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template()});
    let created = server.call("POST", path, &json!({"metadata": {"name": "a"}, "spec": spec})).await.json();
    let pod_spec = &created["spec"]["template"]["spec"];
    assert_eq!((pod_spec.get("hostNetwork"), &pod_spec["containers"][0]["env"]), (None, &json!([{"name": "E"}])));
    let mut annotated = created.clone();
    annotated["metadata"]["annotations"] = json!({"x": "y"});
    let put = server.call("PUT", &format!("{path}/a"), &annotated).await.json();
    assert_eq!(put["spec"], created["spec"]);
}

#[tokio::test]
async fn namespace_is_cleared_on_cluster_scoped_objects() {
    let server = TestServer::start().await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let role = json!({"metadata": {"name": "a", "namespace": "other"}, "rules": []});
    for (method, path, code) in [("POST", path.to_owned(), 201), ("PUT", format!("{path}/a"), 200)] {
        let response = server.call(method, &path, &role).await;
        assert_eq!((response.code, response.json()["metadata"].get("namespace")), (code, None), "{method}");
    }
}

#[tokio::test]
async fn client_supplied_system_metadata_is_handled_as_in_kubernetes() {
    let server = TestServer::start().await;
    let config_map = |metadata: Value| {
        let mut config_map = objects::config_map("a", "1");
        config_map["metadata"].as_object_mut().expect("a map").extend(metadata.as_object().expect("a map").clone());
        config_map
    };
    assert_eq!(server.call("POST", CONFIG_MAPS, &config_map(json!({"generation": -1}))).await.code, 422);
    let dry_run =
        server.call("POST", &format!("{CONFIG_MAPS}?dryRun=All"), &config_map(json!({"resourceVersion": "5"}))).await;
    assert_eq!(dry_run.code, 201);
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
    let created = server
        .call("POST", CONFIG_MAPS, &config_map(json!({"generation": 5, "ownerReferences": [owner, owner]})))
        .await
        .json();
    assert_eq!(
        (&created["metadata"]["generation"], &created["metadata"]["ownerReferences"]),
        (&json!(5), &json!([owner]))
    );
    let path = format!("{CONFIG_MAPS}/a");
    let put = server.call("PUT", &path, &config_map(json!({"generateName": "x-", "generation": -1}))).await.json();
    assert_eq!((&put["metadata"]["generateName"], &put["metadata"]["generation"]), (&json!("x-"), &json!(5)));
    let terminating = config_map(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}));
    assert_eq!(server.call("PUT", &path, &terminating).await.code, 422);
}

/// As in Kubernetes, defaults also apply to the stored object, so a default that is newer than a pod does not count as
/// a change to an immutable field.
#[tokio::test]
async fn a_pod_that_was_stored_without_its_pod_level_hugepage_limit_can_be_updated() {
    let server = TestServer::start().await;
    let (pods, key) = ("/api/v1/namespaces/default/pods", "/registry/core/pods/default/a");
    let mut pod = objects::pod("a");
    pod["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": "1Gi", "hugepages-2Mi": "4Mi"}});
    assert_eq!(server.call("POST", pods, &pod).await.code, 201);

    // Add pod-level resources as an older release stored them. The store inserts the new revision.
    let entry = server.store.get(key.as_bytes()).expect("the pod is stored");
    let mut text = String::from_utf8(entry.value.unpack().to_vec()).expect("JSON text");
    let offset = entry.revision_offset.expect("the offset of the revision") as usize;
    text.replace_range(offset..offset + entry.mod_revision.to_string().len(), "");
    let resources = json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1", "memory": "1Gi"}});
    let value = text.replacen(r#""spec":{"#, &format!(r#""spec":{{"resources":{resources},"#), 1).into();
    let put = Op::Put { key: key.into(), value, revision_offset: entry.revision_offset, lease: 0, ttl: None };
    server.store.txn(Txn { ops: vec![put], ..Txn::default() }).await.expect("the pod is written");

    let path = format!("{pods}/a");
    let mut pod = server.call("GET", &path, &Value::Null).await.json();
    pod["spec"]["containers"][0]["image"] = "example.org/web:2".into();
    let response = server.call("PUT", &path, &pod).await;
    assert_eq!(response.code, 200, "{}", response.text());
    assert_eq!(response.json()["spec"]["resources"], resources);
}
