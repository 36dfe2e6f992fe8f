//! Sets how long each node may cache Secrets and ConfigMaps. The time grows with the number of nodes.

use crate::extracts::{NodeExtract, TTL_ANNOTATION};
use k8s_openapi::api::core::v1::Node;
use kybern_client::store::{Delta, Item};
use kybern_client::transport::STRATEGIC_MERGE_PATCH;
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Action, ObjectRef, Plan};
use kybern_reconcile::view::{PlanContext, View};
use std::sync::Arc;

/// Entries of the form (minimum node count, maximum node count, TTL in seconds). The ranges overlap, so that the TTL
/// does not flap when the number of nodes is near a boundary.
const TTL_BOUNDARIES: [(usize, usize, &str); 5] =
    [(0, 100, "0"), (90, 500, "15"), (450, 1000, "30"), (900, 2000, "60"), (1800, usize::MAX, "300")];

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "ttl-controller",
        watches: vec![Watch::mapped::<Node>(keys_for_node)],
        writes: vec![Access::to::<Node>(&["update", "patch"])],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(plan),
    }
}

fn keys_for_node(delta: &Delta, view: &View) -> Vec<Key> {
    let node_count = view.of::<Node>().len();
    let needs_update =
        |i: &Item| i.extract::<NodeExtract>().is_some_and(|extract| desired_ttl(extract, node_count).is_some());
    match (&delta.old, &delta.new) {
        (Some(_), Some(new)) => needs_update(new).then(|| Key::of(new)).into_iter().collect(),
        // A node was added or removed. The other nodes are only affected if the node count crosses a boundary.
        _ if TTL_BOUNDARIES
            .iter()
            .any(|(min, max, _)| *min == node_count + 1 || *max == node_count.saturating_sub(1)) =>
        {
            view.of::<Node>().iter().filter(|i| needs_update(i)).map(Key::of).collect()
        }
        _ => delta.new.iter().filter(|i| needs_update(i)).map(Key::of).collect(),
    }
}

/// Returns the new TTL for a node, or None if its current TTL is valid for this number of nodes.
fn desired_ttl(extract: &NodeExtract, node_count: usize) -> Option<&'static str> {
    let is_in_range = |(min, max, _): &&(usize, usize, &str)| (*min..=*max).contains(&node_count);
    let current = extract.ttl.as_deref();
    if TTL_BOUNDARIES.iter().filter(is_in_range).any(|(_, _, seconds)| current == Some(*seconds)) {
        return None;
    }
    TTL_BOUNDARIES.iter().find(is_in_range).map(|(_, _, seconds)| *seconds)
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let node_count = context.view.of::<Node>().len();
    let Some(item) = context.view.get::<Node>("", &key.name) else { return Ok(plan) };
    if let Some(seconds) = item.extract::<NodeExtract>().and_then(|extract| desired_ttl(extract, node_count)) {
        plan.add_action(Action::Patch {
            to: ObjectRef::typed::<Node>("", key.name.clone()),
            subresource: "",
            media_type: STRATEGIC_MERGE_PATCH,
            patch: json!({"metadata": {"annotations": {TTL_ANNOTATION: seconds}}}),
        });
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ttl_is_unchanged_in_overlapping_ranges() {
        let with_ttl = |ttl: &str| NodeExtract { ttl: Some(ttl.into()), ..NodeExtract::default() };
        assert_eq!(desired_ttl(&NodeExtract::default(), 3), Some("0"));
        assert_eq!((desired_ttl(&with_ttl("0"), 95), desired_ttl(&with_ttl("15"), 95)), (None, None));
        assert_eq!((desired_ttl(&with_ttl("0"), 101), desired_ttl(&with_ttl("15"), 89)), (Some("15"), Some("0")));
        assert_eq!(desired_ttl(&with_ttl("x"), 5000), Some("300"));
    }
}
