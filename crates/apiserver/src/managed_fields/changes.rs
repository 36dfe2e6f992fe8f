//! Computes the difference between two JSON trees as field sets, using the schema.

use super::set::{Element, FieldSetBuilder, push_string};
use super::{FieldSet, OwnershipScope};
use kybern_api::codec::{self, TextCache};
use kybern_api::schema::{ANY, ListType, SchemaNode, Type};
use kybern_json::{Map, Value};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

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

/// Initial capacity in bytes, which is enough for most list item keys.
const KEY_CAPACITY: usize = 48;

/// The changes that creating an object with a given spec makes. All pods of a template have the same spec.
static NEW_SPEC_CHANGES_CACHE: TextCache<Arc<Changes>> = TextCache::new();

/// The difference between two trees.
#[derive(Debug, Default, PartialEq)]
pub struct Changes {
    /// Fields that were added or modified.
    pub added_or_modified: FieldSet,
    /// Fields that were removed.
    pub removed: FieldSet,
}

impl Changes {
    /// True when the tracked fields of both trees are equal.
    pub fn is_empty(&self) -> bool {
        self.added_or_modified.is_empty() && self.removed.is_empty()
    }
}

/// Compares two objects. For a create, `old` is `None`, and `new` is compared with an empty object.
pub fn changes(node: &SchemaNode, old: Option<&Value>, new: &Value, scope: OwnershipScope) -> Changes {
    let new_object_type = node.definition().filter(|_| old.is_none()).map(|definition| &definition.name);
    let mut empty_object = Value::Object(Map::new());
    if old.is_none() {
        codec::normalize_zeros(node, &mut empty_object);
    }
    let mut collector = ChangeCollector::default();
    let empty_map = Map::new();
    let (old, new) =
        (as_map(Some(old.unwrap_or(&empty_object))).unwrap_or(&empty_map), as_map(Some(new)).unwrap_or(&empty_map));
    for (key, old_value, new_value) in paired_entries(old.iter(), new.iter()).filter(|(key, ..)| scope.covers(key)) {
        let (node, always_present) = member_schema(node, key);
        if key == "metadata" {
            let (old_value, new_value) =
                (as_map(old_value).unwrap_or(&empty_map), as_map(new_value).unwrap_or(&empty_map));
            let start_positions = collector.begin(Element::Field(key));
            for (key, old_value, new_value) in
                paired_entries(old_value.iter(), new_value.iter()).filter(|(key, ..)| !UNTRACKED_METADATA.contains(key))
            {
                let (member_node, always_present) = (node.member(key).unwrap_or(&ANY), false);
                collector.compare_element(Element::Field(key), member_node, old_value, new_value, always_present);
            }
            collector.end(start_positions);
            continue;
        }
        let compare = |collector: &mut ChangeCollector| {
            collector.compare_element(Element::Field(key), node, old_value, new_value, always_present)
        };
        // The cache key is the spec's JSON text, which the codec keeps only for specs that several objects share.
        let shared_spec =
            new_object_type.filter(|_| key == "spec").and_then(|name| Some((name, as_map(new_value)?.cached_json()?)));
        match shared_spec {
            Some((type_name, json)) => collector.compare_cached(type_name, json, &compare),
            None => compare(&mut collector),
        }
    }
    collector.finish()
}

/// Returns the fields that an applied configuration owns.
pub fn claimed_fields(node: &SchemaNode, config: &Value, scope: OwnershipScope) -> FieldSet {
    let mut set = Map::new();
    for (key, value) in config.as_object().into_iter().flatten().filter(|(key, _)| scope.covers(key)) {
        let Some(mut children) = claimed_paths_below(node.member(key).unwrap_or(&ANY), value) else { continue };
        if key == "metadata" {
            children.retain(|k, _| !UNTRACKED_METADATA.iter().any(|name| k.strip_prefix("f:") == Some(*name)));
            if children.is_empty() {
                continue;
            }
        }
        set.insert(field_element(key), Value::Object(children));
    }
    FieldSet::from_map(&set)
}

fn as_map(tree: Option<&Value>) -> Option<&Map> {
    tree.and_then(Value::as_object)
}

/// Returns the keys of two sorted maps in order, each once, with its value in each map.
fn paired_entries<'a>(
    a: impl Iterator<Item = (&'a String, &'a Value)>,
    b: impl Iterator<Item = (&'a String, &'a Value)>,
) -> impl Iterator<Item = (&'a str, Option<&'a Value>, Option<&'a Value>)> {
    let (mut a, mut b) = (a.peekable(), b.peekable());
    std::iter::from_fn(move || {
        let order = match (a.peek(), b.peek()) {
            (Some(a), Some(b)) => a.0.cmp(b.0),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let (a, b) = (a.next_if(|_| order.is_le()), b.next_if(|_| order.is_ge()));
        let (key, _) = a.or(b)?;
        Some((key.as_str(), a.map(|(_, value)| value), b.map(|(_, value)| value)))
    })
}

fn field_element(name: &str) -> String {
    ["f:", name].concat()
}

/// Collects the changes in key order, which is the order that field sets require.
#[derive(Default)]
struct ChangeCollector {
    added_or_modified: FieldSetBuilder,
    removed: FieldSetBuilder,
}

impl ChangeCollector {
    fn finish(self) -> Changes {
        Changes { added_or_modified: self.added_or_modified.finish(), removed: self.removed.finish() }
    }

    /// Adds the changes in the spec of a new object. Takes them from the cache, or calls `compare` to find them.
    fn compare_cached(&mut self, type_name: &str, spec_json: &[u8], compare: &dyn Fn(&mut ChangeCollector)) {
        let changes = NEW_SPEC_CHANGES_CACHE.get_or_compute(type_name, spec_json, || {
            let mut collector = ChangeCollector::default();
            compare(&mut collector);
            Some(Arc::new(collector.finish()))
        });
        if let Some(changes) = changes {
            self.added_or_modified.add_all(&changes.added_or_modified);
            self.removed.add_all(&changes.removed);
        }
    }

    /// Begins an element in both sets, so that changes to its members can be added.
    fn begin(&mut self, element: Element<'_>) -> (usize, usize) {
        (self.added_or_modified.begin(element), self.removed.begin(element))
    }

    fn end(&mut self, (added_or_modified_start, removed_start): (usize, usize)) {
        self.added_or_modified.end_non_member(added_or_modified_start);
        self.removed.end_non_member(removed_start);
    }

    /// Compares the old and new value of one element. `always_present` marks structs that are not optional in
    /// Kubernetes' types: setting such a struct takes ownership of its members, not of the struct itself.
    fn compare_element(
        &mut self,
        element: Element<'_>,
        node: &SchemaNode,
        old: Option<&Value>,
        new: Option<&Value>,
        always_present: bool,
    ) {
        match (old, new) {
            (None, Some(new)) if always_present => {
                self.added_or_modified.begin(element);
                add_paths_below(&mut self.added_or_modified, node, new);
                self.added_or_modified.end();
            }
            (None, Some(new)) => add_paths(&mut self.added_or_modified, element, node, new),
            (Some(old), None) => add_paths(&mut self.removed, element, node, old),
            (Some(old), Some(new)) if old != new => {
                let start_positions = self.begin(element);
                if self.compare_children(node, old, new) {
                    self.end(start_positions);
                } else {
                    // An atomic value has changed, so the element itself counts as modified.
                    self.added_or_modified.end();
                    self.removed.end_non_member(start_positions.1);
                }
            }
            _ => {}
        }
    }

    /// Compares the fields or items of two values. Returns false, without comparing them, if the value is atomic.
    fn compare_children(&mut self, node: &SchemaNode, old: &Value, new: &Value) -> bool {
        if node.is_atomic_for(new) {
            return false;
        }
        match (old, new) {
            (Value::Object(old), Value::Object(new)) => {
                for (key, old_value, new_value) in paired_entries(old.iter(), new.iter()) {
                    let (member_node, always_present) = member_schema(node, key);
                    self.compare_element(Element::Field(key), member_node, old_value, new_value, always_present);
                }
                true
            }
            (Value::Array(old), Value::Array(new)) => {
                let item_node = node.element().unwrap_or(&ANY);
                let (old, new) = (items_by_key(node, old), items_by_key(node, new));
                let [old_items, new_items] = [&old, &new].map(|items| items.iter().map(|(key, value)| (key, *value)));
                for (key, old_value, new_value) in paired_entries(old_items, new_items) {
                    let always_present = false;
                    self.compare_element(Element::Item(key), item_node, old_value, new_value, always_present);
                }
                true
            }
            _ => false,
        }
    }
}

/// Returns the schema node of a member, and whether the member is always present.
fn member_schema<'a>(node: &'a SchemaNode, key: &str) -> (&'a SchemaNode, bool) {
    match node.definition().and_then(|d| d.field(key)) {
        Some(field) => (&field.node, field.required),
        None => (node.member(key).unwrap_or(&ANY), false),
    }
}

/// Returns the items of a list, sorted by their keys. If several items have the same key, the last one wins.
fn items_by_key<'a>(node: &SchemaNode, items: &'a [Value]) -> Vec<(String, &'a Value)> {
    let mut keyed_items: Vec<(String, &Value)> = items.iter().map(|item| (item_key(node, item), item)).collect();
    keyed_items.sort_by(|a, b| a.0.cmp(&b.0));
    keyed_items.dedup_by(|later, earlier| {
        let is_duplicate = later.0 == earlier.0;
        if is_duplicate {
            earlier.1 = later.1;
        }
        is_duplicate
    });
    keyed_items
}

/// Returns the path element (`k:{..}` or `v:VALUE`) that identifies an item in a keyed list or a set.
pub fn item_key(list: &SchemaNode, item: &Value) -> String {
    match &list.rules().list_type {
        ListType::Map(keys) => {
            let node = list.element().unwrap_or(&ANY);
            let value = |key: &str| {
                let default = || node.member(key)?.rules().default.as_deref().map(|d| Cow::Owned(d.into()));
                item.get(key).filter(|value| !value.is_null()).map(Cow::Borrowed).or_else(default)
            };
            // Most lists have a single key, so the names rarely need to be copied and sorted.
            let mut names = Cow::Borrowed(&keys[..]);
            if !names.is_sorted() {
                names.to_mut().sort_unstable();
            }
            let parts = names.iter().filter_map(|name| Some((name.as_str(), value(name.as_str())?)));
            let mut key = String::with_capacity(KEY_CAPACITY);
            key.push_str("k:{");
            for (i, (name, value)) in parts.enumerate() {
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

/// Appends a JSON value.
fn push_json(out: &mut String, value: &Value) {
    match value {
        Value::String(text) => push_string(out, "", text),
        other => out.push_str(&other.to_string()),
    }
}

/// Adds `.` to an element with children, which makes the element itself a member of the set. An element without
/// children is always a member.
fn with_self(mut children: Map) -> Value {
    if !children.is_empty() {
        children.insert(".".to_owned(), Value::Object(Map::new()));
    }
    Value::Object(children)
}

/// Adds an element and every path below its value.
fn add_paths(set: &mut FieldSetBuilder, element: Element<'_>, node: &SchemaNode, value: &Value) {
    set.begin_member(element);
    add_paths_below(set, node, value);
    set.end();
}

/// Adds every path below a value. Atomic values have no such paths.
fn add_paths_below(set: &mut FieldSetBuilder, node: &SchemaNode, value: &Value) {
    if node.is_atomic_for(value) {
        return;
    }
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                add_paths(set, Element::Field(key), member_schema(node, key).0, value);
            }
        }
        Value::Array(items) => {
            let item_node = node.element().unwrap_or(&ANY);
            for (key, value) in items_by_key(node, items) {
                add_paths(set, Element::Item(&key), item_node, value);
            }
        }
        _ => {}
    }
}

/// Returns the paths that a manager owns below a value that it has applied. The manager owns each list item and map
/// entry itself. For a struct field, it owns only the contents, not the field. Returns `None` if nothing is owned, for
/// example for an empty list that is not atomic.
fn claimed_paths_below(node: &SchemaNode, value: &Value) -> Option<Map> {
    if node.is_atomic_for(value) {
        return Some(Map::new());
    }
    let children: Map = match value {
        Value::Object(map) if !map.is_empty() => {
            let claimed_entry = |key: &str, value: &Value| {
                let children = claimed_paths_below(member_schema(node, key).0, value);
                if matches!(node.ty, Type::Map(_)) {
                    Some(with_self(children.unwrap_or_default()))
                } else {
                    children.map(Value::Object)
                }
            };
            map.iter().filter_map(|(key, value)| Some((field_element(key), claimed_entry(key, value)?))).collect()
        }
        Value::Array(items) => {
            let item_node = node.element().unwrap_or(&ANY);
            let claimed_entry = |value: &Value| with_self(claimed_paths_below(item_node, value).unwrap_or_default());
            items.iter().map(|value| (item_key(node, value), claimed_entry(value))).collect()
        }
        _ => return Some(Map::new()),
    };
    (!children.is_empty()).then_some(children)
}
