//! Tracks all allocatable devices and how much of them is in use.
//!
//! Two things are consumed gradually: a counter that the partitions of a device share, and a capacity of a device that
//! allows multiple allocations. The inventory keeps what is left of each as a *balance*.

use super::capacity::Amounts;
use super::claim::{DeviceId, DeviceUse};
use super::pool::{self, Pool, PoolProblem};
use super::selectors::SelectorCache;
use super::slice::{Device, DeviceNodes, Slice};
use crate::node::NodeInfo;
use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRuleSpec};
use kybern_api::device_taints::rule_selects;
use kybern_api::meta::quantity::Quantity;
use kybern_api::placement::{NO_EXECUTE, NO_SCHEDULE};
use smol_str::SmolStr;
use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// An amount to take from the balance with this index.
pub(super) type Charge = (usize, Quantity);

/// The use of a device by allocated claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occupancy {
    Free,
    /// Claims have shares of the device, and more shares can be allocated.
    Shared,
    Exclusive,
}

/// A device and its state.
#[derive(Debug)]
pub(super) struct InventoryEntry {
    pub(super) device: Arc<Device>,
    pub(super) occupancy: Occupancy,
    /// The taints, from the device's slice and from rules, that a request must tolerate.
    pub(super) taints: Vec<DeviceTaint>,
    /// The counters that the device consumes while it is not free.
    pub(super) counters: Vec<Charge>,
    /// The balances of the device's capacities. Empty unless the device allows multiple allocations.
    pub(super) capacity_balances: Range<usize>,
}

/// The devices of all complete and valid pools. A device is identified by its position in `entries`, which is also the
/// order in which devices are tried.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) entries: Vec<InventoryEntry>,
    pub(super) balances: Vec<Quantity>,
    pub(super) selectors: SelectorCache,
    positions: HashMap<DeviceId, usize>,
    by_node: HashMap<SmolStr, Vec<usize>>,
    /// The devices that do not belong to a single node. Consecutive devices with the same nodes form a group.
    multi_node_groups: Vec<(DeviceNodes, Vec<usize>)>,
    unusable_pools: Vec<(DeviceNodes, PoolProblem)>,
    /// The [shares](DeviceUse::share) of each device that is in use, even if no slice has the device.
    uses: HashMap<DeviceId, Vec<Option<Amounts>>>,
}

impl Inventory {
    /// Rebuilds the inventory from all slices, which must be sorted by name, and all taint rules.
    pub(super) fn rebuild<'a>(&mut self, slices: impl Iterator<Item = &'a Slice>, rules: &[&DeviceTaintRuleSpec]) {
        *self = Self { uses: std::mem::take(&mut self.uses), ..Self::default() };
        for pool in pool::gather(slices) {
            match pool.problem() {
                Some(problem) => self.unusable_pools.extend(pool.nodes().into_iter().map(|n| (n.clone(), problem))),
                None => self.add_pool(&pool, rules),
            }
        }
        self.selectors = SelectorCache::new(self.entries.len());
    }

    fn add_pool(&mut self, pool: &Pool<'_>, rules: &[&DeviceTaintRuleSpec]) {
        let mut counter_balances = HashMap::new();
        for counter in pool.counters() {
            counter_balances.insert(counter.key(), self.balances.len());
            self.balances.push(counter.amount);
        }
        let mut rules = rules.to_vec();
        rules.retain(|rule| rule.device_selector.iter().flat_map(|s| &s.pool).all(|name| name == pool.name));
        for device in pool.devices() {
            let id = &device.id;
            let device_rules = rules.iter().filter(|rule| rule_selects(rule, &id.driver, &id.pool, &id.device));
            let taints = device.taints.iter().chain(device_rules.map(|rule| &rule.taint));
            let first_balance = self.balances.len();
            if device.is_shareable {
                self.balances.extend(device.capacities.iter().map(|capacity| capacity.total));
            }
            self.add_entry(InventoryEntry {
                device: Arc::clone(device),
                occupancy: Occupancy::Free,
                taints: taints
                    .filter(|taint| matches!(taint.effect.as_str(), NO_SCHEDULE | NO_EXECUTE))
                    .cloned()
                    .collect(),
                counters: device.counters.iter().map(|c| (counter_balances[&c.key()], c.amount)).collect(),
                capacity_balances: first_balance..self.balances.len(),
            });
        }
    }

    fn add_entry(&mut self, entry: InventoryEntry) {
        let (position, device) = (self.entries.len(), Arc::clone(&entry.device));
        match (&device.nodes, self.multi_node_groups.last_mut()) {
            (DeviceNodes::One(node), _) => self.by_node.entry(node.clone()).or_default().push(position),
            (nodes, Some((group_nodes, positions))) if *nodes == *group_nodes => positions.push(position),
            (nodes, _) => self.multi_node_groups.push((nodes.clone(), vec![position])),
        }
        self.positions.insert(device.id.clone(), position);
        self.entries.push(entry);
        self.update_usage(&device.id);
    }

    /// Records that a claim uses a device.
    pub(super) fn acquire(&mut self, device_use: &DeviceUse) {
        self.uses.entry(device_use.id.clone()).or_default().push(device_use.share.clone());
        self.update_usage(&device_use.id);
    }

    /// Undoes [`Self::acquire`].
    pub(super) fn release(&mut self, device_use: &DeviceUse) {
        let Some(shares) = self.uses.get_mut(&device_use.id) else { return };
        if let Some(index) = shares.iter().position(|share| *share == device_use.share) {
            shares.swap_remove(index);
        }
        if shares.is_empty() {
            self.uses.remove(&device_use.id);
        }
        self.update_usage(&device_use.id);
    }

    /// Updates a device's occupancy and balances from its uses.
    fn update_usage(&mut self, id: &DeviceId) {
        let Some(position) = self.positions.get(id) else { return };
        let entry = &mut self.entries[*position];
        let shares = self.uses.get(id).map(Vec::as_slice).unwrap_or_default();
        let was_free = entry.occupancy == Occupancy::Free;
        // A driver can change `allowMultipleAllocations` while the device is allocated.
        entry.occupancy = match shares {
            [] => Occupancy::Free,
            _ if entry.device.is_shareable && shares.iter().all(Option::is_some) => Occupancy::Shared,
            _ => Occupancy::Exclusive,
        };
        if was_free != shares.is_empty() {
            for (index, amount) in &entry.counters {
                let balance = &mut self.balances[*index];
                *balance = if was_free { *balance - *amount } else { *balance + *amount };
            }
        }
        for (index, capacity) in entry.capacity_balances.clone().zip(&entry.device.capacities) {
            let amounts = shares.iter().flatten().filter_map(|share| capacity.amount_in(&id.driver, share));
            self.balances[index] = amounts.fold(capacity.total, |left, amount| left - amount.max(Quantity::ZERO));
        }
    }

    /// Returns the device at this position.
    pub(super) fn device(&self, position: usize) -> &Device {
        &self.entries[position].device
    }

    /// Returns the positions of the devices that a node can access, in ascending order.
    pub(super) fn devices_of(&self, node: &NodeInfo) -> Cow<'_, [usize]> {
        let groups = self.multi_node_groups.iter().filter(|(nodes, _)| nodes.contains(node));
        let mut lists = groups.map(|(_, positions)| positions).chain(self.by_node.get(&node.name));
        let mut positions: Cow<'_, [usize]> = Cow::Borrowed(lists.next().map(Vec::as_slice).unwrap_or_default());
        lists.for_each(|list| positions.to_mut().extend(list));
        if let Cow::Owned(merged) = &mut positions {
            merged.sort();
        }
        positions
    }

    /// Returns the problems of the pools that a node can access. Their devices are not in the inventory.
    pub(super) fn pool_problems(&self, node: &NodeInfo) -> Vec<PoolProblem> {
        self.unusable_pools.iter().filter(|(nodes, _)| nodes.contains(node)).map(|(_, problem)| *problem).collect()
    }
}
