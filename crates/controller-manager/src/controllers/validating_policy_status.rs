//! Type-checks the expressions of ValidatingAdmissionPolicies against the schemas of the kinds in their rules, and
//! writes warnings into the policies' status.

use crate::kinds::ServedKinds;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use kybern_api::kind::KindDef;
use kybern_api::tree;
use kybern_extensions::policy::type_check;
use kybern_json::{Value, json};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_status};
use kybern_reconcile::view::{PlanContext, decode};
use std::sync::Arc;
use tokio::sync::watch;

/// Returns the definition of the controller. `custom_kinds` holds the custom resources that are being served.
pub(crate) fn def(custom_kinds: watch::Receiver<Arc<[Arc<KindDef>]>>) -> ControllerDef {
    ControllerDef {
        name: "validatingadmissionpolicy-status-controller",
        watches: vec![Watch::primary::<ValidatingAdmissionPolicy>()],
        writes: vec![Access::subresource::<ValidatingAdmissionPolicy>("status", &["get", "patch", "update"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(move |context, key| {
            let kinds = ServedKinds::new(custom_kinds.borrow().clone(), Arc::default());
            plan(context, key, &kinds)
        }),
    }
}

fn plan(context: &PlanContext<'_>, key: &Key, kinds: &ServedKinds) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<ValidatingAdmissionPolicy>("", &key.name) else { return Ok(plan) };
    let policy: Value = decode(item)?;
    let generation = tree::int(&policy, "metadata.generation").unwrap_or_default();
    if generation <= tree::int(&policy, "status.observedGeneration").unwrap_or_default() {
        return Ok(plan);
    }
    let warnings = type_check(&policy, &kinds.all().collect::<Vec<_>>()).into_iter();
    let warnings: Vec<Value> =
        warnings.map(|warning| json!({"fieldRef": warning.field_ref, "warning": warning.warning})).collect();
    // In a merge patch, null removes the warnings from an earlier generation.
    let warnings = if warnings.is_empty() { Value::Null } else { warnings.into() };
    let status = json!({"observedGeneration": generation, "typeChecking": {"expressionWarnings": warnings}});
    plan.add_action(patch_status::<ValidatingAdmissionPolicy>(&item.object, status));
    Ok(plan)
}
