//! Tests server-side apply with nulls. The cases are in `cases/apply-nulls.yaml`.

use crate::custom_resources::{create_crd, definition};
use crate::helpers::CONFIG_MAPS;
use crate::write_rules::{APPLY, patch};
use kybern_json::{Value, json};
use kybern_testkit::{TestResponse, TestServer};
use serde::Deserialize;
use std::collections::BTreeMap;

const WIDGETS: &str = "/apis/stable.example.com/v1/namespaces/default/widgets";

#[derive(Deserialize)]
struct Case {
    name: String,
    kind: String,
    steps: Vec<Step>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Step {
    manager: String,
    force: bool,
    config: Value,
    error: Option<String>,
    values: BTreeMap<String, Value>,
    absent: Vec<String>,
    owns: BTreeMap<String, Value>,
}

async fn define_widgets(server: &TestServer) {
    let text = json!({"type": "string"});
    let spec = json!({"type": "object", "properties": {
        "text": text,
        "defaulted": {"type": "string", "default": "d"},
        "map": {"type": "object", "additionalProperties": text},
        "nullableMap": {"type": "object", "additionalProperties": text, "nullable": true},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let mut widgets = definition();
    widgets["metadata"]["name"] = json!("widgets.stable.example.com");
    widgets["spec"]["names"] = json!({"plural": "widgets", "kind": "Widget"});
    widgets["spec"]["versions"] = json!([{"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}]);
    create_crd(server, &widgets).await;
}

async fn apply(server: &TestServer, kind: &str, step: &Step) -> TestResponse {
    let (api_version, collection) = match kind {
        "ConfigMap" => ("v1", CONFIG_MAPS),
        "Service" => ("v1", "/api/v1/namespaces/default/services"),
        "Deployment" => ("apps/v1", "/apis/apps/v1/namespaces/default/deployments"),
        _ => ("stable.example.com/v1", WIDGETS),
    };
    let mut config = step.config.clone();
    config["apiVersion"] = api_version.into();
    config["kind"] = kind.into();
    config["metadata"]["name"] = "a".into();
    let path = format!("{collection}/a?fieldManager={}&force={}", step.manager, step.force);
    patch(server, APPLY, &path, config).await
}

fn assert_result(object: &Value, step: &Step, context: &str) {
    for (pointer, expected) in &step.values {
        assert_eq!(object.pointer(pointer), Some(expected), "{context}: {pointer}");
    }
    for pointer in &step.absent {
        assert_eq!(object.pointer(pointer), None, "{context}: {pointer}");
    }
    let entries = kybern_api::tree::list(object, "metadata.managedFields");
    let entry = entries.iter().find(|entry| entry["manager"] == step.manager.as_str());
    for (pointer, expected) in &step.owns {
        assert_eq!(entry.and_then(|entry| entry["fieldsV1"].pointer(pointer)), Some(expected), "{context}: {pointer}");
    }
}

#[tokio::test]
async fn nulls_are_applied_as_in_kubernetes() {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("../../cases/apply-nulls.yaml")).unwrap();
    for case in cases {
        let server = TestServer::start().await;
        if case.kind == "Widget" {
            define_widgets(&server).await;
        }
        for (index, step) in case.steps.iter().enumerate() {
            let response = apply(&server, &case.kind, step).await;
            let (object, context) = (response.json(), format!("{}, step {index}: {}", case.name, response.text()));
            if let Some(error) = &step.error {
                assert!(object["message"].as_str().is_some_and(|text| text.contains(error.as_str())), "{context}");
                continue;
            }
            assert!(response.code < 300, "{context}");
            assert_result(&object, step, &context);
            assert_eq!(apply(&server, &case.kind, step).await.json(), object, "repeating {context}");
        }
    }
}
