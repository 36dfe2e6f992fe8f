//! Rolls a Deployment back to the revision in its `deprecated.deployment.rollback.to` annotation.

use super::Rollout;
use super::annotations::{HASH_LABEL, ROLLBACK_TO, restore_from_replica_set};
use super::sets::{DecodedSet, same_template};
use k8s_openapi::api::apps::v1::Deployment;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{EventRecord, Plan, patch_object, reference};

const ROLLED_BACK: &str = "DeploymentRollback";
const REVISION_NOT_FOUND: &str = "DeploymentRollbackRevisionNotFound";
const TEMPLATE_UNCHANGED: &str = "DeploymentRollbackTemplateUnchanged";

impl Rollout<'_> {
    /// Returns the revision that the annotation asks for. A value that is not a number is ignored.
    pub(super) fn requested_rollback(&self) -> Option<i64> {
        self.deployment.metadata.annotations.as_ref()?.get(ROLLBACK_TO)?.parse().ok()
    }

    /// Restores the template of `revision`, or of the previous revision if it is 0. The annotation is removed even if
    /// there is nothing to restore.
    pub(super) fn roll_back(&self, revision: i64) -> Result<Plan, Error> {
        // The current template needs its revision first, because that determines which revision is the previous one.
        let mut plan = if self.sets.new.is_some() { self.update_new_set()? } else { self.create_new_set()? };
        if !plan.is_empty() {
            return Ok(plan);
        }
        let mut updated = self.deployment.clone();
        let (reason, message) = self.restore_revision(&mut updated, revision);
        updated.metadata.annotations.get_or_insert_default().remove(ROLLBACK_TO);
        plan.add_action(patch_object(&self.deployment, &updated, "")?);
        plan.add_event(EventRecord {
            involved_object: reference::<Deployment>(&self.item.object),
            warning: reason != ROLLED_BACK,
            reason: reason.into(),
            message,
        });
        Ok(plan)
    }

    /// Copies a revision's template and annotations to `deployment`. Returns the reason and message for the event.
    fn restore_revision(&self, deployment: &mut Deployment, revision: i64) -> (&'static str, String) {
        let revision = if revision == 0 { self.sets.max_old_revision() } else { revision };
        if revision == 0 {
            return (REVISION_NOT_FOUND, "Unable to find last revision.".into());
        }
        let Some(set) = self.sets.all().find(|set| set.revision() == revision) else {
            return (REVISION_NOT_FOUND, "Unable to find the revision to rollback to.".into());
        };
        let name = &self.item.object.metadata.name;
        if same_template(set.template(), self.sets.new.as_ref().and_then(DecodedSet::template)) {
            let message = format!("The rollback revision contains the same template as current deployment \"{name}\"");
            return (TEMPLATE_UNCHANGED, message);
        }
        let mut template = set.template().cloned().unwrap_or_default();
        if let Some(labels) = template.metadata.as_mut().and_then(|metadata| metadata.labels.as_mut()) {
            labels.remove(HASH_LABEL);
        }
        deployment.spec.template = template;
        restore_from_replica_set(deployment, &set.object);
        (ROLLED_BACK, format!("Rolled back deployment \"{name}\" to revision {revision}"))
    }
}
