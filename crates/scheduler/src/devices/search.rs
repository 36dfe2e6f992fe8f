//! Searches for a combination of devices that satisfies all of a pod's requests on one node.
//!
//! Requests are processed in order, and each takes the first matching devices. If a later request fails, other devices
//! are tried (backtracking). A device is skipped if an interchangeable one has already failed: otherwise a node with ten
//! identical devices would take millions of steps to reject a request for eleven. Every loop is charged to the
//! allocator's budget.

use super::allocator::{Allocator, Alternative, CANNOT_ALLOCATE_MESSAGE, Choice, MAX_DEVICES_PER_POD};
use super::inventory::{Charge, Occupancy};
use super::pool::PoolProblem;
use crate::node::NodeInfo;
use kybern_api::meta::quantity::Quantity;
use std::collections::BTreeMap;

/// Maximum number of devices per claim.
const MAX_DEVICES_PER_CLAIM: usize = 32;
/// The cost, in steps, of comparing an attribute of two devices.
const STEPS_PER_ATTRIBUTE: usize = 6;
/// The number of earlier choices whose scan counts as one step.
const CHOICES_PER_STEP: usize = 16;

const INVALID_POOLS_MESSAGE: &str = "invalid resource pools were encountered";

/// Returns the choices for all requests, or the reason why there are none.
pub(super) fn run<'a>(allocator: &'a Allocator<'a>, node: &NodeInfo) -> Result<Vec<Choice<'a>>, String> {
    let (devices, problems) = (allocator.inventory.devices_of(node), allocator.inventory.pool_problems(node));
    let knows_all_devices = problems.is_empty();
    let mut search =
        Search { allocator, devices: &devices, knows_all_devices, choices: Vec::new(), charged: BTreeMap::new() };
    if search.is_each_request_feasible()? && search.allocate_from(0)? {
        return Ok(search.choices);
    }
    let has_invalid_pool = problems.contains(&PoolProblem::Invalid);
    Err(if has_invalid_pool { INVALID_POOLS_MESSAGE } else { CANNOT_ALLOCATE_MESSAGE }.into())
}

struct Search<'a, 'd> {
    allocator: &'a Allocator<'a>,
    /// The devices that the node can access.
    devices: &'d [usize],
    /// False if the node can access an incomplete or invalid pool.
    knows_all_devices: bool,
    choices: Vec<Choice<'a>>,
    /// The amounts that the choices take from the inventory's balances.
    charged: BTreeMap<usize, Quantity>,
}

impl<'a> Search<'a, '_> {
    /// Returns true if each request could be satisfied if it were the only one.
    fn is_each_request_feasible(&self) -> Result<bool, String> {
        'requests: for alternatives in &self.allocator.requests {
            for alternative in alternatives {
                if self.has_candidates(
                    alternative,
                    self.devices,
                    self.allocator.spec(alternative).count.unwrap_or(1),
                )? {
                    continue 'requests;
                }
            }
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns true if at least `count` of `devices` could be the next choice for a request.
    fn has_candidates(
        &self,
        alternative: &'a Alternative,
        mut devices: &[usize],
        count: usize,
    ) -> Result<bool, String> {
        for _ in 0..count {
            if self.next_candidate(alternative, &mut devices)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the first available device that matches a request, and advances `devices` past it.
    fn next_candidate(
        &self,
        alternative: &'a Alternative,
        devices: &mut &[usize],
    ) -> Result<Option<Choice<'a>>, String> {
        self.allocator.budget.spend(1)?;
        while let Some(device) = devices.split_off_first() {
            let choice = Choice { alternative, device: *device };
            if self.is_free(choice)? && self.allocator.matches(choice)? && self.fits(choice)? {
                return Ok(Some(choice));
            }
        }
        Ok(None)
    }

    /// Returns true unless another claim or choice has exclusive use of the device.
    fn is_free(&self, choice: Choice<'_>) -> Result<bool, String> {
        self.allocator.budget.spend(1 + self.choices.len() / CHOICES_PER_STEP)?;
        let entry = &self.allocator.inventory.entries[choice.device];
        let is_admin = self.allocator.spec(choice.alternative).admin_access;
        if entry.occupancy == Occupancy::Exclusive && !is_admin {
            return Ok(false);
        }
        let conflicts = |other: &Choice<'_>| {
            other.device == choice.device && (!is_admin || other.alternative.claim == choice.alternative.claim)
        };
        Ok((entry.device.is_shareable || !self.choices.iter().any(conflicts)) && self.allocator.is_usable(choice)?)
    }

    /// Returns true if the balances and the claim's constraints allow a choice in addition to the current ones.
    fn fits(&self, choice: Choice<'_>) -> Result<bool, String> {
        let charges = self.charges(choice);
        self.allocator.budget.spend(charges.len())?;
        let is_covered = |(index, amount): &Charge| {
            let charged = self.charged.get(index).copied().unwrap_or(Quantity::ZERO);
            *amount <= self.allocator.inventory.balances[*index] - charged
        };
        Ok(charges.iter().all(is_covered) && self.satisfies_constraints(choice)?)
    }

    /// Returns the amounts that adding a choice would consume. Only the first share of a device consumes its counters.
    fn charges(&self, choice: Choice<'_>) -> Vec<Charge> {
        let entry = &self.allocator.inventory.entries[choice.device];
        let consumes =
            |other: &Choice<'_>| other.device == choice.device && !self.allocator.spec(other.alternative).admin_access;
        let mut charges = self.capacity_charges(choice);
        if consumes(&choice) && entry.occupancy == Occupancy::Free && !self.choices.iter().any(consumes) {
            charges.extend_from_slice(&entry.counters);
        }
        charges
    }

    /// Returns the capacity that a choice consumes. The device must match the request.
    fn capacity_charges(&self, choice: Choice<'_>) -> Vec<Charge> {
        let (entry, spec) = (&self.allocator.inventory.entries[choice.device], self.allocator.spec(choice.alternative));
        if spec.admin_access || !entry.device.is_shareable {
            return Vec::new();
        }
        let amounts = entry.device.consumed_capacity(spec).unwrap_or_default();
        entry.capacity_balances.clone().zip(amounts).map(|(index, (_, amount))| (index, amount)).collect()
    }

    fn satisfies_constraints(&self, choice: Choice<'_>) -> Result<bool, String> {
        let claim = choice.alternative.claim;
        for index in &choice.alternative.constraints {
            let (name, must_be_equal) = self.allocator.claims[claim].constrained_attribute(*index);
            self.allocator.budget.spend(STEPS_PER_ATTRIBUTE)?;
            if self.allocator.inventory.device(choice.device).selector_input.attribute(name).is_none() {
                return Ok(false);
            }
            let others = self.choices_of(claim).filter(|other| other.alternative.constraints.contains(index));
            // If the values must be equal, the earlier choices all have the same one.
            for other in others.take(if must_be_equal { 1 } else { usize::MAX }) {
                if self.have_same_attribute(choice.device, other.device, name)? != must_be_equal {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the choices for the claim that is currently being allocated.
    fn choices_of(&self, claim: usize) -> impl Iterator<Item = &Choice<'a>> {
        self.choices.iter().rev().take_while(move |choice| choice.alternative.claim == claim)
    }

    fn have_same_attribute(&self, a: usize, b: usize, name: &str) -> Result<bool, String> {
        self.allocator.budget.spend(STEPS_PER_ATTRIBUTE)?;
        let inventory = self.allocator.inventory;
        Ok(match [a, b].map(|device| inventory.device(device).selector_input.attribute(name)) {
            [Some(a), Some(b)] => a.equals(b).unwrap_or(false),
            [a, b] => a.is_none() && b.is_none(),
        })
    }

    /// Returns true if neither device has been chosen, and both consume the same counters and have the same amounts left.
    fn have_same_state(&self, a: usize, b: usize) -> Result<bool, String> {
        let inventory = self.allocator.inventory;
        let (first, second) = (&inventory.entries[a], &inventory.entries[b]);
        self.allocator.budget.spend(1 + first.capacity_balances.len() + self.choices.len() / CHOICES_PER_STEP)?;
        Ok(first.occupancy == second.occupancy
            && first.counters == second.counters
            && first.device.is_shareable == second.device.is_shareable
            && (!first.device.is_shareable || first.device.capacities == second.device.capacities)
            && inventory.balances[first.capacity_balances.clone()]
                == inventory.balances[second.capacity_balances.clone()]
            && self.choices.iter().all(|choice| choice.device != a && choice.device != b))
    }

    /// Returns true if two devices are identical in every respect that matters to the pod's claims. If the allocation
    /// fails with one of them, it also fails with the other.
    fn are_interchangeable(&self, a: usize, b: usize) -> Result<bool, String> {
        let allocator = self.allocator;
        if !self.have_same_state(a, b)? {
            return Ok(false);
        }
        for alternative in allocator.requests.iter().flatten() {
            for index in &alternative.constraints {
                if !self.have_same_attribute(
                    a,
                    b,
                    allocator.claims[alternative.claim].constrained_attribute(*index).0,
                )? {
                    return Ok(false);
                }
            }
            let (a, b) = (Choice { alternative, device: a }, Choice { alternative, device: b });
            // A selector's error only matters if the search gets to this request and device.
            let match_equally = matches!((allocator.matches(a), allocator.matches(b)), (Ok(a), Ok(b)) if a == b);
            if !match_equally || allocator.is_usable(a)? != allocator.is_usable(b)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Allocates devices for the request at `request_index` and all later ones.
    fn allocate_from(&mut self, request_index: usize) -> Result<bool, String> {
        let allocator = self.allocator;
        let Some(alternatives) = allocator.requests.get(request_index) else { return Ok(true) };
        for alternative in alternatives {
            allocator.budget.spend(1)?;
            let is_allocated = match allocator.spec(alternative).count {
                Some(count) if count > self.room_for(alternative) => false,
                Some(count) => self.choose_devices(request_index, alternative, self.devices, count)?,
                None => self.choose_all_devices(request_index, alternative)?,
            };
            if is_allocated {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the number of devices that a request can add before its claim or the pod has too many.
    fn room_for(&self, alternative: &Alternative) -> usize {
        let room_in_claim = MAX_DEVICES_PER_CLAIM - self.choices_of(alternative.claim).count();
        room_in_claim.min(MAX_DEVICES_PER_POD - self.choices.len())
    }

    /// Chooses `count` of `devices` for the request at `request_index`, then continues with the next request.
    fn choose_devices(
        &mut self,
        request_index: usize,
        alternative: &'a Alternative,
        mut devices: &[usize],
        count: usize,
    ) -> Result<bool, String> {
        if count == 0 {
            return self.allocate_from(request_index + 1);
        }
        if count > 1 && !self.has_candidates(alternative, devices, count)? {
            return Ok(false);
        }
        let mut failed_devices: Vec<usize> = Vec::new();
        'candidates: while let Some(choice) = self.next_candidate(alternative, &mut devices)? {
            for failed_device in &failed_devices {
                if self.are_interchangeable(*failed_device, choice.device)? {
                    continue 'candidates;
                }
            }
            self.push_choice(choice);
            if self.choose_devices(request_index, alternative, devices, count - 1)? {
                return Ok(true);
            }
            self.pop_choice();
            failed_devices.push(choice.device);
        }
        Ok(false)
    }

    /// Chooses all devices that match the request at `request_index`, then continues with the next request.
    fn choose_all_devices(&mut self, request_index: usize, alternative: &'a Alternative) -> Result<bool, String> {
        let initial_len = self.choices.len();
        let is_complete = self.knows_all_devices && self.push_all_matches(alternative)?;
        if is_complete && self.choices.len() > initial_len && self.allocate_from(request_index + 1)? {
            return Ok(true);
        }
        while self.choices.len() > initial_len {
            self.pop_choice();
        }
        Ok(false)
    }

    /// Chooses each matching device, and returns false if one of them is not available.
    fn push_all_matches(&mut self, alternative: &'a Alternative) -> Result<bool, String> {
        for choice in self.devices.iter().map(|device| Choice { alternative, device: *device }) {
            if !self.allocator.matches(choice)? {
                continue;
            }
            if self.room_for(alternative) == 0 || !self.is_free(choice)? || !self.fits(choice)? {
                return Ok(false);
            }
            self.push_choice(choice);
        }
        Ok(true)
    }

    fn push_choice(&mut self, choice: Choice<'a>) {
        for (index, amount) in self.charges(choice) {
            let charged = self.charged.entry(index).or_insert(Quantity::ZERO);
            *charged = *charged + amount;
        }
        self.choices.push(choice);
    }

    fn pop_choice(&mut self) {
        let Some(choice) = self.choices.pop() else { return };
        for (index, amount) in self.charges(choice) {
            self.charged.entry(index).and_modify(|charged| *charged = *charged - amount);
        }
    }
}
