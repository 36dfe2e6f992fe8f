//! Server-side apply: merges a configuration according to the schema, removes the fields that its manager applied
//! previously but no longer applies, and detects conflicts with other managers.

use super::last_applied;
use super::nulls::is_empty_collection;
use super::order::order_for_apply;
use crate::managed_fields::{
    self, Changes, FieldSet, ManagedFieldsEntry, Operation, OwnershipScope, WriterInfo, item_key,
};
use kybern_api::error::{Cause, Details, Reason, Status};
use kybern_api::kind::KindDef;
use kybern_api::schema::{ANY, SchemaNode, Type};
use kybern_json::{Map, Value};
use std::collections::HashMap;

/// On the first apply to an object without managed fields, this manager becomes the owner of all its existing fields.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Applies `config` to `live`, or creates the object if `live` is `None`. Both are in the version of the request,
/// without `kind` and `apiVersion`. `config` was decoded by [`kybern_api::codec::decode_apply_config`]. The result
/// contains the new managedFields; the caller decodes it with [`kybern_api::codec::decode_tree`] and does not call
/// [`managed_fields::update_managers`] for it.
///
/// # Errors
/// 400 if the configuration has managedFields; 409 with one cause per conflict, unless `force` is set.
pub fn apply(
    def: &KindDef,
    node: &SchemaNode,
    live: Option<&Value>,
    config: Value,
    writer: &WriterInfo<'_>,
    force: bool,
) -> Result<Value, Status> {
    if config.pointer("/metadata/managedFields").is_some_and(|entries| !entries.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let scope = OwnershipScope::of(def, writer.subresource);
    let claimed_fields = managed_fields::claimed_fields(node, &config, scope);
    let entries = live.map(|live| live_entries(node, live, scope, writer)).unwrap_or_default();
    let (own_entries, mut other_entries): (Vec<ManagedFieldsEntry>, Vec<ManagedFieldsEntry>) =
        entries.into_iter().partition(|e| e.belongs_to(writer, Operation::Apply));
    // The manager has one entry for each version in which it has applied the object.
    let previous_entry = own_entries.into_iter().reduce(|mut merged_entry, entry| {
        merged_entry.fields.union_with(&entry.fields);
        merged_entry
    });

    let kubectl_config = last_applied::is_kubectl_apply(writer).then(|| config.clone());
    let mut merged = merge_root(node, live, config, scope);
    if let Some(previous_entry) = &previous_entry {
        prune(node, &mut merged, previous_entry, &claimed_fields, &other_entries);
    }
    let changes = managed_fields::changes(node, live, &merged, scope);
    resolve_conflicts(&mut other_entries, &changes, force, || last_applied::unchanged_fields(def, node, live, writer))?;
    other_entries.push(applied_entry(writer, claimed_fields, previous_entry, &changes));
    if let Some(config) = kubectl_config {
        last_applied::update_annotation(def, writer, config, &mut merged);
    }
    managed_fields::put_entries(&mut merged, other_entries);
    Ok(merged)
}

/// Returns the managed fields of the live object. If there are none, the manager `BEFORE_FIRST_APPLY` owns everything.
fn live_entries(
    node: &SchemaNode,
    live: &Value,
    scope: OwnershipScope,
    writer: &WriterInfo<'_>,
) -> Vec<ManagedFieldsEntry> {
    let entries = managed_fields::read_entries(live);
    if !entries.is_empty() {
        return entries;
    }
    let existing_fields = managed_fields::changes(node, None, live, scope).added_or_modified;
    vec![ManagedFieldsEntry::new(
        &WriterInfo { manager: BEFORE_FIRST_APPLY, ..*writer },
        Operation::Update,
        existing_fields,
    )]
}

/// Returns the writer's new entry. It carries the time of the last apply that changed the object, so that repeating an
/// apply writes nothing. If the manager has never changed the object, the entry has no time.
fn applied_entry(
    writer: &WriterInfo<'_>,
    claimed_fields: FieldSet,
    previous_entry: Option<ManagedFieldsEntry>,
    changes: &Changes,
) -> ManagedFieldsEntry {
    let mut entry = ManagedFieldsEntry::new(writer, Operation::Apply, claimed_fields);
    if changes.is_empty() {
        entry.time = previous_entry.map(|previous_entry| previous_entry.time).unwrap_or_default();
    }
    entry
}

/// Takes the changed fields away from the other managers. Without `force`, changing a field that another manager owns
/// is a conflict, unless `exempt_fields` returns that field.
fn resolve_conflicts(
    other_entries: &mut [ManagedFieldsEntry],
    changes: &Changes,
    force: bool,
    exempt_fields: impl FnOnce() -> Option<FieldSet>,
) -> Result<(), Status> {
    if !force && !conflicts(other_entries, &changes.added_or_modified).is_empty() {
        let mut contested_fields = changes.added_or_modified.clone();
        contested_fields.subtract(&exempt_fields().unwrap_or_default());
        check_conflicts(other_entries, &contested_fields)?;
    }
    for entry in other_entries {
        entry.fields.subtract(&changes.added_or_modified);
        entry.fields.subtract(&changes.removed);
    }
    Ok(())
}

/// Checks that no other manager owns any of the fields.
///
/// # Errors
/// 409 with one cause per field.
pub(crate) fn check_conflicts(other_entries: &[ManagedFieldsEntry], fields: &FieldSet) -> Result<(), Status> {
    let conflicts = conflicts(other_entries, fields);
    if conflicts.is_empty() { Ok(()) } else { Err(conflict_status(&conflicts)) }
}

/// Returns the entries that own any of the fields, each with the conflicting paths.
fn conflicts<'a>(
    other_entries: &'a [ManagedFieldsEntry],
    fields: &FieldSet,
) -> Vec<(&'a ManagedFieldsEntry, Vec<String>)> {
    let paths = other_entries.iter().map(|entry| (entry, entry.fields.common_paths(fields)));
    paths.filter(|(_, paths)| !paths.is_empty()).collect()
}

fn conflict_status(conflicts: &[(&ManagedFieldsEntry, Vec<String>)]) -> Status {
    let mut groups: Vec<(String, &[String])> =
        conflicts.iter().map(|(entry, paths)| (describe_manager(entry), paths.as_slice())).collect();
    groups.sort();
    let all_conflicts = || groups.iter().flat_map(|(manager, paths)| paths.iter().map(move |path| (manager, path)));
    let causes: Vec<Cause> = all_conflicts()
        .map(|(manager, path)| Cause {
            reason: "FieldManagerConflict".into(),
            message: format!("conflict with {manager}"),
            field: path.clone(),
        })
        .collect();
    let message = match causes.as_slice() {
        [cause] => format!("Apply failed with 1 conflict: {}: {}", cause.message, cause.field),
        many => {
            let mut lines = Vec::new();
            for (manager, paths) in &groups {
                lines.push(format!("conflicts with {manager}:"));
                lines.extend(paths.iter().map(|path| format!("- {path}")));
            }
            format!("Apply failed with {} conflicts: {}", many.len(), lines.join("\n"))
        }
    };
    let details = Details { causes, ..Details::default() };
    Status { details: Some(Box::new(details)), ..Status::new(Reason::Conflict, message) }
}

/// Describes a manager for error messages, such as `"kubectl" with subresource "scale" using apps/v1`.
fn describe_manager(entry: &ManagedFieldsEntry) -> String {
    let mut text = format!("{:?}", entry.manager);
    if !entry.subresource.is_empty() {
        text.push_str(&format!(" with subresource {:?}", entry.subresource));
    }
    if entry.operation == Operation::Update {
        text.push_str(&format!(" using {}", entry.api_version));
    }
    text
}

/// Merges a configuration into the live object, except for the fields that this request cannot change.
fn merge_root(node: &SchemaNode, live: Option<&Value>, config: Value, scope: OwnershipScope) -> Value {
    let mut merged = live.and_then(Value::as_object).cloned().unwrap_or_default();
    let Value::Object(config) = config else { return Value::Object(merged) };
    for (key, value) in config.into_iter().filter(|(key, _)| scope.covers(key)) {
        let member_node = node.member(&key).unwrap_or(&ANY);
        let value = merge(member_node, merged.remove(&key), value);
        merged.insert(key, value);
    }
    Value::Object(merged)
}

/// Merges a configuration into the live value. Null replaces the value, unless the value has members that can be owned
/// separately.
pub(super) fn merge(node: &SchemaNode, live: Option<Value>, config: Value) -> Value {
    if config.is_null() {
        return live.filter(|live| !node.is_atomic_for(live) && !is_empty_collection(live)).unwrap_or_default();
    }
    if node.is_atomic_for(&config) {
        return config;
    }
    match (live, config) {
        (Some(Value::Object(mut live)), Value::Object(config)) => {
            for (key, value) in config {
                let merged = merge(node.member(&key).unwrap_or(&ANY), live.remove(&key), value);
                live.insert(key, merged);
            }
            Value::Object(live)
        }
        (Some(Value::Array(live)), Value::Array(config)) => Value::Array(merge_list(node, live, config)),
        (_, config) => config,
    }
}

/// Merges two lists: sets become their union, and items of keyed lists are merged with the live items that have the
/// same keys.
fn merge_list(node: &SchemaNode, live: Vec<Value>, config: Vec<Value>) -> Vec<Value> {
    let item_node = node.element().unwrap_or(&ANY);
    let live_len = live.len();
    let mut items: Vec<(String, Value)> = live.into_iter().map(|v| (item_key(node, &v), v)).collect();
    let mut index_by_key: HashMap<String, usize> = HashMap::new();
    for (index, (key, _)) in items.iter().enumerate() {
        index_by_key.entry(key.clone()).or_insert(index);
    }
    let mut desired_order = Vec::with_capacity(config.len());
    for value in config {
        let key = item_key(node, &value);
        match index_by_key.get(&key).copied() {
            Some(index) => {
                let old = &mut items[index].1;
                *old = merge(item_node, Some(old.take()), value);
            }
            None => {
                index_by_key.insert(key.clone(), items.len());
                items.push((key.clone(), value));
            }
        }
        desired_order.push(key);
    }
    order_for_apply(items, live_len, &desired_order)
}

/// Removes the fields that the manager applied previously but no longer applies, and that no other manager owns.
fn prune(
    node: &SchemaNode,
    merged: &mut Value,
    previous: &ManagedFieldsEntry,
    claimed_fields: &FieldSet,
    other_entries: &[ManagedFieldsEntry],
) {
    // Most managers apply the same fields every time.
    if previous.fields == *claimed_fields {
        return;
    }
    let mut still_owned = claimed_fields.clone();
    for other in other_entries {
        still_owned.union_with(&other.fields);
    }
    let (previous, still_owned) = (previous.fields.to_value(), still_owned.to_value());
    if let (Some(root), Some(previous)) = (merged.as_object_mut(), previous.as_object()) {
        prune_object(node, root, previous, still_owned.as_object());
    }
}

type Subtree = Map;

fn subtree<'a>(still_owned: Option<&'a Subtree>, element: &str) -> Option<&'a Subtree> {
    still_owned.and_then(|children| children.get(element)).and_then(Value::as_object)
}

fn prune_object(node: &SchemaNode, object: &mut Map, previous: &Subtree, still_owned: Option<&Subtree>) {
    for (element, previously_owned) in previous {
        let Some(name) = element.strip_prefix("f:") else { continue };
        let Some(value) = object.get_mut(name) else { continue };
        if prune_value(node.member(name).unwrap_or(&ANY), value, previously_owned, subtree(still_owned, element)) {
            object.remove(name);
        }
    }
}

/// Prunes the contents of a value. Returns true if the value itself must be removed.
fn prune_value(node: &SchemaNode, value: &mut Value, previously_owned: &Value, still_owned: Option<&Subtree>) -> bool {
    let Some(previous_children) = previously_owned.as_object() else { return false };
    // An atomic value is owned as a whole, so it stays intact even though none of its members are listed as owned.
    if still_owned.is_some_and(Subtree::is_empty) && node.is_atomic() {
        return false;
    }
    if still_owned.is_none() && FieldSet::is_member(previously_owned) {
        return true;
    }
    match value {
        Value::Object(object) => {
            prune_object(node, object, previous_children, still_owned);
            still_owned.is_none() && object.is_empty()
        }
        Value::Array(items) if matches!(node.ty, Type::List(_)) => {
            let item_node = node.element().unwrap_or(&ANY);
            items.retain_mut(|item| {
                let element = item_key(node, item);
                match previous_children.get(&element) {
                    Some(previously_owned) => {
                        !prune_value(item_node, item, previously_owned, subtree(still_owned, &element))
                    }
                    None => true,
                }
            });
            still_owned.is_none() && items.is_empty()
        }
        _ => false,
    }
}
