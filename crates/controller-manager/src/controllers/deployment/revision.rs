//! Creates and updates a Deployment's new ReplicaSet (the one with the current template), and assigns revision numbers.

use super::status::Progress;
use super::{Rollout, annotations};
use crate::hash::short_hash;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_api::meta::names::SUBDOMAIN_MAX;
use kybern_client::transport::MERGE_PATCH;
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{
    Action, ObjectRef, OutcomeEvents, Plan, controller_reference, create, patch_object, reference,
};
use std::collections::BTreeMap;

impl Rollout<'_> {
    /// Creates the ReplicaSet for the current template.
    pub(super) fn create_new_set(&self) -> Result<Plan, Error> {
        let name = set_name(&self.item.object.metadata.name, &template_hash(&self.deployment)?);
        if self.context.view.get::<ReplicaSet>(&self.item.object.metadata.namespace, &name).is_some() {
            // The existing ReplicaSet belongs to another owner, or to another template with the same hash. Increment
            // the collision count, which changes the hash.
            return self.increment_collision_count();
        }
        let size = self.new_set_replicas();
        let mut plan = Plan::none();
        if let Some(error) = self.context.failure {
            plan.extend(self.update_status(&Progress::CreateFailed(name.clone(), error.to_owned()))?);
        }
        plan.add_action(create(&self.build_new_set(&name, size)?, Some(self.create_events(&name)))?);
        if size > 0 {
            plan.add_event(self.scaling_event(&name, 0, size));
        }
        if self.context.failure.is_none() {
            plan.extend(self.update_status(&Progress::CreatedNewSet(name))?);
        }
        plan.extend(self.patch_revision(self.sets.max_old_revision() + 1));
        Ok(plan)
    }

    /// Updates the new ReplicaSet's annotations and its `minReadySeconds`.
    pub(super) fn update_new_set(&self) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(new) = &self.sets.new else { return Ok(plan) };
        let mut updated = new.object.clone();
        annotations::annotate_new_replica_set(&mut updated, &self.deployment, self.sets.max_old_revision() + 1);
        updated.spec.min_ready_seconds = self.deployment.spec.min_ready_seconds;
        plan.add_action(patch_object(&new.object, &updated, "")?);
        Ok(plan)
    }

    /// Copies the revision of the newest ReplicaSet to the Deployment.
    pub(super) fn update_revision(&self) -> Plan {
        let Some(new) = &self.sets.new else { return Plan::none() };
        self.patch_revision(new.revision().max(self.sets.max_old_revision() + 1))
    }

    /// Sets the Deployment's revision annotation. This is the last write in a plan. It has no precondition, because the
    /// preceding status update has changed the resourceVersion. It goes through the status subresource, so that it does
    /// not count as a spec change.
    fn patch_revision(&self, revision: i64) -> Plan {
        let mut plan = Plan::none();
        if annotations::revision(self.deployment.metadata.annotations.as_ref()) != revision {
            let metadata = &self.item.object.metadata;
            plan.add_action(Action::Patch {
                to: ObjectRef::typed::<Deployment>(metadata.namespace.clone(), metadata.name.clone()),
                subresource: "status",
                media_type: MERGE_PATCH,
                patch: json!({"metadata": {"annotations": {annotations::REVISION: revision.to_string()}}}),
            });
        }
        plan
    }

    fn increment_collision_count(&self) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let mut updated = self.deployment.clone();
        let status = updated.status.get_or_insert_with(DeploymentStatus::default);
        status.collision_count = Some(status.collision_count.unwrap_or(0).saturating_add(1));
        plan.add_action(patch_object(&self.deployment, &updated, "status")?);
        Ok(plan)
    }

    fn build_new_set(&self, name: &str, replicas: i32) -> Result<ReplicaSet, Error> {
        let hash = template_hash(&self.deployment)?;
        let spec = self.deployment.spec.clone();
        let mut template = spec.template;
        let labels = template.metadata.get_or_insert_with(ObjectMeta::default).labels.get_or_insert_with(BTreeMap::new);
        labels.insert(annotations::HASH_LABEL.into(), hash.clone());
        let labels = labels.clone();
        let mut selector = spec.selector;
        selector.match_labels.get_or_insert_with(BTreeMap::new).insert(annotations::HASH_LABEL.into(), hash);
        let mut set = ReplicaSet {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace: Some(self.item.object.metadata.namespace.to_string()),
                labels: Some(labels),
                owner_references: Some(vec![controller_reference::<Deployment>(&self.item.object)]),
                ..ObjectMeta::default()
            },
            spec: ReplicaSetSpec {
                replicas: Some(replicas),
                min_ready_seconds: spec.min_ready_seconds,
                selector,
                template: Some(template),
            },
            status: None,
        };
        annotations::annotate_new_replica_set(&mut set, &self.deployment, self.sets.max_old_revision() + 1);
        annotations::set_replicas_annotations(&mut set, self.desired_replicas(), self.max_replicas());
        Ok(set)
    }

    fn create_events(&self, name: &str) -> OutcomeEvents {
        OutcomeEvents {
            involved_object: reference::<Deployment>(&self.item.object),
            // Success needs no event of its own, because the first ScalingReplicaSet event reports the creation.
            on_success: ("", String::new()),
            on_failure: ("ReplicaSetCreateError", format!("Failed to create new replica set \"{name}\": ")),
        }
    }
}

/// Returns the name of a ReplicaSet: the Deployment's name, shortened if necessary, followed by the hash.
fn set_name(deployment: &str, hash: &str) -> String {
    let prefix: String = deployment.chars().take(SUBDOMAIN_MAX - hash.len() - 1).collect();
    format!("{}-{hash}", prefix.trim_end_matches('.'))
}

/// Returns a short hash of the current template and the collision count.
fn template_hash(deployment: &Deployment) -> Result<String, Error> {
    let template = kybern_json::to_value(&deployment.spec.template).map_err(Error::Encode)?;
    Ok(short_hash(&template, deployment.status.as_ref().and_then(|s| s.collision_count)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_shortened_to_fit_the_hash() {
        assert_eq!(set_name("web", "bcd"), "web-bcd");
        assert_eq!(set_name(&"a".repeat(253), "bcd"), format!("{}-bcd", "a".repeat(249)));
        assert_eq!(set_name(&format!("{}.com", "a".repeat(248)), "bcd"), format!("{}-bcd", "a".repeat(248)));
    }
}
