//! The conformance test for aggregated APIs: an extension API server behind a Service can be reached through every API
//! server.

use super::{create, run, wait_for_all_servers};
use crate::helpers::{names, no_body, wait_until};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kybern_json::{Value, json};
use kybern_testkit::extension_server::ExtensionServer;

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const API_SERVICE_NAME: &str = "v1alpha1.aggregated.example.com";
const GROUP_VERSION_PATH: &str = "/apis/aggregated.example.com/v1alpha1";

/// Returns the messages of an APIService's conditions.
fn condition_messages(service: &Value) -> Vec<&str> {
    let conditions = service["status"]["conditions"].as_array().into_iter().flatten();
    conditions.filter_map(|condition| condition["message"].as_str()).collect()
}

#[test]
fn an_extension_api_server_is_reached_through_every_server() {
    run(async |cluster| {
        let servers = &cluster.servers;
        let extension =
            ExtensionServer::start_in_cluster(GROUP_VERSION_PATH, servers.certificates.clone(), &servers.test_servers)
                .await;
        let service = json!({"metadata": {"name": API_SERVICE_NAME, "labels": {"test": "aggregation"}}, "spec": {
            "group": "aggregated.example.com", "version": "v1alpha1", "groupPriorityMinimum": 2000, "versionPriority": 200,
            "caBundle": STANDARD.encode(&extension.ca), "service": {"namespace": "default", "name": "extension"}}});
        create(cluster, API_SERVICES, &service).await;
        let (path, things) =
            (format!("{API_SERVICES}/{API_SERVICE_NAME}"), format!("{GROUP_VERSION_PATH}/namespaces/default/things"));
        wait_for_all_servers("the API is served", async || {
            let reply = cluster.get(&things).await;
            if reply.code == 200 {
                return Ok(());
            }
            // Clients must expect these codes until the API is ready.
            assert!([403, 404, 503].contains(&reply.code), "{}", reply.code);
            Err(reply.json)
        })
        .await;
        wait_until("all checks passed", async || {
            let service = cluster.get(&format!("{path}/status")).await.json;
            if condition_messages(&service).contains(&"all checks passed") { Ok(()) } else { Err(service) }
        })
        .await;

        let thing = json!({"metadata": {"name": "b"}});
        for _ in 0..3 {
            let created = create(cluster, &things, &thing).await;
            assert_eq!(created, thing);
            assert_eq!(names(&cluster.get(&things).await.json), ["a"]);
            assert_eq!(cluster.get(GROUP_VERSION_PATH).await.json["resources"][0]["name"], "things");
            assert_eq!(cluster.delete(&things, &no_body()).await.code, 201);
        }
        let received_methods: Vec<String> =
            extension.take_requests().iter().map(|request| request.method.to_string()).collect();
        assert_eq!(received_methods[received_methods.len() - 12..], ["POST", "GET", "GET", "DELETE"].repeat(3));

        let patch = json!({"metadata": {"labels": {"patched": "yes"}}, "spec": {"versionPriority": 400}});
        let patched = cluster.merge_patch(&path, &patch).await;
        assert_eq!((patched.code, &patched.json["spec"]["versionPriority"]), (200, &json!(400)), "{}", patched.json);
        let condition = |message: &str| json!({"type": message, "status": "True", "reason": "E2E", "message": message, "lastTransitionTime": null});
        let mut stored = cluster.get(&format!("{path}/status")).await.json;
        stored["status"]["conditions"].as_array_mut().expect("conditions").push(condition("Updated"));
        let updated = cluster.put(&format!("{path}/status"), &stored).await;
        assert_eq!(updated.code, 200, "{}", updated.json);
        let patch = json!({"status": {"conditions": [condition("Patched")]}}).to_string();
        let status = format!("{path}/status");
        let patched = cluster.request("PATCH", &status, "application/strategic-merge-patch+json", patch).await;
        assert_eq!(patched.code, 200, "{}", patched.json);
        let api_service = cluster.get(&path).await.json;
        for message in ["all checks passed", "Updated", "Patched"] {
            assert!(condition_messages(&api_service).contains(&message), "{api_service}");
        }

        let selector_path = format!("{API_SERVICES}?labelSelector=patched%3Dyes");
        assert_eq!(names(&cluster.get(&selector_path).await.json), [API_SERVICE_NAME]);
        assert_eq!(cluster.delete(&selector_path, &no_body()).await.code, 200);
        assert!(names(&cluster.get(&selector_path).await.json).is_empty());
    });
}
