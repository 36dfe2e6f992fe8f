//! Dynamic resource allocation (DRA): the cluster's devices, and the ResourceClaims through which pods request them.
//!
//! A device counts as in use as soon as a scheduling decision allocates it. Until the scheduler observes the updated
//! claim, the device is tracked as a pending allocation. From then on, it is tracked through the claim's status.

pub(crate) mod allocator;
pub(crate) mod claim;
mod extended;
mod inventory;
mod plan;
pub(crate) mod slice;
#[cfg(test)]
mod tests;

pub(crate) use plan::{ClaimPlan, PlannedClaim};

use crate::node::NodeInfo;
use crate::pod::{PodInfo, ResourceClaimRef};
use allocator::Allocator;
use claim::{DeviceClass, DeviceId, ResourceClaim};
use inventory::Inventory;
use kybern_client::store::NamespacedName;
use slice::Slice;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of pods that can use a claim at the same time.
const MAX_CONSUMERS: usize = 256;

/// Devices that a scheduling decision has allocated, but that are not yet in the claim's observed status.
#[derive(Debug)]
struct PendingAllocation {
    devices: Vec<DeviceId>,
    /// The revision at which the allocation was written to the claim. `None` until the write has finished.
    written_revision: Option<u64>,
}

/// The DeviceClasses, ResourceClaims and ResourceSlices, and the inventory of devices.
#[derive(Debug, Default)]
pub(crate) struct DeviceObjects {
    classes: HashMap<SmolStr, DeviceClass>,
    claims: HashMap<NamespacedName, Arc<ResourceClaim>>,
    slices: HashMap<SmolStr, Slice>,
    pending_allocations: HashMap<NamespacedName, PendingAllocation>,
    inventory: Inventory,
    /// True if slices have changed since the inventory was built.
    is_inventory_stale: bool,
}

impl DeviceObjects {
    /// Adds, replaces or removes a class.
    pub(crate) fn set_class(&mut self, name: SmolStr, class: Option<DeviceClass>) {
        match class {
            Some(class) => _ = self.classes.insert(name, class),
            None => _ = self.classes.remove(&name),
        }
    }
    /// Adds, replaces or removes a slice.
    pub(crate) fn set_slice(&mut self, name: SmolStr, slice: Option<Slice>) {
        match slice {
            Some(slice) => _ = self.slices.insert(name, slice),
            None => _ = self.slices.remove(&name),
        }
        self.is_inventory_stale = true;
    }
    /// Adds, replaces or removes a claim. Returns true if the claim had an allocation and no longer has one.
    pub(crate) fn set_claim(&mut self, name: NamespacedName, claim: Option<Arc<ResourceClaim>>) -> bool {
        let has_devices = claim.as_ref().is_some_and(|claim| claim.allocation.is_some());
        let is_deleted = claim.is_none();
        let revision = claim.as_ref().map_or(u64::MAX, |claim| claim.revision);
        claim.iter().flat_map(|claim| claim.devices_in_use()).for_each(|id| self.inventory.acquire(id));
        let old = match claim {
            Some(claim) => self.claims.insert(name.clone(), claim),
            None => self.claims.remove(&name),
        };
        old.iter().flat_map(|claim| claim.devices_in_use()).for_each(|id| self.inventory.release(id));
        let is_observed =
            |p: &PendingAllocation| p.written_revision.is_some_and(|written_revision| revision >= written_revision);
        if is_deleted || self.pending_allocations.get(&name).is_some_and(is_observed) {
            self.drop_pending_allocation(&name);
        }
        !has_devices && old.is_some_and(|old| old.allocation.is_some())
    }
    fn drop_pending_allocation(&mut self, name: &NamespacedName) {
        let pending = self.pending_allocations.remove(name);
        pending.iter().flat_map(|pending| &pending.devices).for_each(|id| self.inventory.release(id));
    }

    /// Rebuilds the inventory if slices have changed. Called before a scheduling decision.
    pub(crate) fn rebuild_inventory_if_stale(&mut self) {
        if std::mem::take(&mut self.is_inventory_stale) {
            self.inventory.rebuild(self.slices.values());
        }
    }

    /// Returns the claims that a pod uses, or the reason why the pod cannot be scheduled now.
    pub(crate) fn claims_of(&self, pod: &PodInfo) -> Result<Vec<Arc<ResourceClaim>>, String> {
        let mut claims: Vec<Arc<ResourceClaim>> = Vec::new();
        for claim_ref in &pod.resource_claims {
            let claim = self.usable_claim(pod, claim_ref)?;
            // A pod can use a claim under several names.
            if claims.iter().all(|other| other.name != claim.name) {
                claims.push(claim);
            }
        }
        Ok(claims)
    }
    fn usable_claim(&self, pod: &PodInfo, claim_ref: &ResourceClaimRef) -> Result<Arc<ResourceClaim>, String> {
        let (namespace, pod_name) = (&pod.name.namespace, &pod.name.name);
        if claim_ref.name.is_empty() {
            return Err(format!("pod \"{namespace}/{pod_name}\": ResourceClaim not created yet"));
        }
        let name = NamespacedName::new(namespace.clone(), claim_ref.name.clone());
        let Some(claim) = self.claims.get(&name) else {
            return Err(format!("resourceclaim.resource.k8s.io \"{}\" not found", claim_ref.name));
        };
        if claim.deleting {
            return Err(format!("resourceclaim \"{}\" is being deleted", claim_ref.name));
        }
        if claim_ref.created_for_pod && claim.owner != pod.uid {
            return Err(format!(
                "ResourceClaim {namespace}/{} was not created for pod {namespace}/{pod_name} (pod is not owner)",
                claim_ref.name
            ));
        }
        if claim.allocation.is_none() && self.pending_allocations.contains_key(&name) {
            return Err(format!("resource claim {namespace}/{} is in the process of being allocated", claim_ref.name));
        }
        if claim.allocation.is_some()
            && !claim.is_reserved_for_pod(&pod.uid)
            && claim.consumer_uids.len() >= MAX_CONSUMERS
        {
            return Err("resourceclaim in use".into());
        }
        Ok(Arc::clone(claim))
    }

    /// Returns the allocator for the claims that have no devices yet.
    pub(crate) fn allocator(&self, claims: &[Arc<ResourceClaim>]) -> Result<Allocator<'_>, String> {
        let unallocated = claims.iter().filter(|claim| claim.allocation.is_none()).cloned().collect();
        Allocator::new(unallocated, &self.classes, &self.inventory)
    }

    /// Returns the claim updates that are necessary before the pod can be bound to this node.
    pub(crate) fn plan_claims(&self, pod: &PodInfo, node: &NodeInfo) -> ClaimPlan {
        let mut claims = self.claims_of(pod).unwrap_or_default();
        claims.extend(self.extended_claim(pod, node));
        let Ok(allocator) = self.allocator(&claims) else { return ClaimPlan::default() };
        let choices = allocator.allocate(node).unwrap_or_default();
        let mut planned_claims = plan::allocations(&allocator, &choices, &self.classes, node);
        let needs_reservation =
            |claim: &&Arc<ResourceClaim>| claim.allocation.is_some() && !claim.is_reserved_for_pod(&pod.uid);
        planned_claims.extend(claims.iter().filter(needs_reservation).map(PlannedClaim::reservation));
        ClaimPlan(planned_claims)
    }
    /// Marks a plan's devices as in use before the plan is written, by recording them as pending allocations.
    pub(crate) fn assume(&mut self, plan: &ClaimPlan) {
        for planned_claim in plan.0.iter().filter(|planned_claim| planned_claim.allocation.is_some()) {
            planned_claim.devices.iter().for_each(|id| self.inventory.acquire(id));
            let pending = PendingAllocation { devices: planned_claim.devices.clone(), written_revision: None };
            self.pending_allocations.insert(planned_claim.claim.name.clone(), pending);
        }
    }
    /// Records the outcome of writing a plan. `revisions` has the revisions of the updated claims, in the order of the
    /// plan. The allocations that were not written are released.
    pub(crate) fn finish_allocation(&mut self, plan: &ClaimPlan, revisions: &[u64]) {
        for (index, planned_claim) in
            plan.0.iter().enumerate().filter(|(_, planned_claim)| planned_claim.allocation.is_some())
        {
            let name = &planned_claim.claim.name;
            // If the claim is not among the observed claims, it has normally been deleted. The exception is a planned
            // claim without a UID: the scheduler has only just created it, so its first watch event may not have
            // arrived yet.
            let revision_if_missing = if planned_claim.claim.uid.is_empty() { 0 } else { u64::MAX };
            let observed_revision = self.claims.get(name).map_or(revision_if_missing, |claim| claim.revision);
            match revisions.get(index) {
                Some(revision) if *revision > observed_revision => {
                    if let Some(pending) = self.pending_allocations.get_mut(name) {
                        pending.written_revision = Some(*revision);
                    }
                }
                _ => self.drop_pending_allocation(name),
            }
        }
    }

    /// Returns a claim that restricts an unschedulable pod to particular nodes through its allocation, and that no
    /// other pod uses.
    pub(crate) fn stranded_claim(&self, pod: &PodInfo) -> Option<Arc<ResourceClaim>> {
        let claims = self.claims_of(pod).ok()?;
        let is_stranded = |claim: &Arc<ResourceClaim>| {
            let is_tied_to_nodes = claim.allocation.as_ref().is_some_and(|allocation| allocation.nodes.is_some());
            is_tied_to_nodes && claim.consumer_uids.iter().all(|uid| *uid == pod.uid)
        };
        claims.into_iter().find(is_stranded)
    }
}
