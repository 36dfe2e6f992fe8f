//! The PersistentVolumeClaims of a StatefulSet's pods. Each is created before its pod and outlives it, unless
//! `persistentVolumeClaimRetentionPolicy` says to delete it with the pod or the StatefulSet.

use super::identity::{claim_name, pod_name};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kybern_api::object::{Object, OwnerRef};
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, OutcomeEvents, controller_reference, create, reference};
use kybern_reconcile::view::PlanContext;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// Manages the claims of one StatefulSet.
pub(super) struct ClaimManager<'a> {
    pub(super) context: &'a PlanContext<'a>,
    pub(super) owner: &'a Object,
    pub(super) set: &'a StatefulSet,
}

/// The state of the claims that a new pod needs.
pub(super) enum ClaimReadiness {
    /// The pod can be created after these actions have created its missing claims.
    Ready(Vec<Action>),
    /// The pod cannot be created yet, because one of its claims is being deleted. Holds the message for the event.
    Blocked(String),
}

impl<'a> ClaimManager<'a> {
    fn claim_templates(&self) -> &'a [PersistentVolumeClaim] {
        self.set.spec.volume_claim_templates.as_deref().unwrap_or_default()
    }
    fn claim_names_with_templates(&self, ordinal: i64) -> impl Iterator<Item = (SmolStr, &'a PersistentVolumeClaim)> {
        let set_name = self.owner.metadata.name.clone();
        self.claim_templates()
            .iter()
            .map(move |t| (claim_name(t.metadata.name.as_deref().unwrap_or_default(), &set_name, ordinal), t))
    }
    fn find_claim(&self, name: &str) -> Option<&'a Item> {
        self.context.view.get::<PersistentVolumeClaim>(&self.owner.metadata.namespace, name)
    }

    /// Determines which claims must be created before the pod with this ordinal.
    pub(super) fn prepare_claims(&self, ordinal: i64) -> Result<ClaimReadiness, Error> {
        let mut create_actions = Vec::new();
        for (name, template) in self.claim_names_with_templates(ordinal) {
            match self.find_claim(&name) {
                None => create_actions.push(self.create_claim(&name, template, ordinal)?),
                Some(claim)
                    if claim.object.metadata.deletion_timestamp.is_some() || self.has_stale_owner(claim, ordinal) =>
                {
                    return Ok(ClaimReadiness::Blocked(format!("pvc {name} is being deleted")));
                }
                Some(_) => {}
            }
        }
        Ok(ClaimReadiness::Ready(create_actions))
    }

    /// Returns true if the claim is owned by an earlier pod with this ordinal, so the garbage collector will delete it.
    fn has_stale_owner(&self, claim: &Item, ordinal: i64) -> bool {
        let pod = pod_name(&self.owner.metadata.name, ordinal);
        self.deletes_claims_on_scale_down()
            && claim.object.metadata.owner_references.iter().any(|o| refers_to::<Pod>(o, &pod))
    }

    fn create_claim(&self, name: &str, template: &PersistentVolumeClaim, ordinal: i64) -> Result<Action, Error> {
        let selector_labels = self.set.spec.selector.match_labels.clone().unwrap_or_default();
        let mut labels = template.metadata.labels.clone().unwrap_or_default();
        labels.extend(selector_labels);
        let mut owners = template.metadata.owner_references.clone().unwrap_or_default();
        // If the claim has another controller, that controller determines its lifetime.
        if self.deletes_claims_with_set() && !owners.iter().any(|owner| owner.controller == Some(true)) {
            owners.push(controller_reference::<StatefulSet>(self.owner));
        }
        let claim = PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace: Some(self.owner.metadata.namespace.to_string()),
                labels: (!labels.is_empty()).then_some(labels),
                annotations: template.metadata.annotations.clone(),
                finalizers: template.metadata.finalizers.clone(),
                owner_references: (!owners.is_empty()).then_some(owners),
                ..ObjectMeta::default()
            },
            spec: template.spec.clone(),
            status: None,
        };
        create(&claim, Some(self.create_events(ordinal)))
    }

    fn create_events(&self, ordinal: i64) -> OutcomeEvents {
        let set_name = &self.owner.metadata.name;
        let pod = pod_name(set_name, ordinal);
        OutcomeEvents {
            involved_object: reference::<StatefulSet>(self.owner),
            on_success: ("SuccessfulCreate", format!("create Claim {{}} Pod {pod} in StatefulSet {set_name} success")),
            on_failure: (
                "FailedCreate",
                format!("create Claim {{}} for Pod {pod} in StatefulSet {set_name} failed error: "),
            ),
        }
    }

    /// Updates the owner references on a pod's claims according to the retention policy. `in_range` is false if the
    /// pod's ordinal is outside the StatefulSet's range, which means that a scale-down is removing the pod.
    pub(super) fn update_owners(&self, pod: &Object, ordinal: i64, in_range: bool) -> Vec<Action> {
        let claims = self.claim_names_with_templates(ordinal).filter_map(|(name, _)| self.find_claim(&name));
        let claims = claims.filter(|c| c.object.metadata.deletion_timestamp.is_none());
        claims
            .filter_map(|claim| {
                let owners = self.desired_owners(&claim.object, pod, in_range)?;
                Some(crate::controller_refs::set_owners::<PersistentVolumeClaim>(&claim.object, owners))
            })
            .collect()
    }

    /// Returns the new owner references of a claim, or None if they are unchanged.
    fn desired_owners(&self, claim: &Object, pod: &Object, in_range: bool) -> Option<Vec<OwnerReference>> {
        let (set, current_owners) = (&self.owner.metadata, &claim.metadata.owner_references);
        let is_set_or_pod =
            |o: &&OwnerRef| refers_to::<StatefulSet>(o, &set.name) || refers_to::<Pod>(o, &pod.metadata.name);
        // The claim of an earlier set or pod with the same name is left to the garbage collector.
        if current_owners.iter().filter(is_set_or_pod).any(|o| o.uid != set.uid && o.uid != pod.metadata.uid) {
            return None;
        }
        let other_owners: Vec<&OwnerRef> = current_owners.iter().filter(|o| !is_set_or_pod(o)).collect();
        // If the claim has another controller, that controller determines its lifetime.
        let can_own = !other_owners.iter().any(|o| o.controller);
        let owned_by_pod = can_own && self.deletes_claims_on_scale_down() && !in_range;
        let owned_by_set = can_own && self.deletes_claims_with_set() && !owned_by_pod;
        let mut desired_by_uid: BTreeMap<&str, OwnerReference> = BTreeMap::new();
        if owned_by_pod {
            desired_by_uid.insert(&pod.metadata.uid, controller_reference::<Pod>(pod));
        }
        if owned_by_set {
            desired_by_uid.insert(&set.uid, controller_reference::<StatefulSet>(self.owner));
        }
        let own_references: Vec<&OwnerRef> = current_owners.iter().filter(is_set_or_pod).collect();
        let is_desired = |o: &&OwnerRef| o.controller && desired_by_uid.contains_key(o.uid.as_str());
        if own_references.len() == desired_by_uid.len() && own_references.iter().all(is_desired) {
            return None;
        }
        Some(
            other_owners
                .into_iter()
                .map(crate::controller_refs::owner_reference)
                .chain(desired_by_uid.into_values())
                .collect(),
        )
    }

    fn is_delete_policy(
        &self,
        select_field: fn(&k8s_openapi::api::apps::v1::StatefulSetPersistentVolumeClaimRetentionPolicy) -> Option<&str>,
    ) -> bool {
        let policy = self.set.spec.persistent_volume_claim_retention_policy.as_ref();
        policy.and_then(select_field) == Some("Delete")
    }
    fn deletes_claims_on_scale_down(&self) -> bool {
        self.is_delete_policy(|p| p.when_scaled.as_deref())
    }
    fn deletes_claims_with_set(&self) -> bool {
        self.is_delete_policy(|p| p.when_deleted.as_deref())
    }
}

fn refers_to<K: k8s_openapi::Resource>(owner: &OwnerRef, name: &str) -> bool {
    owner.api_version == K::API_VERSION && owner.kind == K::KIND && owner.name == name
}
