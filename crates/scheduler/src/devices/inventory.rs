//! Tracks all allocatable devices and which of them are in use.

use super::claim::DeviceId;
use super::slice::{Device, DeviceNodes, Slice};
use crate::node::NodeInfo;
use kybern_cel::device::DeviceSelector;
use parking_lot::Mutex;
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Maximum number of cached selectors.
const MAX_CACHED_SELECTORS: usize = 1024;

const NOT_EVALUATED: u8 = 0;
const NO_MATCH: u8 = 1;
const MATCH: u8 = 2;

/// A compiled CEL selector, with its cached result for each device.
#[derive(Debug)]
pub(crate) struct Selector {
    program: Result<DeviceSelector, String>,
    results: Vec<AtomicU8>,
}

impl Selector {
    fn new(source: &str, device_count: usize) -> Self {
        Self {
            program: DeviceSelector::compile(source),
            results: (0..device_count).map(|_| AtomicU8::default()).collect(),
        }
    }
}

/// The devices of all complete pools, that is, pools whose ResourceSlices have all been observed. A device is
/// identified by its position in `devices`.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    devices: Vec<Arc<Device>>,
    positions: HashMap<DeviceId, usize>,
    by_node: HashMap<SmolStr, Vec<usize>>,
    /// Devices that do not belong to a single node.
    shared: Vec<usize>,
    /// The nodes that can access a pool whose ResourceSlices are being updated.
    nodes_with_changing_pools: Vec<DeviceNodes>,
    in_use: Vec<bool>,
    /// Number of claims that use each device.
    use_counts: HashMap<DeviceId, u32>,
    selectors: Mutex<HashMap<Arc<str>, Arc<Selector>>>,
}

impl Inventory {
    /// Rebuilds the inventory from all slices. Only the newest generation of a pool is used, and only if it is
    /// complete.
    pub(crate) fn rebuild<'a>(&mut self, slices: impl Iterator<Item = &'a Slice>) {
        let mut pools: HashMap<(&SmolStr, &SmolStr), Vec<&Slice>> = HashMap::new();
        slices.for_each(|slice| pools.entry((&slice.driver, &slice.pool)).or_default().push(slice));
        *self = Self { use_counts: std::mem::take(&mut self.use_counts), ..Self::default() };
        let mut pools: Vec<_> = pools.into_iter().collect();
        pools.sort_by_key(|(name, _)| *name);
        for (_, slices) in pools {
            let newest_generation = slices.iter().map(|slice| slice.generation).max();
            let current_slices: Vec<&Slice> =
                slices.into_iter().filter(|slice| Some(slice.generation) == newest_generation).collect();
            let mut seen_ids = HashSet::new();
            let mut devices: Vec<&Arc<Device>> = current_slices.iter().flat_map(|slice| &slice.devices).collect();
            let has_unique_names = devices.iter().all(|device| seen_ids.insert(&device.id));
            if !has_unique_names || current_slices.iter().any(|slice| slice.slice_count != current_slices.len()) {
                self.nodes_with_changing_pools.extend(devices.into_iter().map(|device| device.nodes.clone()));
                self.nodes_with_changing_pools.dedup();
                continue;
            }
            devices.sort_by(|a, b| a.id.device.cmp(&b.id.device));
            devices.into_iter().for_each(|device| self.add_device(device));
        }
    }
    fn add_device(&mut self, device: &Arc<Device>) {
        let position = self.devices.len();
        match &device.nodes {
            DeviceNodes::One(node) => self.by_node.entry(node.clone()).or_default().push(position),
            DeviceNodes::Selected(_) | DeviceNodes::All => self.shared.push(position),
        }
        self.in_use.push(self.use_counts.contains_key(&device.id));
        self.positions.insert(device.id.clone(), position);
        self.devices.push(Arc::clone(device));
    }

    /// Increments the use count of a device.
    pub(crate) fn acquire(&mut self, id: &DeviceId) {
        *self.use_counts.entry(id.clone()).or_default() += 1;
        self.set_in_use(id, true);
    }
    /// Decrements the use count of a device.
    pub(crate) fn release(&mut self, id: &DeviceId) {
        let Some(count) = self.use_counts.get_mut(id) else { return };
        *count -= 1;
        if *count == 0 {
            self.use_counts.remove(id);
            self.set_in_use(id, false);
        }
    }
    fn set_in_use(&mut self, id: &DeviceId, in_use: bool) {
        if let Some(position) = self.positions.get(id) {
            self.in_use[*position] = in_use;
        }
    }
    /// Returns true if a device is in use.
    pub(crate) fn is_in_use(&self, position: usize) -> bool {
        self.in_use[position]
    }
    /// Returns the device at this position.
    pub(crate) fn device(&self, position: usize) -> &Device {
        &self.devices[position]
    }
    /// Returns the devices that a node may be able to access: its local devices, and the shared devices.
    pub(crate) fn candidate_devices(&self, node: &NodeInfo) -> [&[usize]; 2] {
        [self.by_node.get(&node.name).map(Vec::as_slice).unwrap_or_default(), &self.shared]
    }
    /// Returns true if the node can access a pool that is being updated. In that case, the node's list of devices is
    /// incomplete.
    pub(crate) fn has_changing_pool(&self, node: &NodeInfo) -> bool {
        self.nodes_with_changing_pools.iter().any(|nodes| nodes.contains(node))
    }

    /// Returns the compiled selector for a CEL expression.
    pub(crate) fn selector(&self, source: &Arc<str>) -> Arc<Selector> {
        let mut selectors = self.selectors.lock();
        if selectors.len() >= MAX_CACHED_SELECTORS && !selectors.contains_key(source) {
            selectors.clear();
        }
        let entry = selectors.entry(Arc::clone(source));
        Arc::clone(entry.or_insert_with(|| Arc::new(Selector::new(source, self.devices.len()))))
    }
    /// Returns true if a selector matches a device.
    ///
    /// # Errors
    /// The error message if the selector cannot be compiled or evaluated.
    pub(crate) fn matches(&self, selector: &Selector, position: usize) -> Result<bool, String> {
        let cached = &selector.results[position];
        match cached.load(Ordering::Relaxed) {
            NOT_EVALUATED => {}
            result => return Ok(result == MATCH),
        }
        let program = selector.program.as_ref().map_err(Clone::clone)?;
        let result = program
            .matches(&self.device(position).selector_input, &mut 0)
            .map_err(|e| format!("CEL runtime error: {e}"))?;
        cached.store(if result { MATCH } else { NO_MATCH }, Ordering::Relaxed);
        Ok(result)
    }
}
