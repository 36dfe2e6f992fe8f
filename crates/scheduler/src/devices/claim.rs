//! The scheduler's view of ResourceClaims and DeviceClasses.

use super::binding::BindingState;
use super::capacity::Amounts;
use crate::node::NodeInfo;
use crate::node_selector::term_matches;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    AllocatedDeviceStatus, AllocationResult, CapacityRequirements, DeviceClass as ApiClass, DeviceConstraint,
    DeviceRequest as ApiRequest, DeviceSelector, DeviceToleration, ResourceClaim as ApiClaim,
    ResourceClaimConsumerReference,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use kybern_api::object::Object;
use kybern_client::store::NamespacedName;
use kybern_json::{Value, json};
use smol_str::{SmolStr, format_smolstr};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies a device in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct DeviceId {
    pub(crate) driver: SmolStr,
    pub(crate) pool: SmolStr,
    pub(crate) device: SmolStr,
}

/// The use of a device by a claim. Admin access does not count as a use.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DeviceUse {
    pub(super) id: DeviceId,
    /// The consumed capacity, or `None` if the claim has exclusive use of the device.
    pub(super) share: Option<Amounts>,
}

/// A device request, or one of its alternatives (the subrequests in `firstAvailable`).
#[derive(Debug, Clone)]
pub(crate) struct DeviceRequest {
    /// The name, in the form `<request>` or `<request>/<alternative>`.
    pub(crate) name: SmolStr,
    pub(crate) class: SmolStr,
    pub(crate) selectors: Vec<Arc<str>>,
    /// Number of devices; `None` for all matching devices.
    pub(crate) count: Option<usize>,
    /// True for admin access: devices that are already in use may be chosen, and choosing a device does not make it
    /// unavailable to others.
    pub(crate) admin_access: bool,
    pub(crate) tolerations: Vec<DeviceToleration>,
    pub(crate) capacity: Amounts,
}

/// A configuration for drivers, with the requests that it applies to. If `requests` is empty, it applies to all
/// requests.
#[derive(Debug, Clone)]
pub(crate) struct DeviceConfig {
    pub(crate) requests: Vec<String>,
    pub(crate) opaque: Value,
}

/// The devices that are allocated to a claim.
#[derive(Debug, Clone)]
pub(crate) struct Allocation {
    devices: Vec<DeviceUse>,
    pub(crate) binding: BindingState,
    pub(crate) allocated_at: Option<Timestamp>,
    /// The nodes on which the devices can be used; `None` for all nodes.
    pub(crate) nodes: Option<NodeSelector>,
}

impl Allocation {
    fn read(allocation: AllocationResult, statuses: &[AllocatedDeviceStatus]) -> Self {
        let results = allocation.devices.and_then(|devices| devices.results).unwrap_or_default();
        let binding = BindingState::of(&results, statuses);
        let devices = results.into_iter().filter(|result| result.admin_access != Some(true)).map(|result| DeviceUse {
            id: DeviceId { driver: result.driver.into(), pool: result.pool.into(), device: result.device.into() },
            share: result.share_id.map(|_| parse_amounts(result.consumed_capacity)),
        });
        let allocated_at = allocation.allocation_timestamp.map(|time| time.0);
        Self { devices: devices.collect(), binding, allocated_at, nodes: allocation.node_selector }
    }
    /// Returns true if a driver has reported that it cannot make a device ready.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.binding, BindingState::Failed(_))
    }
    /// Returns true if the devices can be used on a node.
    pub(crate) fn is_accessible_from(&self, node: &NodeInfo) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.node_selector_terms.iter().any(|term| term_matches(term, node)))
    }
}

/// A ResourceClaim.
#[derive(Debug, Clone)]
pub(crate) struct ResourceClaim {
    pub(crate) name: NamespacedName,
    pub(crate) uid: SmolStr,
    pub(crate) revision: u64,
    pub(crate) deleting: bool,
    /// UID of the controlling owner, or empty.
    pub(crate) owner: SmolStr,
    pub(crate) finalizers: Vec<SmolStr>,
    /// For each request, its alternatives in order of preference.
    pub(crate) requests: Vec<Vec<DeviceRequest>>,
    pub(crate) constraints: Vec<DeviceConstraint>,
    pub(crate) configuration: Vec<DeviceConfig>,
    pub(crate) allocation: Option<Allocation>,
    /// The UIDs in `reserved_for`.
    pub(crate) consumer_uids: Vec<SmolStr>,
    pub(crate) reserved_for: Vec<ResourceClaimConsumerReference>,
}

impl ResourceClaim {
    /// Decodes a claim.
    pub(crate) fn read(object: &Object) -> Result<Arc<Self>, kybern_json::Error> {
        let claim: ApiClaim = object.deserialize()?;
        let metadata = &object.metadata;
        let (devices, status) =
            (claim.spec.and_then(|spec| spec.devices).unwrap_or_default(), claim.status.unwrap_or_default());
        let device_statuses = status.devices.unwrap_or_default();
        let allocation = status.allocation.map(|allocation| Allocation::read(allocation, &device_statuses));
        let configuration = devices
            .config
            .into_iter()
            .flatten()
            .map(|config| DeviceConfig { requests: config.requests.unwrap_or_default(), opaque: json!(config.opaque) });
        let reserved_for = status.reserved_for.unwrap_or_default();
        Ok(Arc::new(Self {
            name: NamespacedName::of(object),
            uid: metadata.uid.clone(),
            revision: object.revision,
            deleting: metadata.deletion_timestamp.is_some(),
            owner: metadata.controller().map(|owner| owner.uid.clone()).unwrap_or_default(),
            finalizers: metadata.finalizers.to_vec(),
            requests: devices.requests.into_iter().flatten().map(alternatives).collect(),
            constraints: devices.constraints.unwrap_or_default(),
            configuration: configuration.collect(),
            allocation,
            consumer_uids: reserved_for.iter().map(|consumer| SmolStr::new(&consumer.uid)).collect(),
            reserved_for,
        }))
    }
    /// Returns the attribute of the constraint at `index`, and true if its values must be equal instead of distinct.
    pub(super) fn constrained_attribute(&self, index: usize) -> (&str, bool) {
        let DeviceConstraint { match_attribute, distinct_attribute, .. } = &self.constraints[index];
        (match_attribute.as_deref().or(distinct_attribute.as_deref()).unwrap_or_default(), match_attribute.is_some())
    }
    /// Returns the devices and shares that are allocated to this claim.
    pub(crate) fn devices_in_use(&self) -> impl Iterator<Item = &DeviceUse> {
        self.allocation.iter().flat_map(|allocation| &allocation.devices)
    }
    /// Returns true if the claim is reserved for the pod with this UID.
    pub(crate) fn is_reserved_for_pod(&self, pod_uid: &str) -> bool {
        self.consumer_uids.iter().any(|uid| uid == pod_uid)
    }
}

fn alternatives(request: ApiRequest) -> Vec<DeviceRequest> {
    let name = SmolStr::new(&request.name);
    if let Some(exactly) = request.exactly {
        return vec![DeviceRequest {
            class: exactly.device_class_name.into(),
            selectors: cel_expressions(exactly.selectors),
            count: device_count(exactly.allocation_mode.as_deref(), exactly.count),
            admin_access: exactly.admin_access.unwrap_or(false),
            tolerations: exactly.tolerations.unwrap_or_default(),
            capacity: requested_capacity(exactly.capacity),
            name,
        }];
    }
    let alternatives = request.first_available.into_iter().flatten();
    alternatives
        .map(|alternative| DeviceRequest {
            name: format_smolstr!("{name}/{}", alternative.name),
            class: alternative.device_class_name.into(),
            selectors: cel_expressions(alternative.selectors),
            count: device_count(alternative.allocation_mode.as_deref(), alternative.count),
            admin_access: false,
            tolerations: alternative.tolerations.unwrap_or_default(),
            capacity: requested_capacity(alternative.capacity),
        })
        .collect()
}

fn cel_expressions(selectors: Option<Vec<DeviceSelector>>) -> Vec<Arc<str>> {
    selectors.into_iter().flatten().filter_map(|selector| Some(selector.cel?.expression.into())).collect()
}

fn device_count(mode: Option<&str>, count: Option<i64>) -> Option<usize> {
    (mode != Some("All")).then(|| usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX))
}

fn requested_capacity(capacity: Option<CapacityRequirements>) -> Amounts {
    parse_amounts(capacity.and_then(|capacity| capacity.requests))
}

fn parse_amounts(amounts: Option<BTreeMap<String, ApiQuantity>>) -> Amounts {
    amounts.into_iter().flatten().filter_map(|(name, amount)| Some((name.into(), amount.0.parse().ok()?))).collect()
}

/// A DeviceClass.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeviceClass {
    pub(crate) selectors: Vec<Arc<str>>,
    pub(crate) configuration: Vec<Value>,
    /// The extended resource name by which containers can request the class's devices, or empty.
    pub(crate) extended_resource: SmolStr,
    /// The creation timestamp.
    pub(crate) created_at: i64,
}

impl DeviceClass {
    /// Decodes a class.
    pub(crate) fn read(object: &Object) -> Result<Self, kybern_json::Error> {
        let spec = object.deserialize::<ApiClass>()?.spec.unwrap_or_default();
        let configuration = spec.config.into_iter().flatten().map(|config| json!(config.opaque)).collect();
        Ok(Self {
            selectors: cel_expressions(spec.selectors),
            configuration,
            extended_resource: spec.extended_resource_name.unwrap_or_default().into(),
            created_at: object.metadata.creation_timestamp,
        })
    }
}
