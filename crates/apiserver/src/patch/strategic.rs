//! Strategic merge: objects merge, lists merge by the schema's merge keys, and the patch may contain directives
//! (`$patch`, `$retainKeys`, `$setElementOrder/..`, `$deleteFromPrimitiveList/..`).

use super::order::order_for_strategic_merge;
use kybern_api::error::{Reason, Status};
use kybern_api::schema::{ANY, SchemaNode};
use kybern_json::{Map, Value};
use std::collections::{BTreeMap, HashMap, HashSet};

const PATCH_DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ELEMENT_ORDER: &str = "$setElementOrder/";
const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";

/// Applies the patch.
pub(super) fn patch(current: Value, patch: Map, node: &SchemaNode) -> Result<Value, Status> {
    let current = match current {
        Value::Object(map) => map,
        _ => Map::new(),
    };
    merge_object(current, patch, node).map(Value::Object)
}

/// Returns the error for a malformed patch.
fn malformed_patch_error(directive_name: &str) -> Status {
    Status::bad_request(format!("invalid patch format of {directive_name}"))
}

/// Returns the error for a patch that cannot be merged. Kubernetes returns 500 without a reason.
fn merge_error(message: String) -> Status {
    Status::new(Reason::Unknown, message)
}

fn unknown_directive(directive: &Value, patch: Map) -> Status {
    merge_error(format!(
        "unknown patch type: {} in map: {}",
        format_like_go(directive),
        format_like_go(&Value::Object(patch))
    ))
}

fn merge_object(mut current: Map, mut patch: Map, node: &SchemaNode) -> Result<Map, Status> {
    if let Some(directive) = patch.remove(PATCH_DIRECTIVE) {
        return match directive.as_str() {
            Some("replace") => Ok(without_directives(patch)),
            Some("delete") => Ok(Map::new()),
            _ => Err(unknown_directive(&directive, patch)),
        };
    }
    retain_keys(&mut current, &mut patch)?;
    let mut orders = take_list_directives(&mut patch, SET_ELEMENT_ORDER, "setElementOrder list")?;
    for (field, deleted) in take_list_directives(&mut patch, DELETE_FROM_PRIMITIVE_LIST, "primitive list")? {
        if let Some(Value::Array(items)) = current.get_mut(&field) {
            let deleted: HashSet<Value> = deleted.into_iter().collect();
            items.retain(|item| !deleted.contains(item));
        }
    }
    for (key, value) in patch {
        let field_schema = node.member(&key).unwrap_or(&ANY);
        let old = current.remove(&key);
        let order = orders.remove(&key);
        if let Some(merged) = merge_value(old, value, field_schema, order)? {
            current.insert(key, merged);
        }
    }
    // Reorder the lists for which the patch has only a `$setElementOrder` directive.
    for (field, order) in orders {
        if let Some(Value::Array(items)) = current.get_mut(&field) {
            let field_schema = node.member(&field).unwrap_or(&ANY);
            *items = merge_list(std::mem::take(items), Vec::new(), field_schema, Some(order))?;
        }
    }
    Ok(current)
}

/// Removes the members that `$retainKeys` does not list. The patch must not set any such member.
fn retain_keys(current: &mut Map, patch: &mut Map) -> Result<(), Status> {
    let Some(retained_keys) = patch.remove(RETAIN_KEYS) else { return Ok(()) };
    let retained_keys = retained_keys.as_array().ok_or_else(|| malformed_patch_error("retainKeys"))?;
    let retained_keys: HashSet<&str> = retained_keys.iter().filter_map(Value::as_str).collect();
    let is_list_directive =
        |key: &str| key.starts_with(SET_ELEMENT_ORDER) || key.starts_with(DELETE_FROM_PRIMITIVE_LIST);
    if patch
        .iter()
        .any(|(key, value)| !value.is_null() && !is_list_directive(key) && !retained_keys.contains(key.as_str()))
    {
        return Err(malformed_patch_error("retainKeys"));
    }
    current.retain(|key, _| retained_keys.contains(key.as_str()));
    Ok(())
}

/// Merges a patch into a field's value. Returns `None` if the field must be removed.
fn merge_value(
    old: Option<Value>,
    patch: Value,
    node: &SchemaNode,
    order: Option<Vec<Value>>,
) -> Result<Option<Value>, Status> {
    let rule = &node.rules().patch;
    Ok(match (old, patch) {
        (_, Value::Null) => None,
        (Some(Value::Object(_)), Value::Object(patch)) if rule.replace => {
            Some(Value::Object(without_directives(patch)))
        }
        (Some(Value::Object(old)), Value::Object(patch)) => Some(Value::Object(merge_object(old, patch, node)?)),
        (_, Value::Object(patch)) => Some(Value::Object(merge_object(Map::new(), patch, node)?)),
        (old, Value::Array(patch)) if rule.merge => {
            let old = match old {
                Some(Value::Array(items)) => items,
                _ => Vec::new(),
            };
            Some(Value::Array(merge_list(old, patch, node, order)?))
        }
        (_, Value::Array(patch)) => Some(Value::Array(patch.into_iter().map(strip_directives).collect())),
        (_, scalar) => Some(scalar),
    })
}

/// Merges a list and orders it by `$setElementOrder`. Without that directive, the order of the patch's items is used.
fn merge_list(
    old: Vec<Value>,
    patch: Vec<Value>,
    node: &SchemaNode,
    order: Option<Vec<Value>>,
) -> Result<Vec<Value>, Status> {
    let merge_key = node.rules().patch.merge_key.as_deref();
    let id_of = |item: &Value| match merge_key {
        Some(key) => item.get(key).map(Value::to_string).unwrap_or_default(),
        None => item.to_string(),
    };
    let patch_items = patch.iter().filter(|item| item.get(PATCH_DIRECTIVE).is_none());
    let (stored_ids, patch_ids): (Vec<String>, Vec<String>) =
        (old.iter().map(id_of).collect(), patch_items.map(id_of).collect());
    let merged = match merge_key {
        Some(key) => merge_items(old, patch, key, node.element().unwrap_or(&ANY))?,
        None => set_union(old, patch),
    };
    let desired_order = match order {
        Some(order) => {
            let desired_order: Vec<String> = order.iter().map(id_of).collect();
            check_order(&patch_ids, &desired_order)?;
            desired_order
        }
        None => patch_ids,
    };
    Ok(order_for_strategic_merge(
        merged.into_iter().map(|item| (id_of(&item), item)).collect(),
        &stored_ids,
        &desired_order,
    ))
}

/// Checks that `$setElementOrder` contains the patch's items in the same order.
fn check_order(patch_ids: &[String], order: &[String]) -> Result<(), Status> {
    let mut remaining = order.iter();
    if order.is_empty() || patch_ids.iter().all(|item| remaining.any(|id| id == item)) {
        return Ok(());
    }
    let (patch_ids, order) = (patch_ids.join(" "), order.join(" "));
    let text = format!("The order in patch list:\n[{patch_ids}]\n doesn't match $setElementOrder list:\n[{order}]\n");
    Err(merge_error(text))
}

/// Returns the items of both lists, without duplicates.
fn set_union(old: Vec<Value>, patch: Vec<Value>) -> Vec<Value> {
    let mut seen = HashSet::new();
    old.into_iter().chain(patch).filter(|item| seen.insert(item.clone())).collect()
}

/// Merges two lists whose items are objects identified by `key`. New items come last.
fn merge_items(mut old: Vec<Value>, patch: Vec<Value>, key: &str, node: &SchemaNode) -> Result<Vec<Value>, Status> {
    let (directives, changes): (Vec<Value>, Vec<Value>) =
        patch.into_iter().partition(|item| item.get(PATCH_DIRECTIVE).is_some());
    let mut deleted_ids = HashSet::new();
    for item in directives {
        match item[PATCH_DIRECTIVE].as_str() {
            Some("replace") => old.clear(),
            Some("delete") => drop(deleted_ids.insert(merge_key_of(&item, key)?)),
            Some("merge") => return Err(merge_error("merging lists cannot yet be specified in the patch".into())),
            _ => return Err(merge_error(format!("unknown patch type: {}", format_like_go(&item[PATCH_DIRECTIVE])))),
        }
    }
    let is_deleted = |item: &Value| item.get(key).is_some_and(|id| deleted_ids.contains(id));
    let mut items: Vec<Value> = old.into_iter().filter(|item| !is_deleted(item)).collect();
    // The index of the first item with each key, so that the merge takes linear time even for a large patch.
    let mut index_by_key: HashMap<Value, usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        if let Some(id) = item.get(key) {
            index_by_key.entry(id.clone()).or_insert(index);
        }
    }
    for change in changes {
        let id = merge_key_of(&change, key)?;
        let Value::Object(change) = change else { continue };
        match index_by_key.get(&id).map(|index| &mut items[*index]) {
            Some(Value::Object(old)) => *old = merge_object(std::mem::take(old), change, node)?,
            Some(other) => *other = Value::Object(merge_object(Map::new(), change, node)?),
            None => {
                index_by_key.insert(id, items.len());
                items.push(Value::Object(merge_object(Map::new(), change, node)?));
            }
        }
    }
    Ok(items)
}

fn merge_key_of(item: &Value, key: &str) -> Result<Value, Status> {
    let missing = || merge_error(format!("map: {} does not contain declared merge key: {key}", format_like_go(item)));
    item.get(key).cloned().ok_or_else(missing)
}

/// Formats a value as Go prints it, for error messages.
fn format_like_go(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(format_like_go).collect::<Vec<_>>().join(" ")),
        Value::Object(map) => {
            let members = map.iter().map(|(key, value)| format!("{key}:{}", format_like_go(value)));
            format!("map[{}]", members.collect::<Vec<_>>().join(" "))
        }
        other => other.to_string(),
    }
}

/// Removes the list-valued directives `PREFIX/FIELD` from a patch and returns them by field.
fn take_list_directives(
    patch: &mut Map,
    prefix: &str,
    directive_name: &str,
) -> Result<BTreeMap<String, Vec<Value>>, Status> {
    let keys: Vec<String> = patch.keys().filter(|k| k.starts_with(prefix)).cloned().collect();
    keys.into_iter()
        .filter_map(|key| Some((key[prefix.len()..].to_owned(), patch.remove(&key)?)))
        .map(|(field, value)| match value {
            Value::Array(items) => Ok((field, items)),
            _ => Err(malformed_patch_error(directive_name)),
        })
        .collect()
}

/// Removes directives and nulls from a value that replaces another, since they have no meaning there.
fn strip_directives(value: Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(without_directives(map)),
        Value::Array(items) => Value::Array(items.into_iter().map(strip_directives).collect()),
        scalar => scalar,
    }
}

fn without_directives(map: Map) -> Map {
    let is_directive = |k: &str| {
        k == PATCH_DIRECTIVE
            || k == RETAIN_KEYS
            || k.starts_with(SET_ELEMENT_ORDER)
            || k.starts_with(DELETE_FROM_PRIMITIVE_LIST)
    };
    map.into_iter().filter(|(k, v)| !v.is_null() && !is_directive(k)).map(|(k, v)| (k, strip_directives(v))).collect()
}
