//! Evicts the pods whose devices have a NoExecute taint, and reports the progress in the status of DeviceTaintRules.
//!
//! Each pod has its own key, so that a rejected deletion does not delay other evictions.

pub(crate) mod extracts;
mod pods;
mod rules;

use crate::extracts::PodExtract;
use extracts::{CLAIMS_BY_POOL, ClaimExtract, SLICES_BY_POOL, SliceExtract};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceTaintRule, DeviceTaintRuleSpec, ResourceClaim, ResourceSlice};
use kybern_api::placement::NO_EXECUTE;
use kybern_client::store::{Delta, Item};
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::view::View;
use std::sync::Arc;

/// The `kind` of keys that refer to a pod instead of a rule.
const POD_KEY_KIND: &str = "pod";

/// Returns the definition of the controller.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "device-taint-eviction-controller",
        watches: vec![
            Watch::mapped::<DeviceTaintRule>(keys_for_rule),
            Watch::mapped::<ResourceClaim>(keys_for_claim).indexed(CLAIMS_BY_POOL),
            Watch::mapped::<ResourceSlice>(keys_for_slice).indexed(SLICES_BY_POOL).changes_only(),
            Watch::mapped::<Pod>(keys_for_pod).changes_only(),
        ],
        writes: vec![
            Access::to::<Pod>(&["delete"]),
            Access::subresource::<Pod>("status", &["patch", "update"]),
            Access::subresource::<DeviceTaintRule>("status", &["patch"]),
        ],
        initial_keys: Vec::new(),
        workers: 4,
        plan: Arc::new(|context, key| match key.kind.as_str() {
            POD_KEY_KIND => pods::plan(context, key),
            _ => rules::plan(context, key),
        }),
    }
}

/// Returns the rules with the effect NoExecute.
fn evicting_rules(view: &View) -> impl Iterator<Item = (&Item, &DeviceTaintRuleSpec)> {
    let rules =
        view.of::<DeviceTaintRule>().iter().filter_map(|item| Some((item, item.extract::<DeviceTaintRuleSpec>()?)));
    rules.filter(|(_, rule)| rule.taint.effect == NO_EXECUTE)
}

/// Returns the old and the new extract of an object, or nothing if they are equal.
fn changed_extracts<T: PartialEq + 'static>(delta: &Delta) -> Vec<&T> {
    let [old, new] = [&delta.old, &delta.new].map(|item| item.as_ref().and_then(Item::extract::<T>));
    if old == new { Vec::new() } else { old.into_iter().chain(new).collect() }
}

fn consumer_keys(claim: &ClaimExtract) -> impl Iterator<Item = Key> {
    claim
        .pods
        .iter()
        .map(|(name, _)| Key { kind: POD_KEY_KIND.into(), ..Key::new(claim.namespace.clone(), name.clone()) })
}

fn rule_keys(claim: &ClaimExtract, view: &View) -> Vec<Key> {
    evicting_rules(view).filter(|(_, rule)| claim.is_selected_by(rule)).map(|(item, _)| Key::of(item)).collect()
}

fn keys_for_rule(delta: &Delta, view: &View) -> Vec<Key> {
    let mut keys: Vec<Key> = delta.latest().map(Key::of).into_iter().collect();
    for rule in changed_extracts::<DeviceTaintRuleSpec>(delta).into_iter().filter(|r| r.taint.effect == NO_EXECUTE) {
        let claims = view.of::<ResourceClaim>().iter().filter_map(Item::extract::<ClaimExtract>);
        keys.extend(claims.filter(|claim| claim.is_selected_by(rule)).flat_map(consumer_keys));
    }
    keys
}

fn keys_for_claim(delta: &Delta, view: &View) -> Vec<Key> {
    let claims = changed_extracts::<ClaimExtract>(delta).into_iter();
    claims.flat_map(|claim| rule_keys(claim, view).into_iter().chain(consumer_keys(claim))).collect()
}

/// Returns the pods that use the slice's pool. A slice without taints matters too: it can replace an older generation.
fn keys_for_slice(delta: &Delta, view: &View) -> Vec<Key> {
    let slices = changed_extracts::<SliceExtract>(delta).into_iter();
    let claims = slices.flat_map(|slice| view.of::<ResourceClaim>().lookup(CLAIMS_BY_POOL, None, &slice.pool_key()));
    claims.filter_map(Item::extract::<ClaimExtract>).flat_map(consumer_keys).collect()
}

fn keys_for_pod(delta: &Delta, view: &View) -> Vec<Key> {
    let has_claims = |pod: &&Item| pod.extract::<PodExtract>().is_some_and(|pod| !pod.resource_claims.is_empty());
    let Some(pod) = delta.latest().filter(has_claims) else { return Vec::new() };
    let rules = pods::claims_of(view, pod).into_iter().flat_map(|claim| rule_keys(claim, view));
    rules.chain([Key { kind: POD_KEY_KIND.into(), ..Key::of(pod) }]).collect()
}
