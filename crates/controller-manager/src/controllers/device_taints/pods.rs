//! Deletes a pod once it no longer tolerates a NoExecute taint on one of its devices.

use super::evicting_rules;
use super::extracts::{AllocatedDevice, ClaimExtract, current_slices};
use crate::disruption_target;
use crate::extracts::PodExtract;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use kybern_api::placement::NO_EXECUTE;
use kybern_client::store::Item;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{EventRecord, Plan, delete, reference};
use kybern_reconcile::view::{PlanContext, View, decode};
use smol_str::SmolStr;
use std::time::Duration;

/// Maximum time until a pending eviction is checked again. A toleration can be longer than a timer allows.
const MAX_WAIT: Duration = Duration::from_secs(3600);

/// Plans the eviction of a pod. While the eviction is pending, the key remembers the pod's UID.
pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let pod = context.view.get::<Pod>(&key.namespace, &key.name);
    let Some(pod) = pod.filter(|pod| is_evictable(pod)) else { return Ok(plan) };
    let node = pod.extract::<PodExtract>().map(|pod| &pod.node);
    let devices = claims_of(context.view, pod).into_iter().flat_map(|claim| &claim.devices);
    match devices.filter_map(|device| eviction_time(context, device, node)).min() {
        Some(time) if time <= context.now => {
            let (reason, message) =
                ("DeletionByDeviceTaintManager", "Device Taint manager: deleting due to NoExecute taint");
            plan.add_action(disruption_target::mark(context, &decode::<Pod>(pod)?, reason, message)?);
            plan.add_event(event(pod, "Marking for deletion"));
            plan.add_action(delete(&typed::resource::<Pod>(), &pod.object, None));
        }
        Some(time) => {
            plan.remember(Some(pod.object.metadata.uid.clone()));
            plan.requeue_at(time, context.now);
            plan.requeue_after(MAX_WAIT);
        }
        None if context.memory.get::<Option<SmolStr>>().as_ref() == Some(&pod.object.metadata.uid) => {
            plan.add_event(event(pod, "Cancelling deletion"));
        }
        None => {}
    }
    Ok(plan)
}

/// Returns true if a pod has a node, has not finished and is not being deleted.
pub(super) fn is_evictable(pod: &Item) -> bool {
    pod.object.metadata.deletion_timestamp.is_none()
        && pod.extract::<PodExtract>().is_some_and(|pod| !pod.node.is_empty() && !pod.phase.is_terminal())
}

/// Returns the claims that a pod refers to and that are reserved for it.
pub(super) fn claims_of<'a>(view: &'a View, pod: &Item) -> Vec<&'a ClaimExtract> {
    let metadata = &pod.object.metadata;
    let names = pod.extract::<PodExtract>().into_iter().flat_map(|pod| pod.resource_claims.iter());
    let claims =
        names.filter_map(|name| view.get::<ResourceClaim>(&metadata.namespace, name)?.extract::<ClaimExtract>());
    claims.filter(|claim| claim.pods.iter().any(|(_, uid)| *uid == metadata.uid)).collect()
}

/// Returns the earliest time at which a taint from the device's slice or from a rule evicts its pods on `node`.
fn eviction_time(context: &PlanContext<'_>, device: &AllocatedDevice, node: Option<&SmolStr>) -> Option<Timestamp> {
    let published = current_slices(context.view, &device.pool_key(), node).into_iter().flat_map(|slice| &slice.devices);
    let own_taints = published.filter(|(name, _)| *name == device.name).flat_map(|(_, taints)| taints);
    let rules = evicting_rules(context.view).filter(|(_, rule)| device.is_selected_by(rule));
    let taints = own_taints.filter(|taint| taint.effect == NO_EXECUTE).chain(rules.map(|(_, rule)| &rule.taint));
    taints.filter_map(|taint| device.eviction_time(taint, context.now)).min()
}

fn event(pod: &Item, message: &str) -> EventRecord {
    let involved_object = reference::<Pod>(&pod.object);
    EventRecord {
        involved_object,
        warning: false,
        reason: "DeviceTaintManagerEviction".into(),
        message: message.into(),
    }
}
