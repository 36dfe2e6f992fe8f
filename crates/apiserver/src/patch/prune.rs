//! Removes what a manager no longer applies, with the same results as Kubernetes' structured-merge-diff library.
//!
//! A value goes if the manager applied it before and nobody owns it now, and it takes everything below it along,
//! defaults included. A *declared* field, which is one that the schema names, counts as applied or owned as soon as
//! something below it does. List items and map keys count only if they are members of the set themselves.
//!
//! A declared object that loses its last field becomes null, even if it has an owner. In a custom resource, it stays
//! empty unless it is abandoned, because Kubernetes would reject its own null there.

use crate::managed_fields::{FieldSet, FieldTree, ManagedFieldsEntry, item_key};
use kybern_api::schema::{ANY, SchemaNode};
use kybern_json::Value;

/// Prunes `merged`. `previous` and `current` are the manager's entries before and after this apply.
pub(super) fn prune(
    node: &SchemaNode,
    merged: &mut Value,
    (previous, current): (&ManagedFieldsEntry, &ManagedFieldsEntry),
    other_entries: &[ManagedFieldsEntry],
) {
    // Most managers apply the same fields every time.
    if previous.fields == current.fields {
        return;
    }
    let has_renamed_fields = |entry: &ManagedFieldsEntry| {
        entry.api_version != current.api_version
            && entry.subresource == current.subresource
            && has_unknown_fields(node, &FieldTree::of(&entry.fields))
    };
    let pruner = Pruner {
        keeps_unowned_fields: other_entries.iter().any(has_renamed_fields),
        is_builtin: node.definition().is_some_and(|definition| definition.omit_empty),
    };
    let owned = FieldSet::union_of(other_entries.iter().chain([current]).map(|entry| entry.fields.clone()).collect());
    let (previous, owned) = (FieldTree::of(&previous.fields), FieldTree::of(&owned));
    // `metadata` itself always stays, because it holds the name, which has no owner.
    let metadata = kybern_api::tree::remove(merged, "metadata");
    pruner.prune_below(node, merged, &previous, Some(&owned));
    if let Some(mut metadata) = metadata {
        if let Some(previous) = previous.field("metadata") {
            let node = node.member("metadata").unwrap_or(&ANY);
            pruner.prune_below(node, &mut metadata, previous, owned.field("metadata"));
        }
        merged["metadata"] = metadata;
    }
}

/// True if a set names a field that the schema does not have.
fn has_unknown_fields(node: &SchemaNode, set: &FieldTree<'_>) -> bool {
    set.children().any(|(element, child)| {
        let child_node = element.strip_prefix("f:").map_or_else(|| node.element(), |name| node.member(name));
        child_node.is_none_or(|child_node| has_unknown_fields(child_node, child))
    })
}

struct Pruner {
    /// True if another manager owns fields under the names that they have in another API version. A field that seems to
    /// have no owner may be one of those, so a declared field is then removed only if nothing is left in it.
    keeps_unowned_fields: bool,
    is_builtin: bool,
}

/// A value's place in the schema.
#[derive(Clone, Copy)]
struct Position<'a> {
    node: &'a SchemaNode,
    is_declared: bool,
}

impl<'a> Position<'a> {
    fn of_member(parent: &'a SchemaNode, name: &str) -> Self {
        Self { node: parent.member(name).unwrap_or(&ANY), is_declared: parent.declares(name) }
    }

    fn of_item(list: &'a SchemaNode) -> Self {
        Self { node: list.element().unwrap_or(&ANY), is_declared: false }
    }

    fn is_in(self, set: &FieldTree<'_>) -> bool {
        self.is_declared || set.is_member()
    }

    /// True if a manager could own the value or something below it. An empty list has nothing to own.
    fn can_be_owned(self, value: &Value) -> bool {
        match value {
            _ if !self.is_declared || self.node.is_atomic_for(value) => true,
            Value::Array(items) => !items.is_empty(),
            Value::Object(map) => {
                map.is_empty() || map.iter().any(|(name, value)| Self::of_member(self.node, name).can_be_owned(value))
            }
            _ => true,
        }
    }

    /// True if something that can be owned would be left of an owned value after removing its unowned parts.
    fn has_owned_content(self, value: &Value, owned: &FieldTree<'_>) -> bool {
        match value {
            _ if !self.is_declared || self.node.is_atomic_for(value) => true,
            Value::Array(items) => {
                items.iter().any(|item| owned.child(&item_key(self.node, item)).is_some_and(FieldTree::is_member))
            }
            Value::Object(map) => {
                let mut would_be_empty = true;
                for (name, value) in map {
                    let member = Self::of_member(self.node, name);
                    match owned.field(name).filter(|owned| member.is_in(owned)) {
                        Some(owned) if member.has_owned_content(value, owned) => return true,
                        Some(_) => would_be_empty = false,
                        None => would_be_empty &= member.can_be_owned(value),
                    }
                }
                would_be_empty
            }
            _ => true,
        }
    }
}

impl Pruner {
    fn prune_below(
        &self,
        node: &SchemaNode,
        value: &mut Value,
        previous: &FieldTree<'_>,
        owned: Option<&FieldTree<'_>>,
    ) {
        if previous.is_leaf() || node.is_atomic_for(value) {
            return;
        }
        let owned_child = |element: &str| owned.and_then(|owned| owned.child(element));
        match value {
            Value::Object(map) => {
                for (element, previous) in previous.children() {
                    if let Some(name) = element.strip_prefix("f:")
                        && let Some(value) = map.get_mut(name)
                        && !self.prune_and_keep(Position::of_member(node, name), value, previous, owned_child(element))
                    {
                        map.remove(name);
                    }
                }
            }
            Value::Array(items) => items.retain_mut(|item| {
                let key = item_key(node, item);
                let previous = previous.child(&key);
                previous.is_none_or(|previous| {
                    self.prune_and_keep(Position::of_item(node), item, previous, owned_child(&key))
                })
            }),
            _ => {}
        }
    }

    /// Prunes the contents of a value. Returns false if the value itself must be removed.
    fn prune_and_keep(
        &self,
        position: Position<'_>,
        value: &mut Value,
        previous: &FieldTree<'_>,
        owned: Option<&FieldTree<'_>>,
    ) -> bool {
        let owned = owned.filter(|owned| position.is_in(owned));
        let is_abandoned = position.is_in(previous)
            && position.can_be_owned(value)
            && !owned.is_some_and(|owned| position.has_owned_content(value, owned));
        if is_abandoned && (!self.keeps_unowned_fields || previous.is_member()) {
            return false;
        }
        let had_fields = value.as_object().is_some_and(|map| !map.is_empty());
        self.prune_below(position.node, value, previous, owned);
        let is_empty = super::nulls::is_empty_collection(value);
        if is_abandoned && (is_empty || position.node.is_atomic_for(value)) {
            return false;
        }
        if self.is_builtin && position.is_declared && had_fields && is_empty {
            *value = Value::Null;
        }
        true
    }
}
