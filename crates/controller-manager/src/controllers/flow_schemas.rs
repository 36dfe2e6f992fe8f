//! Sets the Dangling condition on FlowSchemas. The condition is True if the priority level that a FlowSchema refers to
//! does not exist.

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, PriorityLevelConfiguration};
use kybern_client::store::Delta;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Plan, patch_object};
use kybern_reconcile::view::{PlanContext, View};
use std::sync::Arc;

const DANGLING: &str = "Dangling";

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "flow-schema-controller",
        watches: vec![
            Watch::primary::<FlowSchema>(),
            Watch::mapped::<PriorityLevelConfiguration>(keys_for_priority_level),
        ],
        writes: vec![Access::subresource::<FlowSchema>("status", &["update", "patch"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

/// Returns the keys of all FlowSchemas if a priority level was created or deleted. This is cheap, because there are few
/// FlowSchemas.
fn keys_for_priority_level(delta: &Delta, view: &View) -> Vec<Key> {
    let is_created_or_deleted = delta.old.is_none() || delta.new.is_none();
    if is_created_or_deleted { view.of::<FlowSchema>().iter().map(Key::of).collect() } else { Vec::new() }
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(stored) = context.view.find::<FlowSchema>("", &key.name)? else { return Ok(plan) };
    let priority_level = stored.spec.priority_level_configuration.name.clone();
    let exists = context.view.get::<PriorityLevelConfiguration>("", &priority_level).is_some();
    let (status, reason, message_suffix) =
        if exists { ("False", "Found", "and it exists") } else { ("True", "NotFound", "but there is no such object") };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named \"{priority_level}\" {message_suffix}"
    );
    let mut updated = stored.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    let index = conditions.iter().position(|c| c.type_ == DANGLING);
    let old = index.map(|p| conditions.remove(p)).unwrap_or_default();
    let is_unchanged = old.status.as_deref() == Some(status);
    let last_transition_time = old.last_transition_time.filter(|_| is_unchanged).unwrap_or_else(|| context.time());
    conditions.push(FlowSchemaCondition {
        type_: DANGLING.into(),
        status: Some(status.into()),
        reason: Some(reason.into()),
        message: Some(message),
        last_transition_time: Some(last_transition_time),
    });
    plan.add_action(patch_object(&stored, &updated, "status")?);
    Ok(plan)
}
