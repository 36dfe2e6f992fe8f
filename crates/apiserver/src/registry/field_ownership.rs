//! Tracks field ownership in stored objects, and detects writes that change nothing.

use crate::managed_fields::{self, WriterInfo};
use crate::registry::kinds::Resource;
use crate::registry::schemas::{served_schema, stored_schema};
use kybern_api::codec;
use kybern_api::error::Status;
use kybern_api::tree;
use kybern_json::{Map, Value, json};

const MANAGED_FIELDS: &str = "metadata.managedFields";

/// Makes a write's field manager the owner of the fields that the write changed. Not used for server-side apply.
///
/// # Errors
/// 500 for a kind without a schema.
pub fn update_managed_fields(
    resource: &Resource,
    (manager, subresource, now): (&str, &str, jiff::Timestamp),
    obj: &mut Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let def = resource.def();
    let writer = WriterInfo { manager, subresource, api_version: &resource.api_version(), now };
    // For a custom resource, the request's version has the same field names as the tree.
    if def.is_custom() || resource.is_stored_form() {
        managed_fields::update_managers(def, &stored_schema(resource)?, old, obj, &writer);
        return Ok(());
    }
    let convert = |tree: &Value| codec::served_tree(def, resource.served(), tree.clone());
    let (old, mut new) = (old.map(convert), convert(obj));
    managed_fields::update_managers(def, &served_schema(resource)?, old.as_ref(), &mut new, &writer);
    managed_fields::put_entries(obj, managed_fields::read_entries(&new));
    Ok(())
}

/// Replaces an empty list of managed fields in a patched object with `[{}]`. Both values ask the server to stop
/// tracking field ownership, but the codec would drop the empty list.
pub fn preserve_managed_fields_reset(tree: &mut Value) {
    if let Some(Value::Array(entries)) = tree::at_mut(tree, MANAGED_FIELDS)
        && entries.is_empty()
    {
        entries.push(json!({}));
    }
}

/// Returns true if a JSON body, which must already have been decoded successfully, has an empty list of managed fields.
pub fn resets_managed_fields(body: &[u8]) -> bool {
    let json = std::str::from_utf8(body).ok().filter(|json| json.contains("managedFields"));
    let entries = json.and_then(|json| member(member(json, "metadata")?, "managedFields"));
    entries.is_some_and(|entries| entries.starts_with('[') && codec::items(entries).next().is_none())
}

fn member<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    codec::members(json).find(|member| member.name == name).map(|member| member.value)
}

/// Returns true if two states of an object are equal, apart from the times in their managed fields.
pub fn is_unchanged(new: &Value, old: &Value) -> bool {
    let (Some(new_fields), Some(old_fields)) = (new.as_object(), old.as_object()) else { return new == old };
    // Most writes change metadata or status, so the comparison usually ends before it reaches the spec.
    same_metadata(new_fields.get("metadata"), old_fields.get("metadata"))
        && equal_except(new_fields, old_fields, &["metadata", "kind", "apiVersion"])
        && same_owners(new, old)
}

fn same_metadata(new: Option<&Value>, old: Option<&Value>) -> bool {
    let (Some(Value::Object(new)), Some(Value::Object(old))) = (new, old) else { return new == old };
    equal_except(new, old, &["managedFields", "resourceVersion"])
}

/// Returns true if all members other than `except` are equal. Compares in reverse key order, so status comes before
/// spec.
fn equal_except(a: &Map, b: &Map, except: &[&str]) -> bool {
    let count_others = |m: &Map| m.keys().filter(|k| !except.contains(&k.as_str())).count();
    count_others(a) == count_others(b)
        && a.iter().rev().all(|(k, v)| except.contains(&k.as_str()) || b.get(k) == Some(v))
}

/// Returns true if the managed fields differ only in their times.
fn same_owners(new: &Value, old: &Value) -> bool {
    let without_times = |tree| {
        let mut entries = managed_fields::read_entries(tree);
        entries.iter_mut().for_each(|entry| entry.time.clear());
        entries
    };
    tree::at(new, MANAGED_FIELDS) == tree::at(old, MANAGED_FIELDS) || without_times(new) == without_times(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_managed_fields_list_is_detected_as_a_reset() {
        let cases = [
            (r#"{"kind":"ConfigMap","metadata":{"name":"a","managedFields":[]}}"#, true),
            ("{\n \"metadata\": {\"managedFields\" : [ ] },\n \"data\": {}}", true),
            (r#"{"metadata":{"managedFields":[{}]}}"#, false),
            (r#"{"metadata":{"managedFields":null}}"#, false),
            (r#"{"metadata":{"annotations":{"managedFields":"[]"}}}"#, false),
            (r#"{"metadata":{"name":"a"},"managedFields":[]}"#, false),
            ("metadata: {managedFields: []}", false),
            ("", false),
        ];
        for (body, expected) in cases {
            assert_eq!(resets_managed_fields(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn is_unchanged_ignores_times_and_revisions() {
        let object = |time: &str, data: i32| {
            let entry = json!({"manager": "m", "operation": "Update", "apiVersion": "v1", "time": time,
                "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {}}});
            json!({"metadata": {"name": "a", "resourceVersion": time, "managedFields": [entry]}, "data": data})
        };
        assert!(is_unchanged(&object("1", 1), &object("2", 1)));
        assert!(!is_unchanged(&object("1", 1), &object("1", 2)));
        let mut labelled = object("1", 1);
        labelled["metadata"]["labels"] = json!({"a": "b"});
        assert!(!is_unchanged(&labelled, &object("1", 1)));
        let mut modified = object("1", 1);
        codec::pack_managed_fields(&mut modified);
        assert!(is_unchanged(&modified, &object("2", 1)), "packed and expanded managed fields are equal");
        codec::expand_managed_fields(&mut modified);
        modified["metadata"]["managedFields"][0]["manager"] = json!("other");
        assert!(!is_unchanged(&modified, &object("1", 1)));
        modified["metadata"]["managedFields"] = json!([]);
        assert!(!is_unchanged(&modified, &object("1", 1)));
    }
}
