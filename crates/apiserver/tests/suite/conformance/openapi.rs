//! Conformance tests for the OpenAPI schemas that are published for custom resources. kubectl uses them to validate and
//! explain objects.

use super::{JSON_PATCH, SERVER_COUNT, any_fields_schema, create_crd, definition, run, thing, things_path};
use crate::helpers::wait_until;
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};

/// A schema with fields at several depths.
fn nested_schema() -> Value {
    json!({
        "type": "object", "description": "A thing for tests.",
        "properties": {
            "spec": {"type": "object", "description": "What the thing should be.", "properties": {"bars": {
                "type": "array", "description": "The bars of the thing.", "items": {
                    "type": "object", "required": ["name"], "properties": {
                        "name": {"type": "string", "description": "Name of the bar."},
                        "age": {"type": "string", "description": "Age of the bar."},
                        "feeling": {"type": "string", "enum": ["Great", "Down"]}}}}}},
            "status": {"type": "object", "description": "What the thing is."}},
    })
}

/// Waits until the `definitions` in the OpenAPI v2 document satisfy `is_expected` in `times` consecutive requests. The
/// requests go to the servers in turn.
async fn wait_for_definitions(cluster: &TestCluster, times: usize, is_expected: impl Fn(&Value) -> bool) {
    let mut consecutive_passes = 0;
    wait_until("the definitions", async || {
        while consecutive_passes < times {
            let document = cluster.get("/openapi/v2").await;
            assert!(document.headers.contains_key("etag"), "{}", document.code);
            if !is_expected(&document.json["definitions"]) {
                consecutive_passes = 0;
                return Err(Value::Null);
            }
            consecutive_passes += 1;
        }
        Ok(())
    })
    .await;
}

/// Returns the name of the OpenAPI definition for the test kind `Test-Thing`.
fn model_name(group: &str, version: &str) -> String {
    let group: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.Test-Thing", group.join("."))
}

/// Returns a field's description from the OpenAPI v3 document, as `kubectl explain` prints it, or `None` if the field
/// does not exist.
async fn explain(cluster: &TestCluster, group: &str, version: &str, fields: &[&str]) -> Option<String> {
    let document = cluster.get(&format!("/openapi/v3/apis/{group}/{version}")).await.json;
    let mut schema = &document["components"]["schemas"][model_name(group, version)];
    assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "Test-Thing", "{document}");
    for field in fields {
        let items = if schema["items"].is_object() { &schema["items"] } else { schema };
        schema = items["properties"].get(field)?;
    }
    Some(schema["description"].as_str().unwrap_or_default().to_owned())
}

/// Creates an object with strict field validation, as `kubectl create` does. Returns the status code and the message.
async fn create_strictly(cluster: &TestCluster, group: &str, object: &Value) -> (u16, String) {
    let path = format!("{}?fieldManager=kubectl-create&fieldValidation=Strict", things_path(group, "v1"));
    let reply = cluster.post(&path, object).await;
    (reply.code, reply.message().to_owned())
}

#[test]
fn a_schema_is_published_and_enforced() {
    run(async |cluster| {
        const GROUP: &str = "schema.example.com";
        create_crd(cluster, &definition(GROUP, &[("v1", nested_schema())])).await;
        let name = model_name(GROUP, "v1");
        wait_for_definitions(cluster, 10, |definitions| {
            let spec = &definitions[&name]["properties"]["spec"];
            spec["properties"]["bars"]["items"]["required"] == json!(["name"])
        })
        .await;
        let with_bar = |bar: Value| thing(GROUP, "v1", "a", json!({"spec": {"bars": [bar]}}));
        let valid = with_bar(json!({"name": "one", "age": "10", "feeling": "Great"}));
        assert_eq!(create_strictly(cluster, GROUP, &valid).await.0, 201);
        let apply_path =
            format!("{}/a?fieldManager=kubectl-client-side-apply&fieldValidation=Strict", things_path(GROUP, "v1"));
        assert_eq!(cluster.merge_patch(&apply_path, &json!({"spec": {"bars": [{"name": "two"}]}})).await.code, 200);
        for (bar, code, expected_message) in [
            (
                json!({"name": "one", "unknown": 1}),
                400,
                r#"strict decoding error: unknown field "spec.bars[0].unknown""#,
            ),
            (json!({"age": "10"}), 422, "spec.bars[0].name: Required value"),
            (json!({"name": "one", "feeling": "Odd"}), 422, r#"spec.bars[0].feeling: Unsupported value: "Odd""#),
        ] {
            let (actual_code, message) = create_strictly(cluster, GROUP, &with_bar(bar)).await;
            assert_eq!((actual_code, message.contains(expected_message)), (code, true), "{message}");
        }
        let descriptions = [
            (vec![], "A thing for tests."),
            (vec!["spec"], "What the thing should be."),
            (vec!["spec", "bars"], "The bars of the thing."),
            (vec!["spec", "bars", "age"], "Age of the bar."),
        ];
        for (fields, description) in descriptions {
            assert_eq!(explain(cluster, GROUP, "v1", &fields).await.as_deref(), Some(description));
        }
        assert!(explain(cluster, GROUP, "v1", &["metadata"]).await.is_some());
        assert_eq!(explain(cluster, GROUP, "v1", &["spec", "bars2"]).await, None);
    });
}

/// Creates an object with fields that no schema declares, and checks that they are stored.
async fn check_unknown_fields_are_stored(cluster: &TestCluster, group: &str, fields: Value) {
    assert_eq!(create_strictly(cluster, group, &thing(group, "v1", "a", fields.clone())).await.0, 201);
    let stored = cluster.get(&format!("{}/a", things_path(group, "v1"))).await.json;
    for (field, value) in fields.as_object().expect("fields") {
        assert_eq!(&stored[field], value);
    }
}

#[test]
fn a_crd_without_a_schema_is_published_as_a_plain_object() {
    run(async |cluster| {
        const GROUP: &str = "schemaless.example.com";
        create_crd(cluster, &definition(GROUP, &[("v1", any_fields_schema())])).await;
        let name = model_name(GROUP, "v1");
        let kind = json!([{"group": GROUP, "version": "v1", "kind": "Test-Thing"}]);
        let expected = json!({"type": "object", "x-kubernetes-group-version-kind": kind});
        wait_for_definitions(cluster, SERVER_COUNT, |definitions| definitions[&name] == expected).await;
        check_unknown_fields_are_stored(cluster, GROUP, json!({"a": {"b": [{"c": "d"}]}})).await;
        assert_eq!(explain(cluster, GROUP, "v1", &[]).await.as_deref(), Some(""));
    });
}

#[test]
fn unknown_fields_are_kept_at_the_root() {
    run(async |cluster| {
        const GROUP: &str = "open-root.example.com";
        let mut schema = nested_schema();
        schema["x-kubernetes-preserve-unknown-fields"] = true.into();
        create_crd(cluster, &definition(GROUP, &[("v1", schema)])).await;
        let name = model_name(GROUP, "v1");
        wait_for_definitions(cluster, SERVER_COUNT, |definitions| {
            definitions[&name]["type"] == "object" && definitions[&name]["properties"].is_null()
        })
        .await;
        check_unknown_fields_are_stored(cluster, GROUP, json!({"a": {"b": [{"c": "d"}]}})).await;
        assert_eq!(explain(cluster, GROUP, "v1", &[]).await.as_deref(), Some("A thing for tests."));
    });
}

#[test]
fn unknown_fields_are_kept_in_a_nested_object() {
    run(async |cluster| {
        const GROUP: &str = "open-spec.example.com";
        let mut schema = nested_schema();
        schema["properties"]["spec"]["x-kubernetes-preserve-unknown-fields"] = true.into();
        create_crd(cluster, &definition(GROUP, &[("v1", schema)])).await;
        let name = model_name(GROUP, "v1");
        wait_for_definitions(cluster, SERVER_COUNT, |definitions| {
            let fields = &definitions[&name]["properties"];
            fields["spec"].is_object() && fields["spec"]["properties"].is_null() && fields["status"].is_object()
        })
        .await;
        check_unknown_fields_are_stored(cluster, GROUP, json!({"spec": {"b": [{"c": "d"}]}})).await;
        let response = create_strictly(cluster, GROUP, &thing(GROUP, "v1", "b", json!({"other": 1}))).await;
        assert_eq!(response.0, 400, "{}", response.1);
        assert_eq!(explain(cluster, GROUP, "v1", &["spec", "bars"]).await.as_deref(), Some("The bars of the thing."));
    });
}

/// Creates the CRDs and waits until each of their versions is published.
async fn check_published(cluster: &TestCluster, definitions: Vec<Value>) {
    let mut models = Vec::new();
    for definition in &definitions {
        create_crd(cluster, definition).await;
        let (group, kind) = (definition["spec"]["group"].clone(), definition["spec"]["names"]["kind"].clone());
        for version in definition["spec"]["versions"].as_array().expect("versions") {
            let model = model_name(group.as_str().expect("a group"), version["name"].as_str().expect("a name"));
            models.push(model.replace("Test-Thing", kind.as_str().expect("a kind")));
        }
    }
    wait_for_definitions(cluster, SERVER_COUNT, |definitions| {
        models.iter().all(|model| definitions[model]["properties"]["spec"].is_object())
    })
    .await;
}

/// Returns the CRD with its plural name and its kind replaced.
fn renamed(mut definition: Value, plural: &str, kind: &str) -> Value {
    let group = definition["spec"]["group"].as_str().expect("a group").to_owned();
    definition["metadata"]["name"] = format!("{plural}.{group}").into();
    definition["spec"]["names"] = json!({"plural": plural, "kind": kind});
    definition
}

#[test]
fn crds_in_different_groups_are_published() {
    run(async |cluster| {
        let groups = ["first-group.example.com", "second-group.example.com"];
        check_published(cluster, groups.map(|group| definition(group, &[("v1", nested_schema())])).into()).await;
    });
}

#[test]
fn crds_with_different_versions_are_published() {
    run(async |cluster| {
        let multi_version = definition("versions.example.com", &[("v2", nested_schema()), ("v3", nested_schema())]);
        let others = ["v4", "v5"].map(|version| {
            let definition = definition("shared.example.com", &[(version, nested_schema())]);
            renamed(definition, &format!("things-{version}"), &format!("Thing-{version}"))
        });
        check_published(cluster, [vec![multi_version], others.into()].concat()).await;
    });
}

#[test]
fn crds_with_different_kinds_are_published() {
    run(async |cluster| {
        let kinds = [("cats", "Cat"), ("dogs", "Dog")];
        let definition = || definition("kinds.example.com", &[("v1", nested_schema())]);
        check_published(cluster, kinds.map(|(plural, kind)| renamed(definition(), plural, kind)).into()).await;
    });
}

#[test]
fn a_renamed_version_is_published_under_its_new_name() {
    run(async |cluster| {
        const GROUP: &str = "renamed.example.com";
        let path = create_crd(cluster, &definition(GROUP, &[("v2", nested_schema()), ("v3", nested_schema())])).await;
        let [v2, v3, v4] = ["v2", "v3", "v4"].map(|version| model_name(GROUP, version));
        let contains = |definitions: &Value, name: &str| definitions.get(name).is_some();
        wait_for_definitions(cluster, SERVER_COUNT, |all| contains(all, &v2) && contains(all, &v3)).await;
        let pointer = "/spec/versions/1/name";
        let patch =
            json!([{"op": "test", "path": pointer, "value": "v3"}, {"op": "replace", "path": pointer, "value": "v4"}]);
        let changed = cluster.request("PATCH", &path, JSON_PATCH, patch.to_string()).await;
        assert_eq!(changed.code, 200, "{}", changed.json);
        wait_for_definitions(cluster, SERVER_COUNT, |all| {
            contains(all, &v2) && contains(all, &v4) && !contains(all, &v3)
        })
        .await;
    });
}

#[test]
fn a_version_that_is_not_served_is_not_published() {
    run(async |cluster| {
        const GROUP: &str = "unserved.example.com";
        let path = create_crd(cluster, &definition(GROUP, &[("v5", nested_schema()), ("v6", nested_schema())])).await;
        let before = cluster.get(&path).await;
        let mut changed = before.json.clone();
        changed["spec"]["versions"][1]["served"] = false.into();
        let updated = cluster.put(&path, &changed).await;
        assert_eq!(updated.code, 200, "{}", updated.json);
        assert!(updated.revision() > before.revision());
        let [v5, v6] = ["v5", "v6"].map(|version| model_name(GROUP, version));
        wait_for_definitions(cluster, SERVER_COUNT, |all| all.get(&v5).is_some() && all.get(&v6).is_none()).await;
    });
}
