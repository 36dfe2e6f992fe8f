//! Tests the patch formats. Most of the cases are in `cases/strategic.yaml` and `cases/apply.yaml`.

use super::*;
use crate::managed_fields::tests::{NOW, deployment, summary};
use crate::managed_fields::{WriterInfo, put_entries};
use kybern_api::schema;
use kybern_json::json;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct StrategicCase {
    name: String,
    schema: String,
    current: Value,
    patch: Value,
    result: Option<Value>,
    error: Option<String>,
}

#[test]
fn strategic_merge_gives_the_expected_object_or_error() {
    let cases: Vec<StrategicCase> = serde_saphyr::from_str(include_str!("../../cases/strategic.yaml")).unwrap();
    for case in cases {
        let node = schema::node(&case.schema).unwrap();
        let patch = case.patch.to_string();
        match (apply_patch(PatchType::Strategic, case.current, patch.as_bytes(), &node), case.error) {
            (Ok(patched), None) => assert_eq!(Some(patched.tree), case.result, "{}", case.name),
            (Err(status), Some(error)) => assert!(status.message.contains(&error), "{}: {status}", case.name),
            (other, _) => panic!("{}: {other:?}", case.name),
        }
    }
}

#[derive(Deserialize)]
struct ApplyCase {
    name: String,
    live: Option<Value>,
    config: Value,
    /// Defaults to `me`.
    manager: Option<String>,
    #[serde(default)]
    force: bool,
    result: Option<Value>,
    entries: Option<BTreeMap<String, String>>,
    error: Option<String>,
}

#[test]
fn apply_gives_the_expected_object_and_owners_and_is_idempotent() {
    let cases: Vec<ApplyCase> = serde_saphyr::from_str(include_str!("../../cases/apply.yaml")).unwrap();
    let (def, node) = deployment();
    for case in cases {
        let manager = case.manager.as_deref().unwrap_or("me");
        let writer = WriterInfo { manager, subresource: "", api_version: "apps/v1", now: NOW.parse().unwrap() };
        match (apply::apply(def, &node, case.live.as_ref(), case.config.clone(), &writer, case.force), case.error) {
            (Ok(mut tree), None) => {
                assert_eq!(Some(summary(&tree)), case.entries, "{}", case.name);
                let reapplied = apply::apply(def, &node, Some(&tree), case.config, &writer, false).unwrap();
                assert_eq!(reapplied, tree, "{}: applying again changes nothing", case.name);
                put_entries(&mut tree, Vec::new());
                assert_eq!(Some(tree), case.result, "{}", case.name);
            }
            (Err(status), Some(error)) => assert_eq!(status.message, error, "{}", case.name),
            (other, _) => panic!("{}: {other:?}", case.name),
        }
    }
}

#[test]
fn merge_patch_follows_the_rfc() {
    let cases = [
        (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
        (json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})),
        (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
        (json!({"a": {"b": "c"}}), json!({"a": {"b": "d", "c": null}}), json!({"a": {"b": "d"}})),
        (json!({"a": [1]}), json!({"a": {"b": {"c": null}}}), json!({"a": {"b": {}}})),
    ];
    for (current, patch, result) in cases {
        let merged = apply_patch(PatchType::Merge, current, patch.to_string().as_bytes(), &schema::ANY).unwrap();
        assert_eq!(merged.tree, result, "{patch}");
    }
}

fn json_patch(tree: Value, patch: &Value) -> Result<PatchOutput, Status> {
    apply_patch(PatchType::Json, tree, patch.to_string().as_bytes(), &schema::ANY)
}

/// The expected results match the library that Kubernetes uses; None means 422.
#[test]
fn json_patch_is_as_lenient_as_in_kubernetes() {
    let cases = [
        ("add to the end", json!([{"op": "add", "path": "/a/-", "value": 3}]), Some(json!({"a": [1, 2, 3]}))),
        ("add before the last", json!([{"op": "add", "path": "/a/-2", "value": 3}]), Some(json!({"a": [1, 3, 2]}))),
        ("add without a value", json!([{"op": "add", "path": "/b"}]), Some(json!({"a": [1, 2], "b": null}))),
        ("add beyond the end", json!([{"op": "add", "path": "/a/3", "value": 3}]), None),
        ("add the root", json!([{"op": "add", "path": "", "value": {}}]), None),
        (
            "replace a missing key",
            json!([{"op": "replace", "path": "/b", "value": 1}]),
            Some(json!({"a": [1, 2], "b": 1})),
        ),
        ("replace beyond the end", json!([{"op": "replace", "path": "/a/2", "value": 1}]), None),
        ("replace below a missing key", json!([{"op": "replace", "path": "/b/c", "value": 1}]), None),
        ("replace the root", json!([{"op": "replace", "path": "", "value": {"b": 1}}]), Some(json!({"b": 1}))),
        ("remove the last", json!([{"op": "remove", "path": "/a/-1"}]), Some(json!({"a": [1]}))),
        ("remove a missing key", json!([{"op": "remove", "path": "/b"}]), None),
        (
            "test a missing key for null",
            json!([{"op": "test", "path": "/b", "value": null}]),
            Some(json!({"a": [1, 2]})),
        ),
        ("test a value", json!([{"op": "test", "path": "/a/0", "value": 3}]), None),
        (
            "copy a missing key",
            json!([{"op": "copy", "from": "/b", "path": "/c"}]),
            Some(json!({"a": [1, 2], "c": null})),
        ),
        ("move", json!([{"op": "move", "from": "/a/0", "path": "/x~1~0y"}]), Some(json!({"a": [2], "x/~y": 1}))),
        ("move a missing key", json!([{"op": "move", "from": "/b", "path": "/c"}]), None),
        ("an unknown operation", json!([{"op": "burn", "path": "/a"}]), None),
        ("no path", json!([{"op": "remove"}]), None),
    ];
    for (name, patch, result) in cases {
        match json_patch(json!({"a": [1, 2]}), &patch) {
            Ok(patched) => assert_eq!(Some(patched.tree), result, "{name}"),
            Err(status) => assert_eq!((status.code, None), (422, result), "{name}"),
        }
    }
}

#[test]
fn json_patch_enforces_limits_and_reports_strict_errors() {
    let run = |patch: Value| json_patch(json!({"a": [1, 2]}), &patch);
    assert_eq!(run(json!({"op": "remove"})).unwrap_err().code, 400);
    assert_eq!(run(json!([{"op": "remove", "path": 1}])).unwrap_err().code, 400);
    let too_many_operations = vec![json!({"op": "test", "path": "/a/0", "value": 1}); 10_001];
    assert_eq!(run(Value::Array(too_many_operations)).unwrap_err().code, 413);
    let doubling_copies = vec![json!({"op": "copy", "from": "/a", "path": "/a/-"}); 64];
    assert_eq!(run(Value::Array(doubling_copies)).unwrap_err().code, 422);
    let patch = br#"[{"op":"test","op":"remove","path":"/a","foo":1}]"#;
    let patched = apply_patch(PatchType::Json, json!({"a": 1}), patch, &schema::ANY).unwrap();
    let strict_errors = [r#"json patch duplicate field "[0].op""#, r#"json patch unknown field "[0].foo""#];
    assert_eq!((patched.tree, patched.strict_errors), (json!({}), strict_errors.map(str::to_owned).to_vec()));
}

#[test]
fn patches_that_may_depend_on_managed_fields_are_recognized() {
    let cases = [
        (PatchType::Merge, r#"{"metadata":{"managedFields":[]}}"#, false),
        (PatchType::Strategic, r#"{"metadata":{"labels":{"a":""}}}"#, false),
        (PatchType::Strategic, r#"{"metadata":{"$setElementOrder/managedFields":[]}}"#, true),
        (PatchType::Strategic, r#"{"metadata":{"managed\u0046ields":[]}}"#, true),
        (PatchType::Json, r#"[{"op":"add","path":"/metadata/labels/a","value":"b"}]"#, false),
        (PatchType::Json, r#"[{"op":"remove","path":"/metadata/managedFields/0"}]"#, true),
        (PatchType::Json, r#"[{"op":"copy","from":"x/metadata","path":"/spec"}]"#, true),
        (PatchType::Json, r#"[{"op":"test","path":"","value":{}}]"#, true),
    ];
    for (patch_type, patch, expected) in cases {
        assert_eq!(patch_type.may_need_managed_fields(patch.as_bytes()), expected, "{patch}");
    }
    assert!(PatchType::Json.may_need_managed_fields(b"\xff"));
}

#[test]
fn null_patch_is_empty_for_strategic_merge_and_invalid_for_merge() {
    let run = |patch_type| {
        apply_patch(patch_type, json!({"a": 1}), b"null", &schema::ANY).map(|p| p.tree).map_err(|s| s.code)
    };
    assert_eq!(run(PatchType::Strategic), Ok(json!({"a": 1})));
    assert_eq!(run(PatchType::Merge), Err(400));
}

#[test]
fn unsupported_content_type_is_rejected_with_the_accepted_types() {
    let parse_for_built_in = |content_type| PatchType::from_content_type(content_type, true);
    assert_eq!(parse_for_built_in("application/merge-patch+json; charset=utf-8"), Ok(PatchType::Merge));
    assert_eq!(parse_for_built_in("application/json").unwrap_err().code, 415);
    let parse_for_custom_resource = |content_type| PatchType::from_content_type(content_type, false);
    let error = parse_for_custom_resource("application/strategic-merge-patch+json").unwrap_err();
    assert!(!error.message.contains("strategic"), "{error}");
}

/// Applies `spec` as the manager `me` to a custom resource with these entries and the spec `live`, and returns the
/// resulting spec.
fn apply_to_custom_spec(
    schema: &Value,
    entries: &[(&str, &str, Value)],
    live: &Value,
    spec: &Value,
) -> Result<Value, u16> {
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": schema}}}});
    let names = json!({"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"});
    let definition = json!({"metadata": {"name": "things.a.b"}, "spec": {"group": "a.b", "scope": "Cluster",
        "names": names, "versions": [version]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
    let kind = kybern_extensions::kind::custom_kind(&definition.to_string().into()).unwrap().expect("a kind");
    let def = &kind.defs[0];
    let entries = entries.iter().map(|(manager, api_version, fields)| {
        json!({"manager": *manager, "operation": "Apply", "apiVersion": *api_version, "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": fields}})
    });
    let live = json!({"metadata": {"name": "a", "managedFields": entries.collect::<Value>()}, "spec": live});
    let writer = WriterInfo { manager: "me", subresource: "", api_version: "a.b/v1", now: NOW.parse().unwrap() };
    let node = def.served[0].custom.as_ref().unwrap().node();
    let applied =
        apply::apply(def, node, Some(&live), json!({"metadata": {"name": "a"}, "spec": spec}), &writer, false);
    applied.map(|object| object["spec"].clone()).map_err(|status| status.code)
}

#[test]
fn unknown_fields_that_an_earlier_release_recorded_without_their_parent_are_not_pruned() {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let entries =
        [("me", "a.b/v1", json!({"f:free": {".": {}, "f:a": {}}})), ("old", "a.b/v1", json!({"f:free": {"f:b": {}}}))];
    let spec = apply_to_custom_spec(&schema, &entries, &json!({"free": {"a": 1, "b": 1}}), &json!({"x": 1}));
    assert_eq!(spec, Ok(json!({"free": {"b": 1}, "x": 1})));
}

#[test]
fn a_block_keeps_the_fields_that_a_manager_may_own_in_another_version() {
    let block = json!({"type": "object", "properties": {"a": {"type": "integer"}, "b": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"x": {"type": "integer"}, "block": block}});
    for (other_field, expected) in [("f:oldName", json!({"block": {"b": 1}, "x": 1})), ("f:x", json!({"x": 1}))] {
        let mut other_fields = json!({});
        other_fields[other_field] = json!({});
        let entries = [("me", "a.b/v1", json!({"f:block": {"f:a": {}}})), ("other", "a.b/v0", other_fields)];
        let live = json!({"block": {"a": 1, "b": 1}, "x": 1});
        assert_eq!(apply_to_custom_spec(&schema, &entries, &live, &json!({"x": 1})), Ok(expected));
    }
}

#[test]
fn the_owner_of_an_entry_owns_the_whole_map_once_it_is_atomic() {
    let map = json!({"type": "object", "additionalProperties": {"type": "integer"}, "x-kubernetes-map-type": "atomic"});
    let schema = json!({"type": "object", "properties": {"map": map}});
    let entries = [("other", "a.b/v1", json!({"f:map": {"f:a": {}}}))];
    assert_eq!(apply_to_custom_spec(&schema, &entries, &json!({"map": {"a": 1}}), &json!({"map": {"b": 1}})), Err(409));
}

#[test]
fn patches_that_would_take_quadratic_time_are_rejected() {
    let inserts = Value::Array(vec![json!({"op": "add", "path": "/a/0", "value": 0}); 10_000]);
    assert!(json_patch(json!({"a": []}), &inserts).is_ok());
    assert_eq!(json_patch(json!({"a": vec![json!(0); 100_000]}), &inserts).unwrap_err().code, 422);

    let node = schema::node("io.k8s.api.core.v1.PodSpec").unwrap();
    let env: Value = (0..10_000).map(|index| json!({"name": format!("V{index}")})).collect();
    let patch = json!({"containers": vec![json!({"name": "c", "env": [{"name": "A"}]}); 10_000]}).to_string();
    let patched =
        apply_patch(PatchType::Strategic, json!({"containers": [{"name": "c", "env": env}]}), patch.as_bytes(), &node);
    assert_eq!(patched.unwrap_err().code, 413);
}
