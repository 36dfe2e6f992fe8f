//! Conformance tests for `fieldValidation=Strict`.

use super::{APPLY_PATCH, any_fields_schema, create_crd, definition, run, thing, things_path};
use crate::three_servers::{Reply, TestCluster};
use kybern_json::{Value, json};
use kybern_testkit::objects;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments?fieldValidation=Strict";

/// Tries to create a Deployment whose JSON has `text` replaced by `replacement`, and returns the error message.
async fn deployment_error(cluster: &TestCluster, name: &str, text: &str, replacement: &str) -> String {
    let deployment = objects::deployment(name, 1).to_string();
    assert!(deployment.contains(text), "{deployment}");
    let response =
        cluster.request("POST", DEPLOYMENTS, "application/json", deployment.replacen(text, replacement, 1)).await;
    assert_eq!(response.code_and_reason(), "400 BadRequest");
    response.message().to_owned()
}

#[test]
fn unknown_and_duplicate_fields_in_a_deployment_are_rejected() {
    run(async |cluster| {
        let bad_fields = r#""unknownField":1,"replicas":1,"replicas":1"#;
        let message = deployment_error(cluster, "strict", r#""replicas":1"#, bad_fields).await;
        let expected_message =
            r#"strict decoding error: unknown field "spec.unknownField", duplicate field "spec.replicas""#;
        assert!(message.ends_with(expected_message), "{message}");
    });
}

#[test]
fn unknown_metadata_in_a_deployment_is_rejected() {
    run(async |cluster| {
        let name = r#""name":"strict-metadata""#;
        let message = deployment_error(cluster, "strict-metadata", name, &format!(r#"{name},"unknownMeta":1"#)).await;
        assert!(message.ends_with(r#"strict decoding error: unknown field "metadata.unknownMeta""#), "{message}");
    });
}

/// A schema whose `spec` has a string field and an embedded resource.
fn schema() -> Value {
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true,
        "properties": {"spec": {"type": "object"}}});
    json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "schedule": {"type": "string"}, "template": embedded}}}})
}

/// Applies `config`, which is JSON or YAML, to the object named `a` with server-side apply.
async fn apply(cluster: &TestCluster, group: &str, config: String) -> Reply {
    let path = format!("{}/a?fieldManager=test&fieldValidation=Strict", things_path(group, "v1"));
    cluster.request("PATCH", &path, APPLY_PATCH, config).await
}

/// Creates a CRD, applies an object with these fields, and returns the error message.
async fn apply_error(cluster: &TestCluster, group: &str, fields: Value) -> String {
    create_crd(cluster, &definition(group, &[("v1", schema())])).await;
    let response = apply(cluster, group, thing(group, "v1", "a", fields).to_string()).await;
    assert!(response.code >= 400, "{}", response.json);
    response.message().to_owned()
}

#[test]
fn a_valid_custom_resource_is_applied() {
    run(async |cluster| {
        const GROUP: &str = "valid.example.com";
        create_crd(cluster, &definition(GROUP, &[("v1", schema())])).await;
        let template = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {}});
        let fields = json!({"spec": {"schedule": "* * * * *", "template": template}});
        let applied = apply(cluster, GROUP, thing(GROUP, "v1", "a", fields).to_string()).await;
        assert_eq!(applied.code, 201, "{}", applied.json);
        assert_eq!(cluster.get(&format!("{}/a", things_path(GROUP, "v1"))).await.json["spec"]["template"], template);
    });
}

#[test]
fn arbitrary_fields_are_applied_without_a_schema() {
    run(async |cluster| {
        const GROUP: &str = "open.example.com";
        create_crd(cluster, &definition(GROUP, &[("v1", any_fields_schema())])).await;
        let fields = json!({"unknownField": {"unknown": [1]}});
        let applied = apply(cluster, GROUP, thing(GROUP, "v1", "a", fields).to_string()).await;
        assert_eq!((applied.code, &applied.json["unknownField"]["unknown"]), (201, &json!([1])), "{}", applied.json);
    });
}

#[test]
fn unknown_field_in_a_custom_resource_is_rejected() {
    run(async |cluster| {
        let message = apply_error(cluster, "unknown-field.example.com", json!({"unknownField": 1})).await;
        assert!(message.contains(".unknownField: field not declared in schema"), "{message}");
    });
}

#[test]
fn unknown_metadata_in_a_custom_resource_is_rejected() {
    run(async |cluster| {
        let fields = json!({"metadata": {"unknownMeta": 1}});
        let message = apply_error(cluster, "unknown-meta.example.com", fields).await;
        assert!(message.contains(".metadata.unknownMeta: field not declared in schema"), "{message}");
        let template = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"unknownMeta": 1}});
        let fields = json!({"spec": {"template": template}});
        let message = apply_error(cluster, "unknown-template.example.com", fields).await;
        assert!(message.contains(".spec.template.metadata.unknownMeta: field not declared in schema"), "{message}");
    });
}

#[test]
fn duplicate_field_in_a_custom_resource_is_rejected_with_its_line_number() {
    run(async |cluster| {
        const GROUP: &str = "duplicates.example.com";
        create_crd(cluster, &definition(GROUP, &[("v1", any_fields_schema())])).await;
        let head = format!("apiVersion: {GROUP}/v1\nkind: Test-Thing\nmetadata:\n  name: a\n");
        let config = format!("{head}spec:\n  first: 1\n  foo: foo1\n  second: 2\n  foo: foo2\n");
        let response = apply(cluster, GROUP, config).await;
        assert_eq!(response.code_and_reason(), "400 BadRequest", "{}", response.json);
        assert!(response.message().contains(r#"line 9: key "foo" already set in map"#), "{}", response.message());
    });
}
