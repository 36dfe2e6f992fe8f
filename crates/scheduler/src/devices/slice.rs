//! ResourceSlices: the devices that drivers offer.

use super::capacity::{Amounts, Capacity, quantity_at};
use super::claim::{DeviceId, DeviceRequest};
use crate::node::NodeInfo;
use crate::node_selector::term_matches;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::DeviceTaint;
use kybern_api::json::Json;
use kybern_api::meta::quantity::Quantity;
use kybern_api::object::Object;
use kybern_api::tree;
use kybern_cel::device::Device as SelectorInput;
use kybern_json::Value;
use serde::Deserialize;
use smol_str::SmolStr;
use std::sync::Arc;

/// The nodes that can access a device.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DeviceNodes {
    One(SmolStr),
    Selected(NodeSelector),
    All,
}

impl DeviceNodes {
    fn read(parent: &Value) -> Result<Self, kybern_json::Error> {
        if let Some(name) = parent.get("nodeName").and_then(Value::as_str) {
            return Ok(Self::One(name.into()));
        }
        parent.get("nodeSelector").map_or(Ok(Self::All), |nodes| Ok(Self::Selected(NodeSelector::deserialize(nodes)?)))
    }
    /// Returns true if `node` is one of these nodes.
    pub(crate) fn contains(&self, node: &NodeInfo) -> bool {
        match self {
            Self::One(name) => *name == node.name,
            Self::Selected(nodes) => nodes.node_selector_terms.iter().any(|term| term_matches(term, node)),
            Self::All => true,
        }
    }
}

/// An amount of a shared counter, which a pool provides or a device consumes.
#[derive(Debug)]
pub(super) struct Counter {
    pub(super) set: SmolStr,
    name: SmolStr,
    pub(super) amount: Quantity,
}

impl Counter {
    /// Reads a list of counter sets, whose names are in the field `name_field`.
    fn read_all(sets: &[Value], name_field: &str) -> Vec<Self> {
        let mut counters = Vec::new();
        for set in sets {
            counters.extend(tree::entries(set, "counters").map(|(name, counter)| Self {
                set: tree::text(set, name_field).into(),
                name: SmolStr::new(name),
                amount: quantity_at(counter, "value").unwrap_or(Quantity::ZERO).max(Quantity::ZERO),
            }));
        }
        counters
    }
    /// Returns the names that identify the counter in its pool.
    pub(super) fn key(&self) -> (&str, &str) {
        (&self.set, &self.name)
    }
}

/// A device.
#[derive(Debug)]
pub(crate) struct Device {
    pub(super) id: DeviceId,
    pub(super) nodes: DeviceNodes,
    /// The device's attributes and capacities, for selectors and constraints.
    pub(super) selector_input: SelectorInput,
    pub(super) taints: Vec<DeviceTaint>,
    pub(super) capacities: Vec<Capacity>,
    /// `consumesCounters`
    pub(super) counters: Vec<Counter>,
    /// `allowMultipleAllocations`
    pub(super) is_shareable: bool,
    /// True if an allocation can only be used on the node that it was made for.
    pub(super) binds_to_node: bool,
    pub(super) binding_conditions: Vec<Value>,
    pub(super) binding_failure_conditions: Vec<Value>,
}

impl Device {
    fn read(id: DeviceId, nodes: DeviceNodes, device: &Value) -> Result<Self, kybern_json::Error> {
        let to_error = |error: String| <kybern_json::Error as serde::de::Error>::custom(error);
        Ok(Self {
            selector_input: SelectorInput::from_json(&id.driver, Json::from(device)).map_err(to_error)?,
            taints: device.get("taints").map_or(Ok(Vec::new()), Vec::deserialize)?,
            capacities: tree::entries(device, "capacity").map(|(name, value)| Capacity::read(name, value)).collect(),
            counters: Counter::read_all(tree::list(device, "consumesCounters"), "counterSet"),
            is_shareable: tree::flag(device, "allowMultipleAllocations"),
            binds_to_node: tree::flag(device, "bindsToNode"),
            binding_conditions: tree::list(device, "bindingConditions").to_vec(),
            binding_failure_conditions: tree::list(device, "bindingFailureConditions").to_vec(),
            nodes,
            id,
        })
    }
    pub(super) fn has_binding_conditions(&self) -> bool {
        !self.binding_conditions.is_empty()
    }
    /// Returns the amount of each capacity that a request consumes, or `None` if the device cannot satisfy the request
    /// even when it is unused.
    pub(super) fn consumed_capacity(&self, request: &DeviceRequest) -> Option<Amounts> {
        let driver = &self.id.driver;
        if !request.capacity.iter().all(|(name, _)| self.capacities.iter().any(|c| c.has_name(driver, name))) {
            return None;
        }
        let consume = |capacity: &Capacity| {
            Some((capacity.name.clone(), capacity.consumed_by(capacity.amount_in(driver, &request.capacity))?))
        };
        self.capacities.iter().map(consume).collect()
    }
}

/// A ResourceSlice.
#[derive(Debug)]
pub(crate) struct Slice {
    pub(crate) driver: SmolStr,
    pub(crate) pool: SmolStr,
    pub(crate) generation: i64,
    /// The total number of slices that the pool has in this generation.
    pub(crate) slice_count: usize,
    /// `None` if each device selects its own nodes.
    pub(super) nodes: Option<DeviceNodes>,
    pub(crate) devices: Vec<Arc<Device>>,
    /// The counters that the pool's devices share.
    pub(super) counters: Vec<Counter>,
}

impl Slice {
    /// Decodes a slice.
    pub(crate) fn read(object: &Object) -> Result<Self, kybern_json::Error> {
        let slice = object.tree()?;
        let spec = slice.get("spec").unwrap_or(&tree::NULL);
        let driver = SmolStr::new(tree::text(spec, "driver"));
        let pool = SmolStr::new(tree::text(spec, "pool.name"));
        let (slice_nodes, per_device) = (DeviceNodes::read(spec)?, tree::flag(spec, "perDeviceNodeSelection"));
        let device = |device: &Value| {
            let id = DeviceId { driver: driver.clone(), pool: pool.clone(), device: tree::text(device, "name").into() };
            let nodes = if per_device { DeviceNodes::read(device)? } else { slice_nodes.clone() };
            Device::read(id, nodes, device).map(Arc::new)
        };
        Ok(Self {
            generation: tree::int(spec, "pool.generation").unwrap_or_default(),
            slice_count: tree::int(spec, "pool.resourceSliceCount").and_then(|n| n.try_into().ok()).unwrap_or_default(),
            devices: tree::list(spec, "devices").iter().map(device).collect::<Result<_, _>>()?,
            counters: Counter::read_all(tree::list(spec, "sharedCounters"), "name"),
            nodes: (!per_device).then_some(slice_nodes),
            driver,
            pool,
        })
    }
}
