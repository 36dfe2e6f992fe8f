//! Controller references: adopts objects that match a controller's selector, and releases those that no longer match.

use crate::extracts::SelectorExtract;
use crate::indexes::BY_SELECTED_LABEL;
use k8s_openapi::Resource as Kind;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kybern_api::meta::selector::Selector;
use kybern_api::object::{Object, OwnerRef};
use kybern_client::store::{Delta, Item, label_hash};
use kybern_client::transport::MERGE_PATCH;
use kybern_json::json;
use kybern_reconcile::def::{Key, Watch};
use kybern_reconcile::plan::{Action, ObjectRef, Plan, Precondition, controller_reference};
use kybern_reconcile::view::View;
use smol_str::SmolStr;

/// Returns the objects of kind `K` that `owner` (of kind `O`) controls and that match `selector`. Also returns a plan
/// that adopts matching orphans and releases controlled objects that no longer match.
pub(crate) fn claim_objects<'a, K: Kind, O: Kind>(
    view: &'a View,
    owner: &'a Object,
    selector: &Selector,
) -> (Vec<&'a Item>, Plan) {
    claim_matching::<K, O>(view, owner, |object| selector.matches(&*object.metadata))
}

/// Like [`claim_objects`], but takes a predicate instead of a selector.
pub(crate) fn claim_matching<'a, K: Kind, O: Kind>(
    view: &'a View,
    owner: &'a Object,
    matches: impl Fn(&Object) -> bool,
) -> (Vec<&'a Item>, Plan) {
    let (mut controlled_items, mut releases) = (Vec::new(), Vec::new());
    for item in owned_in_namespace::<K>(view, owner) {
        if item.object.metadata.controller().is_none_or(|c| c.uid != owner.metadata.uid) {
            continue;
        }
        if matches(&item.object) {
            controlled_items.push(item);
        } else if item.object.metadata.deletion_timestamp.is_none() && owner.metadata.deletion_timestamp.is_none() {
            let other_owners = item
                .object
                .metadata
                .owner_references
                .iter()
                .filter(|o| o.uid != owner.metadata.uid)
                .map(owner_reference)
                .collect();
            releases.push(set_owners::<K>(&item.object, other_owners));
        }
    }
    let adoptions = adopt_orphans::<K, O>(view, owner, matches);
    let mut plan = Plan::none();
    if !adoptions.is_empty() {
        plan.require(Precondition::Alive {
            object: ObjectRef::typed::<O>(owner.metadata.namespace.clone(), owner.metadata.name.clone()),
            uid: owner.metadata.uid.clone(),
        });
        plan.add_batch(adoptions);
    }
    (controlled_items, Plan::independent([Plan::batch(releases), plan]))
}

/// Returns the objects of kind `K` that name `owner` as an owner. References from other namespaces are invalid.
pub(crate) fn owned_in_namespace<'a, K: Kind>(view: &'a View, owner: &'a Object) -> impl Iterator<Item = &'a Item> {
    let owned = view.of::<K>().owned_by(&owner.metadata.uid);
    owned.filter(move |item| item.object.metadata.namespace == owner.metadata.namespace)
}

fn adopt_orphans<K: Kind, O: Kind>(view: &View, owner: &Object, matches: impl Fn(&Object) -> bool) -> Vec<Action> {
    if owner.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let orphans = view.of::<K>().orphans(&owner.metadata.namespace);
    orphans
        .filter(|item| item.object.metadata.deletion_timestamp.is_none() && matches(&item.object))
        .map(|item| {
            let others = item.object.metadata.owner_references.iter().filter(|o| o.uid != owner.metadata.uid);
            let mut owners: Vec<OwnerReference> = others.map(owner_reference).collect();
            owners.push(controller_reference::<O>(owner));
            set_owners::<K>(&item.object, owners)
        })
        .collect()
}

/// Returns an action that sets an object's owner references. The action fails if the object has changed in the
/// meantime.
pub(crate) fn set_owners<K: Kind>(object: &Object, owners: Vec<OwnerReference>) -> Action {
    let meta = json!({"ownerReferences": owners, "resourceVersion": object.revision.to_string()});
    Action::Patch {
        to: ObjectRef::typed::<K>(object.metadata.namespace.clone(), object.metadata.name.clone()),
        subresource: "",
        media_type: MERGE_PATCH,
        patch: json!({"metadata": meta}),
    }
}

/// Converts an owner reference to its API type.
pub(crate) fn owner_reference(owner: &OwnerRef) -> OwnerReference {
    OwnerReference {
        api_version: owner.api_version.to_string(),
        kind: owner.kind.to_string(),
        name: owner.name.to_string(),
        uid: owner.uid.to_string(),
        controller: owner.controller.then_some(true),
        block_owner_deletion: owner.block_owner_deletion.then_some(true),
    }
}

/// Watches `K`. A change enqueues the object's controller of kind `O`. If the object has no controller and is new,
/// was just released or has new labels, the change enqueues every `O` whose selector matches it.
pub(crate) fn watch_claimed<K: Kind, O: Kind>() -> Watch {
    let owner_watch = Watch::owned::<K, O>();
    Watch::mapped::<K>(move |delta: &Delta, view: &View| {
        let mut keys = (owner_watch.keys)(delta, view);
        if let Some(orphan) = newly_adoptable(delta) {
            keys.extend(keys_selecting::<O>(view, &orphan.object));
        }
        keys
    })
    .changes_only()
}

/// Returns the changed object if it has no controller and the change may allow a controller to adopt it.
fn newly_adoptable(delta: &Delta) -> Option<&Item> {
    let orphan = delta.new.as_ref().filter(|item| item.object.metadata.controller().is_none())?;
    let was_adoptable = delta.old.as_ref().is_some_and(|old| {
        let (before, after) = (&old.object.metadata, &orphan.object.metadata);
        before.controller().is_none() && before.uid == after.uid && before.labels == after.labels
    });
    (!was_adoptable).then_some(orphan)
}

/// Returns the keys of all objects of kind `O` in `object`'s namespace whose selector matches `object`'s labels.
/// The watch of `O` must keep the index [`BY_SELECTED_LABEL`].
pub(crate) fn keys_selecting<O: Kind>(view: &View, object: &Object) -> Vec<Key> {
    let (store, metadata) = (view.of::<O>(), &*object.metadata);
    if store.is_empty() {
        return Vec::new();
    }
    let hashes = metadata.labels.iter().map(|(key, value)| label_hash(key, value)).chain([SmolStr::default()]);
    let candidates = hashes.flat_map(|hash| store.lookup(BY_SELECTED_LABEL, Some(&metadata.namespace), &hash));
    let selects_object = |item: &&Item| item.extract::<SelectorExtract>().is_some_and(|s| s.0.matches(metadata));
    let mut keys: Vec<Key> = candidates.filter(selects_object).map(Key::of).collect();
    keys.sort();
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::Value;

    fn item(metadata: Value) -> Item {
        let json = json!({ "metadata": metadata }).to_string();
        Item { object: kybern_client::codec::parse_object(json.as_bytes()).expect("an object"), extract: None }
    }

    #[test]
    fn an_orphan_is_offered_for_adoption_only_if_it_is_new_released_or_relabelled() {
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": "o", "uid": "x", "controller": true});
        for (old_metadata, expected) in [
            (None, true),
            (Some(json!({"uid": "other"})), true),
            (Some(json!({"uid": "u", "ownerReferences": [owner]})), true),
            (Some(json!({"uid": "u", "labels": {"app": "web"}})), true),
            (Some(json!({"uid": "u", "annotations": {"note": "a"}})), false),
        ] {
            let delta = Delta { old: old_metadata.clone().map(item), new: Some(item(json!({"uid": "u"}))) };
            assert_eq!(newly_adoptable(&delta).is_some(), expected, "{old_metadata:?}");
        }
    }
}
