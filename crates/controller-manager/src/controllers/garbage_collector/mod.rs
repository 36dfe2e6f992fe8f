//! Garbage collection by owner references, for every served kind.
//!
//! The informers' index by owner UID serves as the ownership graph; there is no other state. A work queue key can refer
//! to an object of any kind. `graph` looks up owners and dependents, and `plan` decides what to change or delete.

mod graph;
mod plan;

use crate::kinds::{Collection, ServedKinds};
use kybern_client::store::{Delta, Item};
use kybern_client::transport::Resource;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::view::View;
use std::sync::Arc;

/// Finalizer that keeps an object until its blocking dependents are deleted.
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
/// Finalizer that keeps an object until its dependents no longer refer to it.
const ORPHAN_FINALIZER: &str = "orphan";

/// Returns the controller's definition.
pub(crate) fn def(kinds: &ServedKinds) -> ControllerDef {
    let watch = |collection: &Collection| {
        let (resource, kinds) = (collection.resource.clone(), kinds.clone());
        Watch::new(
            collection.resource.clone(),
            Arc::new(move |delta: &Delta, view: &View| affected_keys(&kinds, &resource, delta, view)),
        )
    };
    ControllerDef {
        name: "generic-garbage-collector",
        watches: kinds.collections().iter().map(watch).collect(),
        writes: vec![Access::everything(&["get", "list", "watch", "patch", "update", "delete"])],
        initial_keys: Vec::new(),
        workers: 8,
        plan: Arc::new({
            let kinds = kinds.clone();
            move |context, key| plan::plan(&kinds, context, key)
        }),
    }
}

/// Returns the key of an object of any kind.
fn object_key(resource: &Resource, item: &Item) -> Key {
    let kind = format!("{}/{}/{}", resource.group, resource.version, resource.plural);
    Key {
        kind: kind.into(),
        namespace: item.object.metadata.namespace.clone(),
        name: item.object.metadata.name.clone(),
    }
}

/// Returns the keys that a change to an object affects:
/// - the object itself, if its owners changed and one of them is missing or waits for it, or if it is being deleted and
///   has a garbage collector finalizer;
/// - its dependents, if it was deleted, marked for deletion or began to wait for them, or if its owners changed;
/// - in the same cases, its owners that are being deleted, because they may be waiting for it.
fn affected_keys(kinds: &ServedKinds, resource: &Resource, delta: &Delta, view: &View) -> Vec<Key> {
    let mut keys = Vec::new();
    let was_deleting = delta.old.as_ref().is_some_and(|i| i.object.metadata.deletion_timestamp.is_some());
    let was_waiting = delta.old.as_ref().is_some_and(|i| graph::waits_for_dependents(&i.object.metadata));
    match (&delta.old, &delta.new) {
        (_, Some(new)) => {
            let metadata = &new.object.metadata;
            let owners_changed =
                delta.old.as_ref().is_none_or(|old| old.object.metadata.owner_references != metadata.owner_references);
            let is_newly_deleting = metadata.deletion_timestamp.is_some() && !was_deleting;
            // A second delete request can change the propagation policy of an object that is already being deleted.
            let is_newly_waiting = graph::waits_for_dependents(metadata) && !was_waiting;
            let is_solid = |owner| matches!(graph::owner_state(kinds, view, owner, metadata), graph::OwnerState::Solid);
            if (owners_changed && !metadata.owner_references.iter().all(is_solid)) || graph::has_gc_finalizer(metadata)
            {
                keys.push(object_key(resource, new));
            }
            let is_update = delta.old.is_some();
            if is_newly_deleting || is_newly_waiting || (is_update && owners_changed) {
                keys.extend(graph::dependents(view, &metadata.uid).map(|(r, i)| object_key(r, i)));
                keys.extend(delta.latest().into_iter().flat_map(|i| graph::deleting_owner_keys(kinds, view, i)));
                keys.extend(delta.old.iter().flat_map(|i| graph::deleting_owner_keys(kinds, view, i)));
            }
        }
        (Some(old), None) => {
            keys.extend(graph::dependents(view, &old.object.metadata.uid).map(|(r, i)| object_key(r, i)));
            keys.extend(graph::deleting_owner_keys(kinds, view, old));
        }
        (None, None) => {}
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kybern_json::json;

    #[test]
    fn a_removed_kind_loses_only_its_older_dependents_and_only_if_it_was_empty() {
        let mut widgets = kybern_api::kinds::by_kind("", "ConfigMap").expect("a kind").clone();
        widgets.group = "example.com".into();
        let previous = ServedKinds::new(vec![Arc::new(widgets)].into(), Arc::default());
        let owners = json!([{"apiVersion": "example.com/v1", "kind": "ConfigMap", "name": "a", "uid": "a"}]);
        let metadata = json!({"name": "b", "namespace": "shop", "ownerReferences": owners,
            "creationTimestamp": "1970-01-01T00:01:00Z"});
        let view = View::new(sources(&previous, &[json!({"kind": "ConfigMap", "metadata": metadata})]));
        let dependent = &view.get::<ConfigMap>("shop", "b").expect("the dependent").object.metadata;
        for (removed_at, was_empty, is_collected) in [(90, true, true), (30, true, false), (90, false, false)] {
            let kinds = ServedKinds::default().with_removed(&previous, removed_at, |_| was_empty);
            let state = graph::owner_state(&kinds, &view, &dependent.owner_references[0], dependent);
            assert_eq!(matches!(state, graph::OwnerState::DefinitionDeleted(_)), is_collected, "{removed_at}");
        }
    }

    #[test]
    fn dependents_are_reconciled_when_a_terminating_owner_switches_to_foreground_deletion() {
        let owner = |finalizer: &str| {
            let metadata = json!({"name": "a", "namespace": "shop", "uid": "a", "finalizers": [finalizer],
                "deletionTimestamp": "2030-01-01T00:00:00Z"});
            let text = json!({"metadata": metadata}).to_string();
            Item { object: kybern_client::codec::parse_object(text.as_bytes()).expect("an object"), extract: None }
        };
        let owners = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "a", "uid": "a"}]);
        let metadata = json!({"name": "b", "namespace": "shop", "uid": "b", "ownerReferences": owners});
        let kinds = ServedKinds::default();
        let view = View::new(sources(&kinds, &[json!({"kind": "ConfigMap", "metadata": metadata})]));
        let delta = Delta { old: Some(owner("example.com/hold")), new: Some(owner(FOREGROUND_FINALIZER)) };
        let keys = affected_keys(&kinds, &kybern_client::typed::resource::<ConfigMap>(), &delta, &view);
        assert!(keys.iter().any(|key| key.name == "b"), "{keys:?}");
    }
}
