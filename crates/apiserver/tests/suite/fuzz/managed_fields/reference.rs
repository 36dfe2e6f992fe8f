//! A reference implementation of managed fields on JSON trees. It is a simpler way to compute what
//! [`kybern_apiserver::managed_fields`] computes on text.

use kybern_api::codec;
use kybern_api::kind::KindDef;
use kybern_api::meta::time;
use kybern_api::schema::{ANY, ListType, SchemaNode};
use kybern_api::tree;
use kybern_apiserver::managed_fields::{Operation, OwnershipScope, WriterInfo};
use kybern_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum number of Update entries in an object's `managedFields`. Older entries are merged.
const MAX_UPDATE_ENTRIES: usize = 10;
/// The manager name for the entries into which the oldest Update entries are merged.
const ANCIENT_CHANGES: &str = "ancient-changes";
/// Initial capacity in bytes of a list item's key, which is enough for most keys.
const KEY_CAPACITY: usize = 48;

/// One manager's entry.
#[derive(Debug, Clone, PartialEq)]
struct ManagedFieldsEntry {
    /// The manager's name.
    manager: String,
    /// Apply or Update.
    operation: Operation,
    /// The API version of the write.
    api_version: String,
    /// The subresource, or empty.
    subresource: String,
    /// Time of the last change, RFC 3339; may be empty.
    time: String,
    /// The fields that the manager owns.
    fields: FieldSet,
}

impl ManagedFieldsEntry {
    /// Creates an entry for this writer.
    fn new(writer: &WriterInfo<'_>, operation: Operation, fields: FieldSet) -> Self {
        Self {
            manager: writer.manager.to_owned(),
            operation,
            api_version: writer.api_version.to_owned(),
            subresource: writer.subresource.to_owned(),
            time: time::rfc3339(writer.now),
            fields,
        }
    }

    /// Returns true if this entry records `operation` by `writer`. An Apply entry matches in every API version, since a
    /// manager has only one applied configuration.
    fn belongs_to(&self, writer: &WriterInfo<'_>, operation: Operation) -> bool {
        self.operation == operation
            && self.manager == writer.manager
            && self.subresource == writer.subresource
            && (operation == Operation::Apply || self.api_version == writer.api_version)
    }

    fn read(value: Value) -> Option<Self> {
        let Value::Object(mut map) = value else { return None };
        let mut take_string = |key: &str| match map.remove(key) {
            Some(Value::String(s)) => s,
            _ => String::new(),
        };
        let operation = match take_string("operation").as_str() {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        let (manager, api_version) = (take_string("manager"), take_string("apiVersion"));
        let (subresource, time) = (take_string("subresource"), take_string("time"));
        if take_string("fieldsType") != "FieldsV1" || api_version.is_empty() {
            return None;
        }
        let fields = FieldSet::read(map.remove("fieldsV1")?)?;
        Some(Self { manager, operation, api_version, subresource, time, fields })
    }

    fn write(self) -> Value {
        let mut map = Map::new();
        let mut insert_if_set = |key: &str, value: String| {
            if !value.is_empty() {
                map.insert(key.to_owned(), Value::String(value));
            }
        };
        insert_if_set("manager", self.manager);
        insert_if_set("operation", if self.operation == Operation::Apply { "Apply" } else { "Update" }.to_owned());
        insert_if_set("apiVersion", self.api_version);
        insert_if_set("time", self.time);
        insert_if_set("subresource", self.subresource);
        insert_if_set("fieldsType", "FieldsV1".to_owned());
        map.insert("fieldsV1".to_owned(), self.fields.into_value());
        Value::Object(map)
    }
}

/// Removes the managed fields entries from a tree and returns them. Returns `None` if they are missing or one of them
/// is malformed.
fn take_entries(tree: &mut Value) -> Option<Vec<ManagedFieldsEntry>> {
    match tree.get_mut("metadata")?.as_object_mut()?.remove("managedFields")? {
        Value::Array(entries) => entries.into_iter().map(ManagedFieldsEntry::read).collect(),
        _ => None,
    }
}

/// Reads the managed fields entries in a tree, without changing the tree.
fn read_entries(tree: &Value) -> Vec<ManagedFieldsEntry> {
    let entries = tree::at(tree, "metadata.managedFields").and_then(Value::as_array);
    entries.into_iter().flatten().filter_map(|e| ManagedFieldsEntry::read(e.clone())).collect()
}

/// Writes entries into a tree, in Kubernetes' order and without empty ones.
fn put_entries(tree: &mut Value, mut entries: Vec<ManagedFieldsEntry>) {
    entries.retain(|e| !e.fields.is_empty());
    limit_update_entries(&mut entries);
    entries.sort_by(|a, b| {
        let b_key = (b.operation, &b.time, &b.manager, &b.api_version, &b.subresource);
        (a.operation, &a.time, &a.manager, &a.api_version, &a.subresource).cmp(&b_key)
    });
    let Some(metadata) = tree.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    if entries.is_empty() {
        metadata.remove("managedFields");
    } else {
        metadata.insert("managedFields".into(), entries.into_iter().map(ManagedFieldsEntry::write).collect());
    }
}

/// Updates the managed fields in `new` for a create, an update, or any patch other than server-side apply.
///
/// `old` and `new` are in the request's API version. `new` may carry the client's managedFields: valid entries are
/// used, `[{}]` stops tracking, and anything else is replaced by the stored entries. Writes to subresources always use
/// the stored entries. An object without managed fields gets none until it is written with server-side apply.
pub(super) fn update_managers(
    def: &KindDef,
    node: &SchemaNode,
    old: Option<&Value>,
    new: &mut Value,
    writer: &WriterInfo<'_>,
) {
    if old.is_some() && writer.subresource.is_empty() && ends_tracking(new) {
        put_entries(new, Vec::new());
        return;
    }
    let client_entries = take_entries(new).filter(|entries| !entries.is_empty() && writer.subresource.is_empty());
    let mut entries = match (client_entries, old) {
        (Some(client_entries), _) => client_entries,
        (None, Some(old)) => read_entries(old),
        (None, None) => Vec::new(),
    };
    if old.is_some() && entries.is_empty() {
        return;
    }
    let changes = compute_changes(node, old, new, OwnershipScope::of(def, writer.subresource));
    if !changes.is_empty() {
        update_ownership(&mut entries, changes, writer);
    }
    put_entries(new, entries);
}

fn ends_tracking(tree: &Value) -> bool {
    let entries = tree::at(tree, "metadata.managedFields").and_then(Value::as_array);
    matches!(entries.map(Vec::as_slice), Some([Value::Object(only)]) if only.is_empty())
}

/// Makes the writer the only owner of the added and modified fields, and drops the removed fields from all entries.
fn update_ownership(entries: &mut Vec<ManagedFieldsEntry>, changes: Changes, writer: &WriterInfo<'_>) {
    let mut writer_index = None;
    for (index, entry) in entries.iter_mut().enumerate() {
        if entry.belongs_to(writer, Operation::Update) {
            writer_index = Some(index);
        } else {
            entry.fields.subtract(&changes.added_or_modified);
        }
        entry.fields.subtract(&changes.removed);
    }
    match writer_index {
        Some(index) if !changes.added_or_modified.is_empty() => {
            let entry = &mut entries[index];
            entry.fields.union_with(changes.added_or_modified);
            entry.time = time::rfc3339(writer.now);
        }
        None => entries.push(ManagedFieldsEntry::new(writer, Operation::Update, changes.added_or_modified)),
        Some(_) => {}
    }
}

/// Merges the oldest Update entries until the number of Update entries is within the limit. They are merged into one
/// `ancient-changes` entry per API version and subresource.
fn limit_update_entries(entries: &mut Vec<ManagedFieldsEntry>) {
    let update_count =
        |entries: &[ManagedFieldsEntry]| entries.iter().filter(|e| e.operation == Operation::Update).count();
    while update_count(entries) > MAX_UPDATE_ENTRIES {
        let oldest_index = (0..entries.len())
            .filter(|i| entries[*i].operation == Operation::Update && entries[*i].manager != ANCIENT_CHANGES)
            .min_by(|a, b| entries[*a].time.cmp(&entries[*b].time));
        let Some(oldest_index) = oldest_index else { return };
        let oldest_entry = entries.remove(oldest_index);
        let ancient_entry = entries.iter_mut().find(|e| {
            e.manager == ANCIENT_CHANGES
                && e.api_version == oldest_entry.api_version
                && e.subresource == oldest_entry.subresource
        });
        match ancient_entry {
            Some(ancient_entry) => {
                ancient_entry.fields.union_with(oldest_entry.fields);
                ancient_entry.time = ancient_entry.time.clone().max(oldest_entry.time);
            }
            // Renaming the entry does not yet reduce the count, but later iterations can merge other entries into it.
            None => entries.push(ManagedFieldsEntry { manager: ANCIENT_CHANGES.to_owned(), ..oldest_entry }),
        }
    }
}

/// Metadata fields that have no owner.
const UNTRACKED_METADATA: &[&str] = &[
    "name",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
    "managedFields",
];

/// The difference between two trees.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    /// Fields that were added or modified.
    added_or_modified: FieldSet,
    /// Fields that were removed.
    removed: FieldSet,
}

impl Changes {
    /// True when the tracked fields of both trees are equal.
    fn is_empty(&self) -> bool {
        self.added_or_modified.is_empty() && self.removed.is_empty()
    }
}

/// Compares two objects. `old` is None for a create, which is compared with an empty object.
fn compute_changes(node: &SchemaNode, old: Option<&Value>, new: &Value, scope: OwnershipScope) -> Changes {
    let mut empty_object = Value::Object(Map::new());
    if old.is_none() {
        codec::normalize_zeros(node, &mut empty_object);
    }
    let mut diff = Diff::default();
    let no_members = Map::new();
    let (old, new) =
        (members(Some(old.unwrap_or(&empty_object))).unwrap_or(&no_members), members(Some(new)).unwrap_or(&no_members));
    for key in keys(old, new).filter(|key| scope.covers(key)) {
        let (node, is_always_present) = member(node, key);
        let (old_child, new_child) = (old.get(key), new.get(key));
        if key == "metadata" {
            let mut metadata_diff = Diff::default();
            let (old_child, new_child) =
                (members(old_child).unwrap_or(&no_members), members(new_child).unwrap_or(&no_members));
            for key in keys(old_child, new_child).filter(|k| !UNTRACKED_METADATA.contains(k)) {
                metadata_diff.compare_child(
                    field(key),
                    node.member(key).unwrap_or(&ANY),
                    old_child.get(key),
                    new_child.get(key),
                    false,
                );
            }
            diff.add_nested(field(key), metadata_diff);
        } else {
            diff.compare_child(field(key), node, old_child, new_child, is_always_present);
        }
    }
    Changes { added_or_modified: FieldSet::from_map(diff.added_or_modified), removed: FieldSet::from_map(diff.removed) }
}

fn members(tree: Option<&Value>) -> Option<&Map> {
    tree.and_then(Value::as_object)
}

/// Returns all keys of both maps, each once.
fn keys<'a>(a: &'a Map, b: &'a Map) -> impl Iterator<Item = &'a str> {
    let only_a = a.keys().filter(|k| !b.contains_key(k));
    b.keys().chain(only_a).map(String::as_str)
}

/// Returns the FieldsV1 path element for the field `name`.
fn field(name: &str) -> String {
    ["f:", name].concat()
}

#[derive(Default)]
struct Diff {
    added_or_modified: Map,
    removed: Map,
}

impl Diff {
    /// Compares the old and new value at one path element, such as `f:spec`. `is_always_present` marks structs that
    /// Kubernetes' Go types always contain: a manager that sets such a struct owns its fields, not the struct itself.
    fn compare_child(
        &mut self,
        element: String,
        node: &SchemaNode,
        old: Option<&Value>,
        new: Option<&Value>,
        is_always_present: bool,
    ) {
        match (old, new) {
            (None, Some(new)) => {
                let children = paths_below(node, new);
                self.added_or_modified
                    .insert(element, if is_always_present { Value::Object(children) } else { with_self(children) });
            }
            (Some(old), None) => {
                self.removed.insert(element, with_self(paths_below(node, old)));
            }
            (Some(old), Some(new)) if old != new => {
                let mut inner = Self::default();
                if inner.compare_contents(node, old, new) {
                    self.add_nested(element, inner);
                } else {
                    self.added_or_modified.insert(element, Value::Object(Map::new()));
                }
            }
            _ => {}
        }
    }

    fn add_nested(&mut self, element: String, inner: Self) {
        if !inner.added_or_modified.is_empty() {
            self.added_or_modified.insert(element.clone(), Value::Object(inner.added_or_modified));
        }
        if !inner.removed.is_empty() {
            self.removed.insert(element, Value::Object(inner.removed));
        }
    }

    /// Compares the fields or items of two values. Returns false if they can only be compared as a whole.
    fn compare_contents(&mut self, node: &SchemaNode, old: &Value, new: &Value) -> bool {
        if node.is_atomic_for(new) {
            return false;
        }
        match (old, new) {
            (Value::Object(old), Value::Object(new)) => {
                for key in keys(old, new) {
                    let (field_node, is_always_present) = member(node, key);
                    self.compare_child(field(key), field_node, old.get(key), new.get(key), is_always_present);
                }
                true
            }
            (Value::Array(old), Value::Array(new)) => {
                let item_node = node.element().unwrap_or(&ANY);
                let (old, new) = (items_by_key(node, old), items_by_key(node, new));
                let removed_keys = old.keys().filter(|k| !new.contains_key(*k));
                for element in new.keys().chain(removed_keys) {
                    let (old_item, new_item) = (old.get(element).copied(), new.get(element).copied());
                    self.compare_child(element.clone(), item_node, old_item, new_item, false);
                }
                true
            }
            _ => false,
        }
    }
}

/// Returns the schema node for the field `key`, and whether that field is always present.
fn member<'a>(node: &'a SchemaNode, key: &str) -> (&'a SchemaNode, bool) {
    match node.definition().and_then(|d| d.field(key)) {
        Some(field) => (&field.node, field.required),
        None => (node.member(key).unwrap_or(&ANY), false),
    }
}

fn items_by_key<'a>(node: &SchemaNode, items: &'a [Value]) -> BTreeMap<String, &'a Value> {
    items.iter().map(|item| (item_key(node, item), item)).collect()
}

/// Returns the FieldsV1 path element for a list item: `k:...` in a keyed list, or `v:...` in a set.
fn item_key(list_node: &SchemaNode, item: &Value) -> String {
    match &list_node.rules().list_type {
        ListType::Map(keys) => {
            let node = list_node.element().unwrap_or(&ANY);
            let value = |key: &str| {
                let default = || node.member(key)?.rules().default.as_deref().map(|d| Cow::Owned(d.into()));
                item.get(key).map(Cow::Borrowed).or_else(default)
            };
            let mut parts: Vec<(&str, Cow<'_, Value>)> = keys.iter().filter_map(|k| Some((&**k, value(k)?))).collect();
            parts.sort_unstable_by_key(|(name, _)| *name);
            let mut key = String::with_capacity(KEY_CAPACITY);
            key.push_str("k:{");
            for (i, (name, value)) in parts.into_iter().enumerate() {
                key.push_str(if i > 0 { ",\"" } else { "\"" });
                key.push_str(name);
                key.push_str("\":");
                push_json(&mut key, &value);
            }
            key.push('}');
            key
        }
        _ => {
            let mut key = String::with_capacity(KEY_CAPACITY);
            key.push_str("v:");
            push_json(&mut key, item);
            key
        }
    }
}

/// Appends a value as JSON. Most list keys are plain names, which take a fast path because they need no escaping.
fn push_json(out: &mut String, value: &Value) {
    match value {
        Value::String(text) if !text.bytes().any(|b| b < 0x20 || b == b'"' || b == b'\\') => {
            out.push('"');
            out.push_str(text);
            out.push('"');
        }
        other => out.push_str(&other.to_string()),
    }
}

/// Adds the `.` key, which in FieldsV1 means that the path itself is in the set, and not only its children. A path
/// without children is in the set anyway.
fn with_self(mut children: Map) -> Value {
    if !children.is_empty() {
        children.insert(SELF_KEY.to_owned(), Value::Object(Map::new()));
    }
    Value::Object(children)
}

/// Returns every path below a value; empty for atomic values.
fn paths_below(node: &SchemaNode, value: &Value) -> Map {
    if node.is_atomic_for(value) {
        return Map::new();
    }
    match value {
        Value::Object(map) => {
            map.iter().map(|(key, value)| (field(key), with_self(paths_below(member(node, key).0, value)))).collect()
        }
        Value::Array(items) => {
            let item_node = node.element().unwrap_or(&ANY);
            items.iter().map(|value| (item_key(node, value), with_self(paths_below(item_node, value)))).collect()
        }
        _ => Map::new(),
    }
}

/// The FieldsV1 key which means that a path itself is in the set, and not only its children.
const SELF_KEY: &str = ".";

/// A set of field paths.
#[derive(Debug, Clone, Default, PartialEq)]
struct FieldSet(Map);

impl FieldSet {
    /// Parses a value in the FieldsV1 format. Returns `None` if it is malformed.
    fn read(value: Value) -> Option<Self> {
        match value {
            Value::Object(map) if is_well_formed(&map) => Some(Self(map)),
            _ => None,
        }
    }
    /// Returns the set in the FieldsV1 format.
    fn into_value(self) -> Value {
        Value::Object(self.0)
    }
    /// True when the set has no members.
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// Creates a set from a map of top-level path elements. An element without children is a member of the set.
    fn from_map(map: Map) -> Self {
        Self(map)
    }
    /// Adds all members of `other`.
    fn union_with(&mut self, other: Self) {
        union_with(&mut self.0, other.0);
    }
    /// Removes all members of `other`.
    fn subtract(&mut self, other: &Self) {
        subtract(&mut self.0, &other.0);
    }
}

fn is_well_formed(map: &Map) -> bool {
    map.iter().all(|(key, value)| match value {
        Value::Object(children) if key == SELF_KEY => children.is_empty(),
        Value::Object(children) => {
            ["f:", "k:", "v:", "i:"].iter().any(|p| key.starts_with(p)) && is_well_formed(children)
        }
        _ => false,
    })
}

fn is_member(map: &Map) -> bool {
    map.is_empty() || map.contains_key(SELF_KEY)
}

fn mark_as_member(map: &mut Map) {
    map.insert(SELF_KEY.to_owned(), Value::Object(Map::new()));
}

fn union_with(into: &mut Map, from: Map) {
    for (key, other_children) in from {
        match into.get_mut(&key).and_then(Value::as_object_mut) {
            None => {
                into.insert(key, other_children);
            }
            Some(children) => {
                let Value::Object(other_children) = other_children else { continue };
                let is_in_union = is_member(children) || is_member(&other_children);
                union_with(children, other_children);
                if is_in_union && !children.is_empty() {
                    mark_as_member(children);
                }
            }
        }
    }
}

fn subtract(from: &mut Map, other: &Map) {
    for (key, other_children) in other {
        let (Some(children), Some(other_children)) =
            (from.get_mut(key).and_then(Value::as_object_mut), other_children.as_object())
        else {
            continue;
        };
        if key == SELF_KEY {
            continue;
        }
        let stays_member = is_member(children) && !is_member(other_children);
        let had_children = !children.is_empty();
        children.remove(SELF_KEY);
        subtract(children, other_children);
        match (children.is_empty(), stays_member) {
            (true, false) => {
                from.remove(key);
            }
            (false, true) if had_children => mark_as_member(children),
            _ => {}
        }
    }
}
