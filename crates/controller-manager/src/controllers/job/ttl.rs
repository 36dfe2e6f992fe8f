//! Deletes finished Jobs after their `ttlSecondsAfterFinished`.

use super::outcome::is_finished;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use kybern_client::write::{DeleteOptions, Propagation};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Action, ObjectRef, Plan};
use kybern_reconcile::view::{PlanContext, decode};
use std::sync::Arc;

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "ttl-after-finished-controller",
        watches: vec![Watch::primary::<Job>()],
        writes: vec![Access::to::<Job>(&["delete"])],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(plan),
    }
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Job>(&key.namespace, &key.name) else { return Ok(plan) };
    if item.object.metadata.deletion_timestamp.is_some() {
        return Ok(plan);
    }
    match expiry(&decode(item)?) {
        None => {}
        Some(at) if at > context.now => plan.requeue_at(at, context.now),
        Some(_) => {
            let options = DeleteOptions {
                uid: Some(item.object.metadata.uid.to_string()),
                // The revision is a precondition, because the TTL may have been extended in the meantime.
                revision: Some(item.object.revision),
                propagation: Some(Propagation::Foreground),
                ..DeleteOptions::default()
            };
            let to = ObjectRef::typed::<Job>(key.namespace.clone(), key.name.clone());
            plan.add_action(Action::Delete { to, options, events: None });
        }
    }
    Ok(plan)
}

/// Returns the time at which a finished Job expires, or `None` if the Job is still active or has no TTL.
fn expiry(job: &Job) -> Option<Timestamp> {
    let ttl = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let status = job.status.as_ref().filter(|s| is_finished(s))?;
    let is_terminal = |c: &&k8s_openapi::api::batch::v1::JobCondition| {
        matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True"
    };
    let finish_time = status.conditions.iter().flatten().find(is_terminal)?.last_transition_time.as_ref()?;
    finish_time.0.checked_add(SignedDuration::from_secs(ttl.into())).ok()
}
