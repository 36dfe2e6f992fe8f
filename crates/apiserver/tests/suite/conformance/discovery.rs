//! Conformance tests for discovery.

use super::{any_fields_schema, create, create_crd, definition, run, wait_for_all_servers};
use crate::helpers::names;
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};

/// The Accept header sent by conformance tests that request aggregated discovery without a client library.
const RAW_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// The Accept header that client-go sends.
const CLIENT_GO_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;\
                      g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

/// Reads an aggregated discovery document.
async fn get_aggregated_discovery(cluster: &TestCluster, path: &str, accept: &str) -> Value {
    let reply = cluster.get_with_accept(path, accept).await;
    let content_type = reply.headers["content-type"].to_str().expect("text").to_owned();
    assert!(content_type.contains("as=APIGroupDiscoveryList") && content_type.contains("v=v2"), "{content_type}");
    assert_eq!((reply.code, &reply.json["kind"]), (200, &json!("APIGroupDiscoveryList")));
    reply.json
}

fn check_built_in_groups(accept: &'static str) {
    run(async |cluster| {
        let core = get_aggregated_discovery(cluster, "/api", accept).await;
        assert_eq!(core["items"][0]["versions"][0]["version"], "v1");
        let groups = names(&get_aggregated_discovery(cluster, "/apis", accept).await);
        for group in ["admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io", "apps", "batch"]
        {
            assert!(groups.iter().any(|name| name == group), "{groups:?}");
        }
    });
}

#[test]
fn aggregated_discovery_lists_the_built_in_groups() {
    check_built_in_groups(RAW_ACCEPT);
}

#[test]
fn client_libraries_get_aggregated_discovery() {
    check_built_in_groups(CLIENT_GO_ACCEPT);
}

fn check_new_group(group: &'static str, accept: &'static str) {
    run(async |cluster| {
        create_crd(cluster, &definition(group, &[("v1", any_fields_schema())])).await;
        wait_for_all_servers("the new group", async || {
            let document = get_aggregated_discovery(cluster, "/apis", accept).await;
            let mut found = document["items"].as_array().into_iter().flatten();
            let found = found.find(|item| item["metadata"]["name"] == group).ok_or_else(|| document.clone())?;
            let resource = &found["versions"][0]["resources"][0];
            assert_eq!((&resource["resource"], &resource["scope"]), (&json!("test-things"), &json!("Namespaced")));
            Ok(())
        })
        .await;
    });
}

#[test]
fn aggregated_discovery_lists_custom_resources() {
    check_new_group("aggregated-raw.example.com", RAW_ACCEPT);
}

#[test]
fn client_libraries_find_custom_resources() {
    check_new_group("aggregated-client.example.com", CLIENT_GO_ACCEPT);
}

#[test]
fn preferred_version_is_one_of_the_listed_versions() {
    run(async |cluster| {
        let groups = cluster.get("/apis").await.json;
        for group in groups["groups"].as_array().expect("groups") {
            let name = group["name"].as_str().expect("a name");
            let versions = group["versions"].as_array().expect("versions");
            assert!(versions.contains(&group["preferredVersion"]), "{group}");
            // Skip the `example.com` groups, which other tests create and delete concurrently.
            if !name.ends_with("example.com") {
                assert_eq!(
                    &cluster.get(&format!("/apis/{name}")).await.json["preferredVersion"],
                    &group["preferredVersion"]
                );
            }
        }
    });
}

#[test]
fn each_version_of_a_group_has_resources() {
    run(async |cluster| {
        let groups = cluster.get("/apis").await.json;
        let versions = groups["groups"].as_array().expect("groups").iter().flat_map(|group| {
            group["versions"].as_array().into_iter().flatten().filter_map(|version| version["groupVersion"].as_str())
        });
        for version in versions.filter(|version| !version.contains("example.com")) {
            let list = cluster.get(&format!("/apis/{version}")).await.json;
            assert_eq!((&list["kind"], &list["groupVersion"]), (&json!("APIResourceList"), &json!(version)));
            assert!(list["resources"].as_array().is_some_and(|resources| !resources.is_empty()), "{list}");
        }
    });
}

#[test]
fn review_cannot_be_returned_as_a_table() {
    run(async |cluster| {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let review = json!({"spec": {"resourceAttributes": {"verb": "list", "resource": "pods"}}});
        create(cluster, path, &review).await;
        let response = cluster.post_with_accept(path, "application/json;as=Table;v=v1;g=meta.k8s.io", &review).await;
        assert_eq!(response.code_and_reason(), "406 NotAcceptable", "{}", response.json);
    });
}
