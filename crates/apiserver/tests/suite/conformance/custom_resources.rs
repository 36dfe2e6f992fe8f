//! Conformance tests for CustomResourceDefinitions and their objects. Two more, for conversion to another version and
//! for lists of objects stored in different versions, are in `three_servers/conversion.rs`.

use super::{
    DEFINITIONS, JSON_PATCH, SERVER_COUNT, any_fields_schema, create, create_crd, definition, finish_deletion,
    next_event, run, thing, things_path, type_and_name, wait_for_all_servers,
};
use crate::conversion_webhooks::{V1, V2, Webhook, v1, v2};
use crate::helpers::{names, no_body};
use crate::three_servers::TestCluster;
use kybern_json::{Value, json};

#[test]
fn a_definition_is_created_and_deleted() {
    run(async |cluster| {
        const GROUP: &str = "created.example.com";
        let path = create_crd(cluster, &definition(GROUP, &[("v1", any_fields_schema())])).await;
        create(cluster, &things_path(GROUP, "v1"), &thing(GROUP, "v1", "a", json!({}))).await;
        for _ in 0..SERVER_COUNT {
            assert_eq!(names(&cluster.get(&things_path(GROUP, "v1")).await.json), ["a"]);
        }
        let deleted = cluster.delete(&path, &no_body()).await;
        assert_eq!(deleted.code, 200, "{}", deleted.json);
        assert_eq!(cluster.delete(&format!("{}/a", things_path(GROUP, "v1")), &no_body()).await.code, 200);
        finish_deletion(cluster, &path).await;
        wait_for_all_servers("the kind is gone", async || {
            let reply = cluster.get(&things_path(GROUP, "v1")).await;
            if reply.code == 404 { Ok(()) } else { Err(reply.json) }
        })
        .await;
        assert_eq!(cluster.get(&path).await.code_and_reason(), "404 NotFound");
    });
}

#[test]
fn definitions_are_listed_and_deleted_by_label() {
    run(async |cluster| {
        for number in 0..10 {
            let mut crd = definition(&format!("listed{number}.example.com"), &[("v1", any_fields_schema())]);
            crd["metadata"]["labels"] = json!({"test": "listed"});
            create(cluster, DEFINITIONS, &crd).await;
        }
        let selector_path = format!("{DEFINITIONS}?labelSelector=test%3Dlisted");
        let crd_names = names(&cluster.get(&selector_path).await.json);
        assert_eq!(crd_names.len(), 10, "{crd_names:?}");
        let deleted = cluster.delete(&selector_path, &no_body()).await;
        assert_eq!(deleted.code, 200, "{}", deleted.json);
        for name in crd_names {
            finish_deletion(cluster, &format!("{DEFINITIONS}/{name}")).await;
        }
        for _ in 0..SERVER_COUNT {
            assert!(names(&cluster.get(&selector_path).await.json).is_empty());
        }
    });
}

#[test]
fn the_status_of_a_definition_is_read_and_written() {
    run(async |cluster| {
        let path = create_crd(cluster, &definition("status.example.com", &[("v1", any_fields_schema())])).await;
        let status_path = format!("{path}/status");
        let mut stored = cluster.get(&status_path).await.json;
        // The empty fields are deliberate: Go clients send fields even when they leave them empty.
        let condition =
            |message: &str| json!({"type": "", "status": "", "lastTransitionTime": null, "message": message});
        let conditions = stored["status"]["conditions"].as_array_mut().expect("conditions");
        conditions.push(condition("updated"));
        let mut conditions = conditions.clone();
        let updated = cluster.put(&status_path, &stored).await;
        assert_eq!((updated.code, &updated.json["spec"]), (200, &stored["spec"]), "{}", updated.json);
        let messages = |definition: &Value| {
            let conditions = definition["status"]["conditions"].as_array().cloned().unwrap_or_default();
            conditions.iter().map(|condition| condition["message"].clone()).collect::<Vec<_>>()
        };
        assert!(messages(&cluster.get(&path).await.json).contains(&json!("updated")));
        conditions.push(condition("patched"));
        let patched = cluster.merge_patch(&status_path, &json!({"status": {"conditions": conditions}})).await;
        assert_eq!((patched.code, &patched.json["spec"]), (200, &stored["spec"]), "{}", patched.json);
        assert!(messages(&cluster.get(&path).await.json).ends_with(&[json!("updated"), json!("patched")]));
    });
}

#[test]
fn discovery_lists_custom_resource_definitions() {
    run(async |cluster| {
        let groups = cluster.get("/apis").await.json;
        let group = groups["groups"].as_array().expect("groups").iter().find(|g| g["name"] == "apiextensions.k8s.io");
        let version = json!({"groupVersion": "apiextensions.k8s.io/v1", "version": "v1"});
        assert_eq!(group.expect("the group")["versions"], json!([version]));
        let group = cluster.get("/apis/apiextensions.k8s.io").await.json;
        assert_eq!((&group["name"], &group["versions"][0]), (&json!("apiextensions.k8s.io"), &version));
        let resources = cluster.get("/apis/apiextensions.k8s.io/v1").await.json;
        let names = resources["resources"].as_array().expect("resources").iter().map(|r| r["name"].clone());
        assert!(names.collect::<Vec<_>>().contains(&json!("customresourcedefinitions")), "{resources}");
    });
}

#[test]
fn defaults_are_set_when_objects_are_read_and_written() {
    run(async |cluster| {
        const GROUP: &str = "defaults.example.com";
        let string_schema = json!({"type": "string"});
        let schema =
            json!({"type": "object", "properties": {"a": string_schema, "b": string_schema, "c": string_schema}});
        let path = create_crd(cluster, &definition(GROUP, &[("v1", schema)])).await;
        let collection = things_path(GROUP, "v1");
        create(cluster, &collection, &thing(GROUP, "v1", "old", json!({}))).await;
        let fields = |object: &Value| [&object["a"], &object["b"], &object["c"]].map(Clone::clone);
        let change_schema = async |patch: Value| {
            let changed = cluster.request("PATCH", &path, JSON_PATCH, patch.to_string()).await;
            assert_eq!(changed.code, 200, "{}", changed.json);
        };
        let wait_for_defaults = async |name: &str, expected: Value| {
            wait_for_all_servers("the defaults", async || {
                let object = cluster.get(&format!("{collection}/{name}")).await.json;
                if json!(fields(&object)) == expected { Ok(()) } else { Err(object) }
            })
            .await;
        };
        let default_pointer = |name: &str| format!("/spec/versions/0/schema/openAPIV3Schema/properties/{name}/default");
        change_schema(json!([
            {"op": "add", "path": default_pointer("a"), "value": "A"},
            {"op": "add", "path": default_pointer("b"), "value": "B"},
        ]))
        .await;
        wait_for_defaults("old", json!(["A", "B", null])).await;
        let new = create(cluster, &collection, &thing(GROUP, "v1", "new", json!({}))).await;
        assert_eq!(fields(&new), [json!("A"), json!("B"), Value::Null]);
        change_schema(json!([
            {"op": "remove", "path": default_pointer("a")}, {"op": "remove", "path": default_pointer("b")},
            {"op": "add", "path": default_pointer("c"), "value": "C"},
        ]))
        .await;
        wait_for_defaults("new", json!(["A", "B", "C"])).await;
        wait_for_defaults("old", json!([null, null, "C"])).await;
    });
}

#[test]
fn objects_are_watched_by_name() {
    run(async |cluster| {
        const GROUP: &str = "watched.example.com";
        let mut cluster_scoped = definition(GROUP, &[("v1", any_fields_schema())]);
        cluster_scoped["spec"]["scope"] = "Cluster".into();
        create_crd(cluster, &cluster_scoped).await;
        let collection = format!("/apis/{GROUP}/v1/test-things");
        let mut watches = Vec::new();
        for name in ["a", "b"] {
            let path = format!("{collection}?watch=true&fieldSelector=metadata.name%3D{name}");
            watches.push(cluster.watch(&path).await);
        }
        for name in ["a", "b"] {
            create(cluster, &collection, &thing(GROUP, "v1", name, json!({}))).await;
        }
        for name in ["b", "a"] {
            let object_path = format!("{collection}/{name}");
            assert_eq!(cluster.merge_patch(&object_path, &json!({"num": 1})).await.code, 200);
            assert_eq!(cluster.delete(&object_path, &no_body()).await.code, 200);
        }
        for (lines, name) in watches.iter_mut().zip(["a", "b"]) {
            for event_type in ["ADDED", "MODIFIED", "DELETED"] {
                assert_eq!(type_and_name(&next_event(lines).await), format!("{event_type} {name}"));
            }
        }
    });
}

/// Waits until every server lists exactly the objects named in `expected` at `list_path`, which may include a field
/// selector.
async fn wait_for_selected(cluster: &TestCluster, list_path: &str, expected: &[&str]) {
    wait_for_all_servers(list_path, async || {
        let found = cluster.get(list_path).await.json;
        if names(&found) == expected { Ok(()) } else { Err(found) }
    })
    .await;
}

#[test]
fn field_selectors_use_the_fields_of_the_requested_version() {
    run(async |cluster| {
        let webhook = Webhook::start().await;
        create_crd(cluster, &webhook.definition("v1")).await;
        create(cluster, V1, &v1("a", "host1:80")).await;
        create(cluster, V1, &v1("b", "host1:8080")).await;
        create(cluster, V2, &v2("c", "host1", "80")).await;
        let selector_paths = [
            format!("{V1}?fieldSelector=spec.hostPort%3Dhost1:80"),
            format!("{V2}?fieldSelector=spec.host%3Dhost1,spec.port%3D80"),
        ];
        let mut watches = Vec::new();
        for selector_path in &selector_paths {
            wait_for_selected(cluster, selector_path, &["a", "c"]).await;
            let revision = cluster.get(selector_path).await.revision();
            watches.push(cluster.watch(&format!("{selector_path}&watch=true&resourceVersion={revision}")).await);
        }
        for (path, patch) in [
            (format!("{V2}/a"), json!({"spec": {"port": "8080"}})),
            (format!("{V1}/b"), json!({"spec": {"hostPort": "host1:80"}})),
        ] {
            let changed = cluster.merge_patch(&path, &patch).await;
            assert_eq!(changed.code, 200, "{}", changed.json);
        }
        for (lines, field) in watches.iter_mut().zip(["hostPort", "host"]) {
            for expected in ["DELETED a", "ADDED b"] {
                let event = next_event(lines).await;
                assert_eq!(type_and_name(&event), expected, "{event}");
                assert!(event["object"]["spec"][field].is_string(), "{event}");
            }
        }
        let deleted = cluster.delete(&selector_paths[1], &no_body()).await;
        assert_eq!(deleted.code, 200, "{}", deleted.json);
        for collection in [V1, V2] {
            wait_for_selected(cluster, collection, &["a"]).await;
        }
    });
}
