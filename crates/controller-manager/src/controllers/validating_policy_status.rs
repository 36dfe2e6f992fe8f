//! Type-checks the expressions of ValidatingAdmissionPolicies against the schemas of the kinds in their rules, and
//! writes warnings into the policies' status.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kybern_api::kind::KindDef;
use kybern_api::kinds;
use kybern_api::tree::{self, list, text};
use kybern_client::store::{Delta, Item};
use kybern_extensions::kind::custom_kind;
use kybern_extensions::policy::type_check;
use kybern_json::{Value, json};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_status};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::sync::Arc;

/// Returns the definition of the controller.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "validatingadmissionpolicy-status-controller",
        watches: vec![
            Watch::primary::<ValidatingAdmissionPolicy>(),
            Watch::mapped::<CustomResourceDefinition>(affected_policies),
        ],
        writes: vec![Access::subresource::<ValidatingAdmissionPolicy>("status", &["get", "patch", "update"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

/// Returns the plural and the group of a definition, which make up its name.
fn plural_and_group(definition: &Item) -> (&str, &str) {
    definition.object.metadata.name.split_once('.').unwrap_or_default()
}

/// Returns the keys of the policies that mention a changed definition's group. Searching their text is cheaper than
/// decoding them, and finding too many does no harm.
fn affected_policies(delta: &Delta, view: &View) -> Vec<Key> {
    let Some((_, group)) = delta.latest().map(plural_and_group) else { return Vec::new() };
    let mentions_group = |policy: &Item| String::from_utf8_lossy(&policy.object.bytes.unpack()).contains(group);
    view.matching_keys::<ValidatingAdmissionPolicy>("", &mentions_group)
}

/// Returns all served versions of the custom resources that a policy may name in its rules or as its parameter.
fn custom_kinds(view: &View, policy: &Value) -> Vec<Arc<KindDef>> {
    let parameter_group = text(policy, "spec.paramKind.apiVersion").split_once('/').map(|(group, _)| group);
    let is_named = |definition: &&Item| {
        let (plural, group) = plural_and_group(definition);
        let has = |rule: &Value, field: &str, name: &str| list(rule, field).iter().any(|item| item == name);
        let mut rules = list(policy, "spec.matchConstraints.resourceRules").iter();
        parameter_group == Some(group)
            || rules.any(|rule| has(rule, "apiGroups", group) && has(rule, "resources", plural))
    };
    let definitions = view.of::<CustomResourceDefinition>().iter().filter(is_named);
    // The API server does not serve a definition that cannot be decoded either.
    definitions
        .filter_map(|definition| custom_kind(&definition.object.bytes.to_bytes()).ok()?)
        .flat_map(|kind| kind.defs)
        .collect()
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<ValidatingAdmissionPolicy>("", &key.name) else { return Ok(plan) };
    let policy: Value = decode(item)?;
    let custom_kinds = custom_kinds(context.view, &policy);
    let kinds: Vec<&KindDef> = kinds::table().iter().chain(custom_kinds.iter().map(Arc::as_ref)).collect();
    let warnings = type_check(&policy, &kinds).into_iter();
    let warnings: Vec<Value> =
        warnings.map(|warning| json!({"fieldRef": warning.field_ref, "warning": warning.warning})).collect();
    let generation = tree::int(&policy, "metadata.generation").unwrap_or_default();
    let is_observed = generation <= tree::int(&policy, "status.observedGeneration").unwrap_or_default();
    // A definition can arrive or change after the policy, so its warnings can change within a generation.
    if is_observed && (custom_kinds.is_empty() || warnings == list(&policy, "status.typeChecking.expressionWarnings")) {
        return Ok(plan);
    }
    // In a merge patch, null removes the warnings from an earlier generation.
    let warnings = if warnings.is_empty() { Value::Null } else { warnings.into() };
    let status = json!({"observedGeneration": generation, "typeChecking": {"expressionWarnings": warnings}});
    plan.add_action(patch_status::<ValidatingAdmissionPolicy>(&item.object, status));
    Ok(plan)
}
