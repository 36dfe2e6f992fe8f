//! Tests that quota usage is charged exactly, in the same transaction that writes the object.

use kybern_json::{Value, json};
use kybern_testkit::{Builder, TestResponse, TestServer, objects};
use std::time::Duration;

const PODS: &str = "/api/v1/namespaces/default/pods";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

async fn create_quota(server: &TestServer, name: &str, spec: Value) {
    let response = server.call("POST", QUOTAS, &json!({"metadata": {"name": name}, "spec": spec})).await;
    assert_eq!(response.code, 201, "{}", response.text());
}

async fn create_pod(server: &TestServer, name: &str) -> TestResponse {
    server.call("POST", PODS, &objects::pod(name)).await
}

#[tokio::test]
async fn exceeded_quota_is_reported_with_the_kubernetes_message() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "2", "count/pods": "9"}})).await;
    assert_eq!((create_pod(&server, "a").await.code, create_pod(&server, "b").await.code), (201, 201));
    let response = create_pod(&server, "c").await;
    assert_eq!(response.code, 403);
    let text = "pods \"c\" is forbidden: exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2";
    assert_eq!((&response.json()["message"], &response.json()["reason"]), (&json!(text), &json!("Forbidden")));

    // Deleted and finished objects release their usage.
    assert_eq!(server.call("DELETE", &format!("{PODS}/a"), &Value::Null).await.code, 200);
    assert_eq!(create_pod(&server, "c").await.code, 201);
    assert_eq!(create_pod(&server, "d").await.code, 403);
    let succeeded = json!({"status": {"phase": "Succeeded"}});
    assert_eq!(server.call("PATCH", &format!("{PODS}/b/status"), &succeeded).await.code, 200);
    assert_eq!(create_pod(&server, "d").await.code, 201);
}

#[tokio::test]
async fn pod_that_is_stuck_terminating_releases_its_usage_exactly_once() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "1"}})).await;
    let mut pod = objects::pod("stuck");
    pod["spec"]["nodeName"] = json!("unreachable");
    assert_eq!(server.call("POST", PODS, &pod).await.code, 201);
    assert_eq!(server.call("DELETE", &format!("{PODS}/stuck?gracePeriodSeconds=30"), &Value::Null).await.code, 200);
    server.clock.advance(Duration::from_secs(59));
    assert_eq!(create_pod(&server, "a").await.code, 403);

    server.clock.advance(Duration::from_secs(2));
    create_quota(&server, "objects", json!({"hard": {"count/pods": "1"}})).await;
    let response = create_pod(&server, "a").await;
    assert!(response.text().contains("used: count/pods=1, limited: count/pods=1"), "{}", response.text());
    assert_eq!(server.call("DELETE", &format!("{QUOTAS}/objects"), &Value::Null).await.code, 200);
    let (a, b) = tokio::join!(create_pod(&server, "a"), create_pod(&server, "b"));
    assert_eq!((a.code.min(b.code), a.code.max(b.code)), (201, 403));

    // Neither a correction of the counters nor the pod's removal releases its usage again.
    let status = json!({"status": {"hard": {"pods": "1"}, "used": {"pods": "1"}}});
    for (method, path, body) in [
        ("PATCH", format!("{QUOTAS}/q/status"), status),
        ("DELETE", format!("{PODS}/stuck?gracePeriodSeconds=0"), Value::Null),
    ] {
        assert_eq!(server.call(method, &path, &body).await.code, 200);
        let response = create_pod(&server, "c").await;
        assert!(response.text().contains("used: pods=1, limited: pods=1"), "{method}: {}", response.text());
    }
}

#[tokio::test]
async fn a_resize_releases_quota_only_once_the_node_has_applied_it() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"requests.memory": "4Gi"}})).await;
    let containers = |memory: &str| json!([{"name": "c", "image": "i", "resources": {"requests": {"memory": memory}}}]);
    let create = async |name: &str, memory: &str| {
        let pod = json!({"metadata": {"name": name}, "spec": {"containers": containers(memory)}});
        server.call("POST", PODS, &pod).await.code
    };
    let report = async |memory: &str| {
        let status = json!({"status": {"containerStatuses": containers(memory)}});
        server.call("PATCH", &format!("{PODS}/a/status"), &status).await.code
    };
    let resize = async |memory: &str| {
        let mut pod = server.call("GET", &format!("{PODS}/a"), &Value::Null).await.json();
        pod["spec"]["containers"][0]["resources"]["requests"]["memory"] = json!(memory);
        server.call("PUT", &format!("{PODS}/a/resize"), &pod).await.code
    };
    assert_eq!((create("a", "4Gi").await, report("4Gi").await, resize("1Gi").await), (201, 200, 200));
    assert_eq!(create("b", "3Gi").await, 403);
    assert_eq!((report("1Gi").await, create("b", "3Gi").await), (200, 201));
    assert_eq!((resize("2Gi").await, report("2Gi").await), (403, 200), "only a node's report may exceed the quota");

    let verdict =
        json!({"type": "PodResizePending", "status": "True", "reason": "Infeasible", "observedGeneration": 2});
    let pod = server.call("PATCH", &format!("{PODS}/a/status"), &json!({"status": {"conditions": [verdict]}})).await;
    assert_eq!(pod.json()["metadata"]["generation"], 2);
    assert_eq!(resize("3Gi").await, 403, "the verdict on one resize does not exempt the next");
}

#[tokio::test]
async fn amounts_are_summed_and_the_error_lists_every_exceeded_resource() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"requests.cpu": "1", "requests.memory": "1Gi"}})).await;
    let pod_requesting = |name: &str, cpu: &str, memory: &str| {
        let mut pod = objects::pod(name);
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu, "memory": memory}});
        pod
    };
    assert_eq!(server.call("POST", PODS, &pod_requesting("a", "600m", "512Mi")).await.code, 201);
    let response = server.call("POST", PODS, &pod_requesting("b", "600m", "768Mi")).await;
    let text = "pods \"b\" is forbidden: exceeded quota: q, requested: requests.cpu=600m,requests.memory=768Mi, used: requests.cpu=600m,requests.memory=512Mi, limited: requests.cpu=1,requests.memory=1Gi";
    assert_eq!(response.json()["message"], text);
    assert_eq!(server.call("POST", PODS, &pod_requesting("b", "400m", "512Mi")).await.code, 201);
}

#[tokio::test]
async fn quota_error_uses_generate_name_as_the_object_name() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "0"}})).await;
    let mut pod = objects::pod("");
    pod["metadata"] = json!({"generateName": "web-7c6b87dc-"});
    let status = server.call("POST", PODS, &pod).await.json();
    let message = status["message"].as_str().unwrap_or_default();
    assert!(message.starts_with("pods \"web-7c6b87dc-\" is forbidden: exceeded quota: q"), "{status}");
    assert_eq!(status["details"]["name"], "web-7c6b87dc-");
}

#[tokio::test]
async fn concurrent_writers_on_three_servers_use_exactly_the_quota() {
    let first_server = TestServer::start().await;
    let mut servers = vec![first_server.clone()];
    for _ in 0..2 {
        servers.push(Builder::default().store(first_server.store.clone()).without_bootstrap().start().await);
    }
    create_quota(&first_server, "q", json!({"hard": {"pods": "7"}})).await;
    create_quota(&first_server, "wide", json!({"hard": {"count/pods": "100"}})).await;
    let tasks: Vec<_> = (0..30)
        .map(|i| {
            let server = servers[i % 3].clone();
            tokio::spawn(async move { create_pod(&server, &format!("p{i}")).await.code })
        })
        .collect();
    let mut codes = Vec::new();
    for task in tasks {
        codes.push(task.await.expect("a task"));
    }
    let count = |code| codes.iter().filter(|c| **c == code).count();
    assert_eq!((count(201), count(403)), (7, 23), "{codes:?}");
}

#[tokio::test]
async fn new_quota_counts_existing_objects_and_raised_quota_admits_more() {
    let server = TestServer::start().await;
    for name in ["a", "b", "c"] {
        assert_eq!(create_pod(&server, name).await.code, 201);
    }
    create_quota(&server, "q", json!({"hard": {"pods": "2"}})).await;
    let response = create_pod(&server, "d").await;
    assert!(response.text().contains("used: pods=3, limited: pods=2"), "{}", response.text());
    let raise_limits = json!({"spec": {"hard": {"pods": "4", "count/configmaps": "1"}}});
    assert_eq!(server.call("PATCH", &format!("{QUOTAS}/q"), &raise_limits).await.code, 200);
    assert_eq!((create_pod(&server, "d").await.code, create_pod(&server, "e").await.code), (201, 403));
    let config_maps = "/api/v1/namespaces/default/configmaps";
    assert_eq!(server.call("POST", config_maps, &objects::config_map("m", "v")).await.code, 201);
    assert_eq!(server.call("POST", config_maps, &objects::config_map("n", "v")).await.code, 403);
    assert_eq!(server.call("DELETE", &format!("{QUOTAS}/q"), &Value::Null).await.code, 200);
    assert_eq!(server.call("POST", config_maps, &objects::config_map("n", "v")).await.code, 201);
    // A new quota with the same name does not inherit the old quota's counters.
    create_quota(&server, "q", json!({"hard": {"count/configmaps": "3"}})).await;
    assert_eq!(server.call("POST", config_maps, &objects::config_map("o", "v")).await.code, 201);
    assert_eq!(server.call("POST", config_maps, &objects::config_map("p", "v")).await.code, 403);
}

#[tokio::test]
async fn status_write_corrects_counters_that_missed_objects() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "2"}})).await;
    // A server without the ResourceQuota plugin writes without charging the quota.
    let server_without_quota =
        Builder::default().store(server.store.clone()).without_plugins(&["ServiceAccount", "ResourceQuota"]);
    let server_without_quota = server_without_quota.without_bootstrap().start().await;
    for name in ["a", "b"] {
        assert_eq!(create_pod(&server_without_quota, name).await.code, 201);
    }
    let observed_usage = json!({"status": {"hard": {"pods": "2"}, "used": {"pods": "2"}}});
    assert_eq!(server.call("PATCH", &format!("{QUOTAS}/q/status"), &observed_usage).await.code, 200);
    let response = create_pod(&server, "c").await;
    assert!(response.text().contains("used: pods=2, limited: pods=2"), "{}", response.text());
}

#[tokio::test]
async fn dry_runs_are_checked_and_use_no_quota() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "1"}})).await;
    let dry_run_path = format!("{PODS}?dryRun=All");
    for _ in 0..2 {
        assert_eq!(server.call("POST", &dry_run_path, &objects::pod("x")).await.code, 201);
    }
    assert_eq!(create_pod(&server, "a").await.code, 201);
    assert_eq!(server.call("POST", &dry_run_path, &objects::pod("x")).await.code, 403);
}

#[tokio::test]
async fn changing_a_service_to_node_port_is_charged() {
    let server = TestServer::start().await;
    create_quota(&server, "q", json!({"hard": {"services.nodeports": "0", "services": "5"}})).await;
    let services = "/api/v1/namespaces/default/services";
    assert_eq!(server.call("POST", services, &objects::service("web")).await.code, 201);
    let to_node_port = json!({"spec": {"type": "NodePort"}});
    let response = server.call("PATCH", &format!("{services}/web"), &to_node_port).await;
    assert_eq!(response.code, 403, "{}", response.text());
    assert!(
        response.text().contains("requested: services.nodeports=1, used: services.nodeports=0"),
        "{}",
        response.text()
    );
    let add_label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(server.call("PATCH", &format!("{services}/web"), &add_label).await.code, 200);
}

#[tokio::test]
async fn quota_is_not_enforced_when_the_plugin_is_disabled() {
    let server = Builder::default().without_plugins(&["ServiceAccount", "ResourceQuota"]).start().await;
    create_quota(&server, "q", json!({"hard": {"pods": "0"}})).await;
    assert_eq!(create_pod(&server, "a").await.code, 201);
}
