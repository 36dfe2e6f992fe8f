//! Removes consumers that no longer use a claim, and releases the devices of claims without consumers.

use crate::controllers::storage::remove_finalizer;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use kybern_client::typed;
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{ObjectRef, Plan, Precondition, delete, patch_status};
use kybern_reconcile::view::{PlanContext, decode};

/// The finalizer that protects a claim with allocated devices. The scheduler adds it before it allocates devices. It is
/// only removed when the claim is deleted, because an earlier removal could race with the next allocation.
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<ResourceClaim>(&key.namespace, &key.name) else { return Ok(plan) };
    let status = decode::<ResourceClaim>(item)?.status.unwrap_or_default();
    let consumers = status.reserved_for.unwrap_or_default();
    let is_deleting = item.object.metadata.deletion_timestamp.is_some();
    let mut remaining_consumers = Vec::new();
    for consumer in &consumers {
        if may_still_use_claim(context, &key.namespace, consumer, &mut plan) {
            remaining_consumers.push(consumer);
        }
    }
    if remaining_consumers.len() < consumers.len()
        || is_deleting && remaining_consumers.is_empty() && status.allocation.is_some()
    {
        let status_patch = if remaining_consumers.is_empty() {
            json!({"reservedFor": null, "allocation": null, "devices": null})
        } else {
            json!({ "reservedFor": remaining_consumers })
        };
        plan.add_action(patch_status::<ResourceClaim>(&item.object, status_patch));
    } else if is_deleting && remaining_consumers.is_empty() {
        plan.add_action(remove_finalizer::<ResourceClaim>(item, FINALIZER));
    }
    if remaining_consumers.is_empty() && !is_deleting && is_owner_pod_done(context, key, item) {
        plan.add_action(delete(&typed::resource::<ResourceClaim>(), &item.object, None));
    }
    Ok(plan)
}

/// Returns true if a consumer may still use the claim. If its pod is not in the view, adds the precondition that the
/// pod does not exist on the API server either.
fn may_still_use_claim(
    context: &PlanContext<'_>,
    namespace: &str,
    consumer: &ResourceClaimConsumerReference,
    plan: &mut Plan,
) -> bool {
    if consumer.resource != "pods" || consumer.api_group.as_ref().is_some_and(|group| !group.is_empty()) {
        return true;
    }
    let Some(pod) = context.view.get::<Pod>(namespace, &consumer.name) else {
        let object = ObjectRef::typed::<Pod>(namespace, consumer.name.clone());
        plan.require(Precondition::Absent { object, uid: consumer.uid.clone().into() });
        return false;
    };
    pod.object.metadata.uid == consumer.uid && !super::is_pod_done(pod)
}

/// Returns true if the claim was created for a pod that no longer needs it. Returns false if the pod no longer exists,
/// because the garbage collector then deletes the claim.
fn is_owner_pod_done(context: &PlanContext<'_>, key: &Key, claim: &kybern_client::store::Item) -> bool {
    let Some(owner) = claim.object.metadata.controller().filter(|owner| owner.kind == "Pod") else { return false };
    let pod = context.view.get::<Pod>(&key.namespace, &owner.name);
    pod.is_some_and(|pod| pod.object.metadata.uid != owner.uid || super::is_pod_done(pod))
}
