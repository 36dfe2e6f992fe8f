//! Allocates devices for claims on one node. The result depends only on the claims, the classes, the node and the
//! device inventory.
//!
//! Requests are processed in order, and each takes the first matching devices. If a later request fails, other devices
//! are tried (backtracking), up to a limit. A device is skipped if an interchangeable one has already failed: otherwise
//! a node with ten identical devices would take millions of steps to reject a request for eleven.

use super::claim::{DeviceClass, DeviceRequest, ResourceClaim};
use super::inventory::{Inventory, Selector};
use crate::node::NodeInfo;
use k8s_openapi::api::resource::v1::DeviceConstraint;
use kybern_cel::value::Value;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of devices per claim.
const MAX_DEVICES_PER_CLAIM: usize = 32;
/// Maximum number of devices across all of a pod's claims.
const MAX_DEVICES_PER_POD: usize = 512;
/// Maximum number of choices that are tried on a node.
const MAX_STEPS: usize = 10_000;

const CANNOT_ALLOCATE_MESSAGE: &str = "cannot allocate all claims";
const TIMED_OUT_MESSAGE: &str = "timed out trying to allocate devices";

/// The choice of a device for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) claim: usize,
    /// The request's index in the claim.
    request: usize,
    /// The index of the alternative (a `firstAvailable` subrequest) in the request.
    alternative: usize,
    /// The device's index in the inventory.
    pub(crate) device: usize,
}

/// A request with the selectors of each of its alternatives.
#[derive(Debug)]
struct PreparedRequest {
    claim: usize,
    request: usize,
    selectors: Vec<Vec<Arc<Selector>>>,
}

/// Allocates devices for a pod's unallocated claims. The allocator is prepared once per pod and then used for every
/// node.
#[derive(Debug)]
pub(crate) struct Allocator<'a> {
    pub(crate) claims: Vec<Arc<ResourceClaim>>,
    pub(crate) inventory: &'a Inventory,
    requests: Vec<PreparedRequest>,
}

impl<'a> Allocator<'a> {
    /// Prepares the allocation of claims.
    ///
    /// # Errors
    /// If a class does not exist.
    pub(crate) fn new(
        claims: Vec<Arc<ResourceClaim>>,
        classes: &HashMap<SmolStr, DeviceClass>,
        inventory: &'a Inventory,
    ) -> Result<Self, String> {
        let selectors = |request: &DeviceRequest| {
            let (name, class) = (&request.name, &request.class);
            let class =
                classes.get(class).ok_or_else(|| format!("request {name}: device class {class} does not exist"))?;
            Ok(class.selectors.iter().chain(&request.selectors).map(|source| inventory.selector(source)).collect())
        };
        let mut requests = Vec::new();
        for (claim, resource_claim) in claims.iter().enumerate() {
            for (request, alternatives) in resource_claim.requests.iter().enumerate() {
                let selectors = alternatives.iter().map(selectors).collect::<Result<_, String>>()?;
                requests.push(PreparedRequest { claim, request, selectors });
            }
        }
        Ok(Self { claims, inventory, requests })
    }

    /// Returns the request, or the alternative within it, that a choice is for.
    pub(crate) fn request(&self, choice: Choice) -> &DeviceRequest {
        &self.claims[choice.claim].requests[choice.request][choice.alternative]
    }

    /// Chooses devices for all claims on a node.
    ///
    /// # Errors
    /// The reason why the claims cannot be allocated on the node.
    pub(crate) fn allocate(&self, node: &NodeInfo) -> Result<Vec<Choice>, String> {
        let mut search = AllocationSearch { allocator: self, node, choices: Vec::new(), steps: 0 };
        for request in &self.requests {
            if !search.may_succeed(request)? {
                return Err(CANNOT_ALLOCATE_MESSAGE.into());
            }
        }
        if search.allocate_from(0)? { Ok(search.choices) } else { Err(CANNOT_ALLOCATE_MESSAGE.into()) }
    }
}

struct AllocationSearch<'s, 'a> {
    allocator: &'s Allocator<'a>,
    node: &'s NodeInfo,
    choices: Vec<Choice>,
    steps: usize,
}

impl AllocationSearch<'_, '_> {
    /// Returns the devices that the node may be able to access, skipping the first `start_position` of them. Each item
    /// is `(position among these devices, index in the inventory)`.
    fn candidate_devices(&self, start_position: usize) -> impl Iterator<Item = (usize, usize)> + use<'_> {
        let [local, shared] = self.allocator.inventory.candidate_devices(self.node);
        local.iter().chain(shared).copied().enumerate().skip(start_position)
    }

    /// Returns true if a request could be satisfied if it were the only one.
    fn may_succeed(&self, request: &PreparedRequest) -> Result<bool, String> {
        for alternative in 0..request.selectors.len() {
            let count = self.device_request(request, alternative).count.unwrap_or(1);
            if self.has_candidates(request, alternative, 0, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if there are at least `count` free, matching devices for a request, not counting the node's first
    /// `start_position` candidate devices.
    fn has_candidates(
        &self,
        request: &PreparedRequest,
        alternative: usize,
        start_position: usize,
        count: usize,
    ) -> Result<bool, String> {
        let mut found_count = 0;
        for (_, device) in self.candidate_devices(start_position) {
            let choice = self.choice(request, alternative, device);
            found_count += usize::from(self.is_available(choice) && self.matches(request, choice)?);
            if found_count >= count {
                return Ok(true);
            }
        }
        Ok(found_count >= count)
    }

    fn choice(&self, request: &PreparedRequest, alternative: usize, device: usize) -> Choice {
        Choice { claim: request.claim, request: request.request, alternative, device }
    }
    fn device_request(&self, request: &PreparedRequest, alternative: usize) -> &DeviceRequest {
        self.allocator.request(self.choice(request, alternative, 0))
    }

    /// Returns true if the device in `choice` matches a request, whether or not the device is free.
    fn matches(&self, request: &PreparedRequest, choice: Choice) -> Result<bool, String> {
        let (inventory, spec) = (self.allocator.inventory, self.allocator.request(choice));
        let device = inventory.device(choice.device);
        if !device.nodes.contains(self.node) || !device.has_capacity(spec) {
            return Ok(false);
        }
        for selector in &request.selectors[choice.alternative] {
            let matches = inventory.matches(selector, choice.device);
            if !matches.map_err(|error| format!("request {}: {error}", spec.name))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns true if a device can be chosen in addition to the current choices.
    fn is_available(&self, choice: Choice) -> bool {
        let spec = self.allocator.request(choice);
        let is_in_use = !spec.admin_access && self.allocator.inventory.is_in_use(choice.device);
        let conflicts = |other: &Choice| {
            let is_same_request = || (other.claim, other.request) == (choice.claim, choice.request);
            let is_exclusive = || !spec.admin_access && !self.allocator.request(*other).admin_access;
            other.device == choice.device && (is_same_request() || is_exclusive())
        };
        !is_in_use
            && self.allocator.inventory.device(choice.device).is_usable_for(spec)
            && !self.choices.iter().any(conflicts)
            && self.allocator.claims[choice.claim].constraints.iter().all(|c| self.satisfies(c, choice))
    }

    /// Returns true if a constraint would still be satisfied after adding `choice`.
    fn satisfies(&self, constraint: &DeviceConstraint, choice: Choice) -> bool {
        if !is_constrained(constraint, &self.allocator.request(choice).name) {
            return true;
        }
        let (attribute_name, must_be_equal) = match (&constraint.match_attribute, &constraint.distinct_attribute) {
            (Some(attribute_name), _) => (attribute_name, true),
            (None, Some(attribute_name)) => (attribute_name, false),
            (None, None) => return false,
        };
        let attribute_value =
            |device: usize| self.allocator.inventory.device(device).selector_input.attribute(attribute_name);
        let Some(chosen_value) = attribute_value(choice.device) else { return false };
        let is_compatible = |other: &Value<'_>| chosen_value.equals(other).is_ok_and(|equal| equal == must_be_equal);
        let others = self.choices.iter().filter(|other| {
            other.claim == choice.claim && is_constrained(constraint, &self.allocator.request(**other).name)
        });
        others.into_iter().all(|other| attribute_value(other.device).is_some_and(is_compatible))
    }

    /// Returns true if two free devices are identical in every respect that matters to the pod's claims. If the
    /// allocation fails with one of them, it also fails with the other.
    fn is_interchangeable(&self, a: usize, b: usize) -> bool {
        let inventory = self.allocator.inventory;
        let attribute = |device: usize, name: &String| inventory.device(device).selector_input.attribute(name);
        let has_same_value = |name: &String| match (attribute(a, name), attribute(b, name)) {
            (Some(a), Some(b)) => a.equals(b).unwrap_or(false),
            (a, b) => a.is_none() && b.is_none(),
        };
        let constraints = self.allocator.claims.iter().flat_map(|claim| &claim.constraints);
        let mut attribute_names = constraints.flat_map(|c| c.match_attribute.iter().chain(&c.distinct_attribute));
        let is_usable = |request: &PreparedRequest, alternative: usize, device: usize| {
            let choice = self.choice(request, alternative, device);
            let is_device_usable = inventory.device(device).is_usable_for(self.allocator.request(choice));
            self.matches(request, choice).map(|matches| matches && is_device_usable)
        };
        let are_equally_usable = |request: &PreparedRequest| {
            (0..request.selectors.len()).all(|alternative| {
                let results = (is_usable(request, alternative, a), is_usable(request, alternative, b));
                matches!(results, (Ok(a), Ok(b)) if a == b)
            })
        };
        inventory.is_in_use(a) == inventory.is_in_use(b)
            && attribute_names.all(has_same_value)
            && self.allocator.requests.iter().all(are_equally_usable)
    }

    /// Allocates devices for the request at `request_index` and all later ones.
    fn allocate_from(&mut self, request_index: usize) -> Result<bool, String> {
        let allocator = self.allocator;
        let Some(request) = allocator.requests.get(request_index) else { return Ok(true) };
        for alternative in 0..request.selectors.len() {
            let is_allocated = match self.device_request(request, alternative).count {
                Some(count) => self.choose_devices(request_index, alternative, 0, count)?,
                None => self.choose_all_devices(request_index, alternative)?,
            };
            if is_allocated {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Chooses `count` more devices for the request at `request_index`, skipping the node's first `start_position`
    /// candidate devices. Then continues with the next request.
    fn choose_devices(
        &mut self,
        request_index: usize,
        alternative: usize,
        start_position: usize,
        count: usize,
    ) -> Result<bool, String> {
        if count == 0 {
            return self.allocate_from(request_index + 1);
        }
        let allocator = self.allocator;
        let request = &allocator.requests[request_index];
        if count > MAX_DEVICES_PER_CLAIM
            || (count > 1 && !self.has_candidates(request, alternative, start_position, count)?)
        {
            return Ok(false);
        }
        let [local, shared] = allocator.inventory.candidate_devices(self.node);
        let mut failed_devices: Vec<usize> = Vec::new();
        for (position, device) in local.iter().chain(shared).copied().enumerate().skip(start_position) {
            let choice = self.choice(request, alternative, device);
            if !self.is_available(choice) || !self.matches(request, choice)? {
                continue;
            }
            if failed_devices.iter().any(|failed_device| self.is_interchangeable(*failed_device, device)) {
                continue;
            }
            if !self.push_choice(choice)? {
                return Ok(false);
            }
            if self.choose_devices(request_index, alternative, position + 1, count - 1)? {
                return Ok(true);
            }
            self.choices.pop();
            failed_devices.push(device);
        }
        Ok(false)
    }

    /// Chooses all devices that match the request at `request_index`, then continues with the next request.
    fn choose_all_devices(&mut self, request_index: usize, alternative: usize) -> Result<bool, String> {
        let allocator = self.allocator;
        let request = &allocator.requests[request_index];
        let initial_len = self.choices.len();
        let [local, shared] = allocator.inventory.candidate_devices(self.node);
        let mut is_complete = !allocator.inventory.has_changing_pool(self.node);
        for device in local.iter().chain(shared).copied() {
            let choice = self.choice(request, alternative, device);
            if is_complete && self.matches(request, choice)? {
                is_complete = self.is_available(choice) && self.push_choice(choice)?;
            }
        }
        if is_complete && self.choices.len() > initial_len && self.allocate_from(request_index + 1)? {
            return Ok(true);
        }
        self.choices.truncate(initial_len);
        Ok(false)
    }

    /// Adds a choice. Returns false if the maximum number of devices is reached.
    fn push_choice(&mut self, choice: Choice) -> Result<bool, String> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(TIMED_OUT_MESSAGE.into());
        }
        let claim_devices = self.choices.iter().filter(|other| other.claim == choice.claim).count();
        if claim_devices >= MAX_DEVICES_PER_CLAIM || self.choices.len() >= MAX_DEVICES_PER_POD {
            return Ok(false);
        }
        self.choices.push(choice);
        Ok(true)
    }
}

/// Returns true if a constraint applies to a request: the constraint's `requests` list is empty, or it names the
/// request or its parent request.
fn is_constrained(constraint: &DeviceConstraint, request: &str) -> bool {
    let parent = request.split('/').next().unwrap_or_default();
    let names = constraint.requests.as_deref().unwrap_or_default();
    names.is_empty() || names.iter().any(|name| name == request || name == parent)
}
