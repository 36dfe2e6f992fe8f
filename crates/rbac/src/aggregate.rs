//! Computes the rules of aggregated ClusterRoles. Reading and writing the objects is left to the aggregation
//! controller.

use crate::rules::{Rule, rules_of};
use kybern_api::object::ObjectMeta;
use kybern_json::Value;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Selector {
    match_labels: Option<BTreeMap<String, String>>,
    match_expressions: Option<Vec<SelectorRequirement>>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct SelectorRequirement {
    key: String,
    operator: String,
    values: Option<Vec<String>>,
}

impl Selector {
    fn matches(&self, metadata: &ObjectMeta) -> bool {
        let labels_match = self.match_labels.iter().flatten().all(|(key, value)| metadata.label(key) == Some(value));
        labels_match && self.match_expressions.iter().flatten().all(|e| e.matches(metadata))
    }
}

impl SelectorRequirement {
    fn matches(&self, metadata: &ObjectMeta) -> bool {
        let label_value = metadata.label(&self.key);
        let is_listed = || label_value.is_some_and(|v| self.values.iter().flatten().any(|value| value == v));
        match self.operator.as_str() {
            "In" => is_listed(),
            "NotIn" => !is_listed(),
            "Exists" => label_value.is_some(),
            "DoesNotExist" => label_value.is_none(),
            _ => false,
        }
    }
}

/// Returns the rules of the aggregated ClusterRole `role`, which is called `role_name`: the rules of all other
/// ClusterRoles that match one of its selectors, ordered by role name and without duplicates. Returns `None` if the
/// role has no aggregation rule.
pub fn aggregate_rules(role: &Value, role_name: &str, others: &[(&ObjectMeta, Value)]) -> Option<Vec<Rule>> {
    let selectors = role.pointer("/aggregationRule/clusterRoleSelectors")?;
    let selectors = Vec::<Selector>::deserialize(selectors).ok()?;
    let mut matching_roles: Vec<&(&ObjectMeta, Value)> = others
        .iter()
        .filter(|(metadata, _)| {
            metadata.name != role_name && selectors.iter().any(|selector| selector.matches(metadata))
        })
        .collect();
    matching_roles.sort_by(|a, b| a.0.name.cmp(&b.0.name));
    let mut rules: Vec<Rule> = Vec::new();
    for rule in matching_roles.into_iter().flat_map(|(_, role)| rules_of(role)) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    Some(rules)
}
