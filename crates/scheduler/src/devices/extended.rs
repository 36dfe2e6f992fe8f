//! Extended resources that are backed by a DeviceClass. A node without a device plugin for such a resource can provide
//! it through a claim, which is created once the pod has been placed on that node.

use super::allocator::Allocator;
use super::budget::Budget;
use super::claim::{DeviceRequest, ResourceClaim};
use super::{DeviceArgs, DeviceObjects};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use kybern_client::store::NamespacedName;
use smol_str::{SmolStr, format_smolstr};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// Prefix of the implicit extended resource name that every class has. The class name follows it.
const CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// Maximum number of characters from a pod's name that are used in the name of its claim.
const MAX_POD_NAME_CHARS: usize = 200;
/// Maximum number of subrequests in `firstAvailable`.
const MAX_ALTERNATIVES: usize = 8;

/// Returns true if a node has a device plugin for a resource. When a plugin is removed, its resource stays in
/// `allocatable` with an amount of 0.
fn has_device_plugin(node: &NodeInfo, resource: &SmolStr) -> bool {
    node.allocatable.get(resource).is_some_and(|amount| *amount > 0)
}

/// Returns the name of the claim for a pod's extended resources. The name is the same on every scheduling attempt.
fn claim_name(pod: &PodInfo) -> SmolStr {
    // Pod names are ASCII.
    let name = pod.name.name.get(..MAX_POD_NAME_CHARS).unwrap_or(&pod.name.name).trim_end_matches(['.', '-']);
    let uid_prefix = pod.uid.split('-').next().unwrap_or_default();
    format_smolstr!("{name}-extended-resources-{uid_prefix}")
}

impl DeviceObjects {
    /// Returns the name of the class that backs an extended resource.
    pub(crate) fn class_for_extended_resource(&self, resource: &str) -> Option<&SmolStr> {
        if !resource.contains('/') {
            return None;
        }
        let declaring_classes = self.classes.iter().filter(|(_, class)| class.extended_resource == resource);
        // If several classes declare this extended resource, the newest wins. Ties go to the class whose name sorts
        // first.
        let newest_class = declaring_classes.max_by_key(|(name, class)| (class.created_at, Reverse(*name)));
        let implicit_class = || self.classes.get_key_value(resource.strip_prefix(CLASS_PREFIX)?);
        newest_class.or_else(implicit_class).map(|(name, _)| name)
    }

    /// Returns the claim for the extended resources that a pod needs and that the node has no device plugin for. The
    /// claim does not exist in the API yet, so it has no UID.
    pub(super) fn extended_claim(&self, pod: &PodInfo, node: &NodeInfo) -> Option<Arc<ResourceClaim>> {
        let mut requests: Vec<Vec<DeviceRequest>> = Vec::new();
        let extended_requests = pod.template.extended_requests.iter();
        for extended_request in extended_requests.filter(|request| !has_device_plugin(node, &request.resource)) {
            let Some(class) = self.class_for_extended_resource(&extended_request.resource) else { continue };
            let request = DeviceRequest {
                name: extended_request.claim_request.clone(),
                class: class.clone(),
                selectors: Vec::new(),
                count: Some(extended_request.count),
                admin_access: false,
                tolerations: Vec::new(),
                capacity: Vec::new(),
            };
            // An init container may share a request with a later container, so each request is added only once.
            if requests.iter().flatten().all(|existing| existing.name != request.name) {
                requests.push(vec![request]);
            }
        }
        let claim = ResourceClaim {
            name: NamespacedName::new(pod.name.namespace.clone(), claim_name(pod)),
            uid: SmolStr::default(),
            revision: 0,
            deleting: false,
            owner: pod.uid.clone(),
            finalizers: Vec::new(),
            requests,
            constraints: Vec::new(),
            configuration: Vec::new(),
            allocation: None,
            consumer_uids: Vec::new(),
            reserved_for: Vec::new(),
        };
        (!claim.requests.is_empty()).then(|| Arc::new(claim))
    }

    /// Prepares the allocation of a pod's claims and extended resources.
    ///
    /// # Errors
    /// If a class does not exist, or the claims are too large.
    pub(crate) fn node_allocator<'a>(
        &'a self,
        pod: &'a PodInfo,
        claims: &[Arc<ResourceClaim>],
        args: DeviceArgs,
    ) -> Result<NodeAllocator<'a>, String> {
        let budget = Rc::new(Budget::new(args.filter_timeout));
        let class_backed_resources = pod.template.extended_requests.iter().map(|extended| &extended.resource);
        let class_backed_resources: BTreeSet<&SmolStr> =
            class_backed_resources.filter(|resource| self.class_for_extended_resource(resource).is_some()).collect();
        // The default node has no device plugins, so its claim covers all of these resources.
        let all_claims = claims.iter().cloned().chain(self.extended_claim(pod, &NodeInfo::default()));
        let with_extended = Allocator::new(self, &all_claims.collect::<Vec<_>>(), &budget)?;
        let without_extended =
            if class_backed_resources.is_empty() { None } else { Some(Allocator::new(self, claims, &budget)?) };
        Ok(NodeAllocator {
            devices: self,
            pod,
            claims: claims.to_vec(),
            class_backed_resources,
            with_extended,
            without_extended,
        })
    }
}

/// Allocates devices for a pod's claims, and for those extended resources that a node has no device plugin for.
pub(crate) struct NodeAllocator<'a> {
    devices: &'a DeviceObjects,
    pod: &'a PodInfo,
    claims: Vec<Arc<ResourceClaim>>,
    /// The pod's extended resources that are backed by a DeviceClass.
    class_backed_resources: BTreeSet<&'a SmolStr>,
    /// The allocator for nodes that have a device plugin for none of the `class_backed_resources`.
    with_extended: Allocator<'a>,
    /// The allocator for nodes that have device plugins for all `class_backed_resources`. `None` if there are no such
    /// resources.
    without_extended: Option<Allocator<'a>>,
}

impl NodeAllocator<'_> {
    /// Returns true if the pod needs no devices on any node.
    pub(crate) fn needs_no_devices(&self) -> bool {
        self.claims.is_empty() && self.with_extended.claims.is_empty()
    }

    /// Checks that the devices can be allocated on a node. Returns the node's score.
    ///
    /// # Errors
    /// The reason why the allocation fails.
    pub(crate) fn check_node(&self, node: &NodeInfo) -> Result<usize, String> {
        let budget = &self.with_extended.budget;
        budget.start_node();
        let device_plugin_count =
            self.class_backed_resources.iter().filter(|resource| has_device_plugin(node, resource)).count();
        match &self.without_extended {
            Some(without_extended) if device_plugin_count == self.class_backed_resources.len() => {
                score(without_extended, node)
            }
            Some(_) if device_plugin_count > 0 => {
                budget.spend(self.pod.template.extended_requests.len() * self.with_extended.requests.len())?;
                let claims = self.claims.iter().cloned().chain(self.devices.extended_claim(self.pod, node));
                score(&Allocator::new(self.devices, &claims.collect::<Vec<_>>(), budget)?, node)
            }
            _ => score(&self.with_extended, node),
        }
    }
}

/// Allocates devices on a node. Each request with alternatives scores 8 points for its first one, 7 for its second one,
/// and so on.
fn score(allocator: &Allocator<'_>, node: &NodeInfo) -> Result<usize, String> {
    let mut choices = allocator.allocate(node)?;
    choices.dedup_by_key(|choice| (choice.alternative.claim, choice.alternative.request));
    let subrequests = choices.iter().filter(|choice| allocator.spec(choice.alternative).name.contains('/'));
    Ok(subrequests.map(|choice| MAX_ALTERNATIVES.saturating_sub(choice.alternative.rank)).sum())
}
