//! Tests for managed fields. The table-driven cases are in `cases/managed.yaml`.

use super::*;
use kybern_api::schema;
use kybern_json::json;
use serde::Deserialize;
use std::collections::BTreeMap;

pub(crate) const NOW: &str = "2026-02-03T04:05:06Z";

#[derive(Deserialize)]
struct Case {
    name: String,
    old: Option<Value>,
    new: Value,
    writer: String,
    #[serde(default)]
    subresource: String,
    entries: BTreeMap<String, String>,
}

pub(crate) fn deployment() -> (&'static KindDef, SchemaNode) {
    let def = kybern_api::kinds::table().iter().find(|d| d.kind == "Deployment").unwrap();
    (def, schema::node("io.k8s.api.apps.v1.Deployment").unwrap())
}

/// Returns a tree's managed fields as a map from `manager operation subresource` to FieldsV1 JSON.
pub(crate) fn summary(tree: &Value) -> BTreeMap<String, String> {
    read_entries(tree)
        .into_iter()
        .map(|e| {
            let key = format!("{} {:?} {}", e.manager, e.operation, e.subresource);
            (key, e.fields.as_json().to_owned())
        })
        .collect()
}

#[test]
fn writes_transfer_field_ownership() {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("../../cases/managed.yaml")).unwrap();
    let (def, node) = deployment();
    for mut case in cases {
        let writer = WriterInfo {
            manager: &case.writer,
            subresource: &case.subresource,
            api_version: "apps/v1",
            now: NOW.parse().unwrap(),
        };
        update_managers(def, &node, case.old.as_ref(), &mut case.new, &writer);
        assert_eq!(summary(&case.new), case.entries, "{}", case.name);
    }
}

#[test]
fn entries_of_all_served_versions_are_kept() {
    for (kind, request, served, unserved) in [
        ("Event", "v1", "events.k8s.io/v1", "events.k8s.io/v1beta1"),
        ("HorizontalPodAutoscaler", "autoscaling/v2", "autoscaling/v1", "autoscaling/v2beta2"),
    ] {
        let def = kybern_api::kinds::table().iter().find(|def| def.kind == kind).unwrap();
        let entry = |api_version| {
            let writer = WriterInfo { manager: "m", subresource: "", api_version, now: NOW.parse().unwrap() };
            ManagedFieldsEntry::new(&writer, Operation::Update, FieldSet::default())
        };
        let mut entries = vec![entry(request), entry(unserved), entry(served)];
        drop_unserved_versions(&mut entries, def, request);
        assert_eq!(entries, [entry(request), entry(served)]);
    }
}

#[test]
fn oldest_update_entries_are_merged_and_entries_are_sorted_by_time() {
    let (def, node) = deployment();
    let mut tree = kybern_json::json!({"metadata": {"name": "a"}, "spec": {"replicas": 0}});
    for round in 0..14u32 {
        let old = (round > 0).then(|| tree.clone());
        tree["metadata"]["annotations"][format!("a{round}")] = "x".into();
        let now = jiff::Timestamp::from_second(i64::from(round)).unwrap();
        let manager = format!("m{round}");
        let writer = WriterInfo { manager: &manager, subresource: "", api_version: "apps/v1", now };
        update_managers(def, &node, old.as_ref(), &mut tree, &writer);
    }
    let entries = read_entries(&tree);
    assert_eq!(entries.len(), MAX_UPDATE_ENTRIES);
    let ancient = entries.iter().find(|e| e.manager == ANCIENT_MANAGER).unwrap();
    assert!(ancient.fields.as_json().contains("f:a4"));
    assert_eq!(entries.last().map(|e| e.time.as_str()), Some("1970-01-01T00:00:13Z"));
}

#[test]
fn an_unchanged_object_keeps_its_managed_fields() {
    let (def, node) = deployment();
    let writer = |unix_time| WriterInfo {
        manager: "m",
        subresource: "",
        api_version: "apps/v1",
        now: jiff::Timestamp::from_second(unix_time).unwrap(),
    };
    let mut first = kybern_json::json!({"metadata": {"name": "a"}, "spec": {"replicas": 1}});
    update_managers(def, &node, None, &mut first, &writer(1));
    let mut second = kybern_json::json!({"metadata": {"name": "a"}, "spec": {"replicas": 1}});
    update_managers(def, &node, Some(&first), &mut second, &writer(2));
    assert_eq!(first, second);
}

#[test]
fn a_shared_spec_gives_a_new_object_the_same_fields_as_an_unshared_one() {
    let node = kybern_api::schema::node("io.k8s.api.core.v1.Pod").expect("a definition");
    let specs = [json!({}), json!({"containers": [{"name": "a", "env": [{"name": "E"}]}]}), json!({"hostPID": true})];
    // Each spec is used twice, so that its changes come from the cache the second time.
    for spec in specs.iter().chain(&specs) {
        let pod = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec, "status": {"phase": "Pending"}});
        let mut shared_pod = pod.clone();
        shared_pod["spec"].as_object_mut().expect("a spec").cache_json();
        for scope in [OwnershipScope::Whole, OwnershipScope::WithoutStatus, OwnershipScope::StatusOnly] {
            assert_eq!(changes(&node, None, &shared_pod, scope), changes(&node, None, &pod, scope), "{spec}");
        }
    }
}

/// The sizes are such that the test would not finish in a reasonable time if the cost were quadratic.
#[test]
fn many_entries_from_a_client_take_linear_time() {
    let (def, node) = deployment();
    let writer = WriterInfo { manager: "m", subresource: "", api_version: "apps/v1", now: NOW.parse().unwrap() };
    for (operation, expected_entries) in [("Apply", 20_001), ("Update", MAX_UPDATE_ENTRIES)] {
        let entries = (0..20_000).map(|index| {
            let mut fields = json!({});
            fields["f:metadata"]["f:labels"][format!("f:z{index}")] = json!({});
            json!({"manager": format!("m{index}"), "operation": operation, "apiVersion": "apps/v1",
                "fieldsType": "FieldsV1", "fieldsV1": fields})
        });
        let labels: kybern_json::Map = (0..80_000).map(|index| (format!("k{index}"), "".into())).collect();
        let mut tree = json!({"metadata": {"labels": labels, "managedFields": entries.collect::<Value>()}});
        update_managers(def, &node, None, &mut tree, &writer);
        assert_eq!(read_entries(&tree).len(), expected_entries, "{operation}");
    }
}
