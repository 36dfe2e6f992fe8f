//! Sets the rules of ClusterRoles that aggregate others (`aggregationRule`).

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use kybern_api::meta::selector::Selector;
use kybern_client::store::{Delta, Item};
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_object};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::sync::Arc;

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "clusterrole-aggregation-controller",
        watches: vec![Watch::mapped::<ClusterRole>(keys_for_role)],
        // The verb `escalate` is required to grant permissions that the controller does not have itself.
        writes: vec![Access::to::<ClusterRole>(&["escalate", "get", "list", "patch", "update", "watch"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

/// Returns the keys of all aggregated roles, because the changed role may be part of any of them. There are only a few.
fn keys_for_role(_: &Delta, view: &View) -> Vec<Key> {
    let is_aggregated = |i: &&Item| decode::<ClusterRole>(i).is_ok_and(|r| r.aggregation_rule.is_some());
    view.of::<ClusterRole>().iter().filter(is_aggregated).map(Key::of).collect()
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(role) = context.view.find::<ClusterRole>("", &key.name)? else { return Ok(plan) };
    let Some(selectors) = role.aggregation_rule.as_ref().map(|a| a.cluster_role_selectors.clone().unwrap_or_default())
    else {
        return Ok(plan);
    };
    let mut rules: Vec<PolicyRule> = Vec::new();
    for selector in &selectors {
        let tree = typed::to_value(selector).map_err(Error::Encode)?;
        let selector = Selector::from_object(Some(&tree)).map_err(Error::Invalid)?;
        let candidates = context.view.of::<ClusterRole>().iter().filter(|i| i.object.metadata.name != key.name);
        for source in candidates.filter(|i| selector.matches(&*i.object.metadata)) {
            for rule in decode::<ClusterRole>(source)?.rules.into_iter().flatten() {
                if !rules.contains(&rule) {
                    rules.push(rule);
                }
            }
        }
    }
    let updated = ClusterRole { rules: (!rules.is_empty()).then_some(rules), ..role.clone() };
    plan.add_action(patch_object(&role, &updated, "")?);
    Ok(plan)
}
