//! Handles the null values in a server-side apply configuration.

use crate::managed_fields::item_key;
use kybern_api::schema::{ANY, SchemaNode};
use kybern_json::{Map, Value};
use std::collections::HashMap;

/// Resets the lists and maps that the configuration sets to null, if the apply has removed their last member.
pub(crate) fn reset_emptied_fields(node: &SchemaNode, config: &Value, applied: &mut Value) {
    for_each_null(node, config, applied, &|parent, key| {
        if let Some(value) = parent.get_mut(key).filter(|value| is_empty_collection(value)) {
            *value = Value::Null;
        }
    });
}

/// Restores the nulls that decoding has dropped from a custom resource, so that validation rejects them. These are the
/// fields that are neither nullable nor defaulted. Kubernetes drops them in all writes except an apply.
pub(crate) fn restore_dropped_nulls(node: &SchemaNode, mut config: Value, decoded: &mut Value) {
    kybern_api::tree::remove(&mut config, "metadata");
    for_each_null(node, &config, decoded, &|parent, key| {
        if !parent.contains_key(key) {
            parent.insert(key.to_owned(), Value::Null);
        }
    });
}

/// Returns true for `{}` and `[]`.
pub(crate) fn is_empty_collection(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

/// Calls `visit` for each null member in `config`, with the corresponding object in `target` and the member's name.
fn for_each_null(node: &SchemaNode, config: &Value, target: &mut Value, visit: &dyn Fn(&mut Map, &str)) {
    match (config, target) {
        (Value::Object(config), Value::Object(target)) => {
            for (key, value) in config {
                if value.is_null() {
                    visit(target, key);
                } else if let Some(member) = target.get_mut(key) {
                    for_each_null(node.member(key).unwrap_or(&ANY), value, member, visit);
                }
            }
        }
        (Value::Array(config), Value::Array(target)) => {
            let item_node = node.element().unwrap_or(&ANY);
            if node.is_atomic() {
                for (value, item) in config.iter().zip(target) {
                    for_each_null(item_node, value, item, visit);
                }
                return;
            }
            let by_key: HashMap<String, &Value> = config.iter().map(|value| (item_key(node, value), value)).collect();
            for item in target {
                if let Some(value) = by_key.get(&item_key(node, item)) {
                    for_each_null(item_node, value, item, visit);
                }
            }
        }
        _ => {}
    }
}
