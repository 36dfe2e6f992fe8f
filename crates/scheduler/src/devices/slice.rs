//! ResourceSlices: the devices that drivers offer.

use super::claim::{DeviceId, DeviceRequest};
use crate::node::NodeInfo;
use crate::node_selector::term_matches;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceToleration};
use kybern_api::json::Json;
use kybern_api::meta::quantity::Quantity;
use kybern_api::object::Object;
use kybern_api::tree;
use kybern_cel::device::Device as SelectorInput;
use kybern_json::Value;
use serde::Deserialize;
use smol_str::{SmolStr, format_smolstr};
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

/// A device.
#[derive(Debug)]
pub(crate) struct Device {
    pub(crate) id: DeviceId,
    pub(crate) nodes: DeviceNodes,
    /// The device's attributes and capacities, for selectors and constraints.
    pub(crate) selector_input: SelectorInput,
    taints: Vec<DeviceTaint>,
    /// The capacities, by fully qualified name (`domain/name`).
    capacity: Vec<(SmolStr, Quantity)>,
    /// False if the device uses a feature that the scheduler does not support: multiple allocations, consumed counters
    /// or binding conditions.
    is_supported: bool,
}

impl Device {
    fn read(id: DeviceId, nodes: DeviceNodes, device: &Value) -> Result<Self, kybern_json::Error> {
        let to_error = |error: String| <kybern_json::Error as serde::de::Error>::custom(error);
        let qualify = |name: &String| match name.contains('/') {
            true => SmolStr::new(name),
            false => format_smolstr!("{}/{name}", id.driver),
        };
        let capacity = tree::entries(device, "capacity")
            .filter_map(|(name, amount)| Some((qualify(name), Quantity::from_value(amount.get("value")?).ok()?)));
        let has_items = |key: &str| !tree::list(device, key).is_empty();
        Ok(Self {
            capacity: capacity.collect(),
            selector_input: SelectorInput::from_json(&id.driver, Json::from(device)).map_err(to_error)?,
            taints: device.get("taints").map_or(Ok(Vec::new()), Vec::deserialize)?,
            is_supported: !has_items("consumesCounters")
                && !has_items("bindingConditions")
                && !tree::flag(device, "allowMultipleAllocations"),
            nodes,
            id,
        })
    }
    /// Returns true if the scheduler supports the device's features and the request tolerates its taints. Does not
    /// check whether the device is free.
    pub(crate) fn is_usable_for(&self, request: &DeviceRequest) -> bool {
        let blocks_scheduling = |taint: &&DeviceTaint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
        let is_tolerated = |taint: &DeviceTaint| request.tolerations.iter().any(|t| tolerates(t, taint));
        self.is_supported && self.taints.iter().filter(blocks_scheduling).all(is_tolerated)
    }
    /// Returns true if the device has the capacity that a request needs.
    pub(crate) fn has_capacity(&self, request: &DeviceRequest) -> bool {
        let has_name = |qualified: &str, name: &str| {
            qualified == name
                || qualified.strip_prefix(self.id.driver.as_str()).and_then(|n| n.strip_prefix('/')) == Some(name)
        };
        let has_amount = |(name, amount): &(SmolStr, Quantity)| {
            self.capacity.iter().any(|(capacity_name, capacity)| has_name(capacity_name, name) && capacity >= amount)
        };
        request.capacity.iter().all(has_amount)
    }
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let is_empty_or_equal = |expected: Option<String>, actual: &str| expected.is_none_or(|expected| expected == actual);
    let value = toleration.value.as_deref().unwrap_or_default();
    is_empty_or_equal(non_empty(&toleration.effect), &taint.effect)
        && is_empty_or_equal(non_empty(&toleration.key), &taint.key)
        && (toleration.operator.as_deref() == Some("Exists") || value == taint.value.as_deref().unwrap_or_default())
}

/// A ResourceSlice.
#[derive(Debug)]
pub(crate) struct Slice {
    pub(crate) driver: SmolStr,
    pub(crate) pool: SmolStr,
    pub(crate) generation: i64,
    /// The total number of slices that the pool has in this generation.
    pub(crate) slice_count: usize,
    pub(crate) devices: Vec<Arc<Device>>,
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
            driver,
            pool,
        })
    }
}
