//! The objects that scheduling decisions need in addition to nodes and pods: namespaces, Services, workload
//! controllers, volumes, devices and PodDisruptionBudgets.

use crate::attachments::{Attachment, Attachments};
use crate::cluster_event::ClusterEvent;
use crate::devices::DeviceObjects;
use crate::devices::claim::{DeviceClass, ResourceClaim};
use crate::devices::slice::Slice;
use crate::pod::PodInfo;
use crate::pod::terms::LabelList;
use crate::volume::{AttachLimits, Claim, DriverInfo, StorageCapacity, StorageClassInfo, StorageObjects, Volume};
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, ReplicationController, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::{
    DeviceClass as ApiDeviceClass, DeviceTaintRule, ResourceClaim as ApiResourceClaim, ResourceSlice,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use kybern_api::ShrinkIfSparse;
use kybern_api::meta::selector::{Requirement, Selector};
use kybern_api::object::Object;
use kybern_client::store::{Delta, NamespacedName};
use kybern_client::transport::Resource;
use kybern_client::typed;
use kybern_json::Value;
use serde::Deserialize;
use smol_str::SmolStr;
use std::collections::HashMap;

/// A kind of object that scheduling decisions depend on, in addition to nodes and pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WatchedKind {
    Namespace,
    Service,
    ReplicationController,
    ReplicaSet,
    StatefulSet,
    PodDisruptionBudget,
    VolumeAttachment,
    Storage(StorageKind),
    Device(DeviceKind),
}

/// A kind of object that decisions about volumes depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StorageKind {
    PersistentVolumeClaim,
    PersistentVolume,
    StorageClass,
    CsiNode,
    CsiDriver,
    CsiStorageCapacity,
}

/// A kind of object that decisions about devices depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum DeviceKind {
    ResourceClaim,
    DeviceClass,
    ResourceSlice,
    TaintRule,
}

/// Returns every watched kind with its resource.
pub(crate) fn watched_kinds() -> Vec<(WatchedKind, Resource)> {
    vec![
        (WatchedKind::Namespace, typed::resource::<Namespace>()),
        (WatchedKind::Service, typed::resource::<Service>()),
        (WatchedKind::ReplicationController, typed::resource::<ReplicationController>()),
        (WatchedKind::ReplicaSet, typed::resource::<ReplicaSet>()),
        (WatchedKind::StatefulSet, typed::resource::<StatefulSet>()),
        (WatchedKind::Storage(StorageKind::PersistentVolumeClaim), typed::resource::<PersistentVolumeClaim>()),
        (WatchedKind::Storage(StorageKind::PersistentVolume), typed::resource::<PersistentVolume>()),
        (WatchedKind::Storage(StorageKind::StorageClass), typed::resource::<StorageClass>()),
        (WatchedKind::Storage(StorageKind::CsiNode), typed::resource::<CSINode>()),
        (WatchedKind::Storage(StorageKind::CsiDriver), typed::resource::<CSIDriver>()),
        (WatchedKind::Storage(StorageKind::CsiStorageCapacity), typed::resource::<CSIStorageCapacity>()),
        (WatchedKind::PodDisruptionBudget, typed::resource::<PodDisruptionBudget>()),
        (WatchedKind::VolumeAttachment, typed::resource::<VolumeAttachment>()),
        (WatchedKind::Device(DeviceKind::ResourceClaim), typed::resource::<ApiResourceClaim>()),
        (WatchedKind::Device(DeviceKind::DeviceClass), typed::resource::<ApiDeviceClass>()),
        (WatchedKind::Device(DeviceKind::ResourceSlice), typed::resource::<ResourceSlice>()),
        (WatchedKind::Device(DeviceKind::TaintRule), typed::resource::<DeviceTaintRule>()),
    ]
}

/// A PodDisruptionBudget.
#[derive(Debug, Clone)]
pub(crate) struct DisruptionBudget {
    selector: Selector,
    /// Number of pods that may be evicted (`disruptionsAllowed`).
    pub(crate) disruptions_allowed: i64,
    /// Names of the pods whose eviction has already been allowed (`disruptedPods`).
    disrupted_pod_names: Vec<SmolStr>,
}

impl DisruptionBudget {
    fn read(object: &Object) -> Result<Self, kybern_json::Error> {
        let SelectorAndStatus { spec, status } = read_selector_and_status(object)?;
        let disrupted_pod_names = status.disrupted_pods.into_keys().collect();
        let selector = label_selector(spec.selector.as_ref());
        Ok(Self { selector, disruptions_allowed: status.disruptions_allowed, disrupted_pod_names })
    }

    /// Returns true if the budget selects the pod, and the pod is not being evicted yet.
    pub(crate) fn protects(&self, pod: &PodInfo) -> bool {
        // Preemption in Kubernetes ignores budgets with an empty selector.
        !self.selector.is_everything()
            && self.selector.matches(&*pod.labels)
            && !self.disrupted_pod_names.contains(&pod.name.name)
    }
}

/// The fields that are read from a Service, workload controller or PodDisruptionBudget: its selector and, for a budget,
/// its status.
#[derive(Deserialize, Default)]
#[serde(default)]
struct SelectorAndStatus {
    spec: SelectorSpec,
    status: BudgetStatus,
}
#[derive(Deserialize, Default)]
#[serde(default)]
struct SelectorSpec {
    selector: Option<Value>,
}
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct BudgetStatus {
    disruptions_allowed: i64,
    disrupted_pods: HashMap<SmolStr, Value>,
}

/// All watched objects except nodes and pods.
#[derive(Debug, Default)]
pub(crate) struct ClusterObjects {
    pub(crate) storage: StorageObjects,
    pub(crate) attachments: Attachments,
    pub(crate) devices: DeviceObjects,
    namespace_labels: HashMap<SmolStr, LabelList>,
    service_selectors: HashMap<SmolStr, HashMap<SmolStr, Selector>>,
    workload_selectors: HashMap<(&'static str, NamespacedName), Selector>,
    budgets: HashMap<SmolStr, HashMap<SmolStr, DisruptionBudget>>,
}

/// Sets the value for a key, or removes the key if `value` is `None`. Returns the previous value.
fn set_or_remove<K: std::hash::Hash + Eq, V>(map: &mut HashMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    map.shrink_if_sparse();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

/// Sets or removes the value for a namespaced object.
fn set_namespaced<V>(map: &mut HashMap<SmolStr, HashMap<SmolStr, V>>, name: NamespacedName, value: Option<V>) {
    let values_by_name = map.entry(name.namespace.clone()).or_default();
    set_or_remove(values_by_name, name.name, value);
    if values_by_name.is_empty() {
        set_or_remove(map, name.namespace, None);
    }
}

impl ClusterObjects {
    /// Returns a namespace's labels.
    pub(crate) fn namespace_labels(&self, name: &str) -> Option<&LabelList> {
        self.namespace_labels.get(name)
    }
    /// Returns the disruption budgets in a namespace.
    pub(crate) fn budgets(&self, namespace: &str) -> impl Iterator<Item = &DisruptionBudget> {
        self.budgets.get(namespace).into_iter().flat_map(HashMap::values)
    }
    /// Returns true if there is any disruption budget.
    pub(crate) fn has_budgets(&self) -> bool {
        !self.budgets.is_empty()
    }
    /// Returns the selector for default topology spread constraints. It combines the selectors of the pod's controller
    /// and of all Services that select the pod. Returns `None` if that yields no requirements.
    pub(crate) fn default_selector(&self, pod: &PodInfo) -> Option<Selector> {
        let mut combined_requirements: Vec<Requirement> = Vec::new();
        let mut add = |selector: &Selector| {
            let Selector::Requirements(requirements) = selector else { return };
            let new_requirements: Vec<Requirement> =
                requirements.iter().filter(|r| !combined_requirements.contains(r)).cloned().collect();
            combined_requirements.extend(new_requirements);
        };
        let service_selectors = self.service_selectors.get(&pod.name.namespace).into_iter().flat_map(HashMap::values);
        service_selectors.filter(|s| s.matches(&*pod.labels)).for_each(&mut add);
        if let Some(owner) = &pod.template.controller {
            let name = NamespacedName::new(pod.name.namespace.clone(), owner.name.clone());
            let kind = ["ReplicaSet", "StatefulSet", "ReplicationController"].into_iter().find(|k| owner.kind == *k);
            if let Some(selector) = kind.and_then(|kind| self.workload_selectors.get(&(kind, name))) {
                add(selector);
            }
        }
        combined_requirements.sort_by(|a, b| (&a.key, &a.values).cmp(&(&b.key, &b.values)));
        if combined_requirements.is_empty() { None } else { Some(Selector::Requirements(combined_requirements)) }
    }

    /// Applies a change to an object. Calls `report` with each cluster event that may make rejected pods schedulable.
    ///
    /// # Errors
    /// Fails if the object cannot be decoded. Nothing is changed in this case.
    pub(crate) fn apply_delta(
        &mut self,
        kind: WatchedKind,
        delta: &Delta,
        report: &mut dyn FnMut(&ClusterEvent<'_>),
    ) -> Result<(), kybern_json::Error> {
        let Some(latest) = delta.latest() else { return Ok(()) };
        let name = NamespacedName::of(&latest.object);
        let new = delta.new.as_ref().map(|i| &i.object);
        match kind {
            WatchedKind::Namespace => {
                let labels = new.map(|o| o.metadata.labels.clone());
                if set_or_remove(&mut self.namespace_labels, name.name, labels.clone()) != labels {
                    report(&ClusterEvent::Namespace);
                }
            }
            WatchedKind::Service => {
                let selector = |o: &Object| Ok(Selector::from_map(read_selector_and_status(o)?.spec.selector.as_ref()));
                let selector = new.map(selector).transpose()?;
                set_namespaced(&mut self.service_selectors, name, selector.filter(|s| *s != Selector::Nothing));
            }
            WatchedKind::ReplicationController => {
                self.set_workload_selector("ReplicationController", name, new, Selector::from_map)?;
            }
            WatchedKind::ReplicaSet => self.set_workload_selector("ReplicaSet", name, new, label_selector)?,
            WatchedKind::StatefulSet => self.set_workload_selector("StatefulSet", name, new, label_selector)?,
            WatchedKind::PodDisruptionBudget => {
                set_namespaced(&mut self.budgets, name, new.map(DisruptionBudget::read).transpose()?);
            }
            WatchedKind::VolumeAttachment => {
                if self.attachments.set(&name.name, new.map(Attachment::read).transpose()?) {
                    report(&ClusterEvent::CsiNode);
                }
            }
            WatchedKind::Storage(kind) => report(&self.set_storage(kind, &name, new)?),
            WatchedKind::Device(kind) => report(&self.set_devices(kind, &name, new)?),
        }
        Ok(())
    }

    /// Sets or removes a storage object. Returns the resulting cluster event.
    fn set_storage<'n>(
        &mut self,
        kind: StorageKind,
        name: &'n NamespacedName,
        new: Option<&Object>,
    ) -> Result<ClusterEvent<'n>, kybern_json::Error> {
        let storage = &mut self.storage;
        Ok(match kind {
            StorageKind::PersistentVolumeClaim => {
                storage.set_claim(name.clone(), new.map(Claim::read).transpose()?);
                ClusterEvent::VolumeClaim(name)
            }
            StorageKind::PersistentVolume => {
                storage.set_volume(name.name.clone(), new.map(Volume::read).transpose()?);
                ClusterEvent::Volume
            }
            StorageKind::StorageClass => {
                set_or_remove(&mut storage.classes, name.name.clone(), new.map(StorageClassInfo::read).transpose()?);
                ClusterEvent::Storage
            }
            StorageKind::CsiNode => {
                set_or_remove(&mut storage.attach_limits, name.name.clone(), new.map(AttachLimits::read).transpose()?);
                ClusterEvent::CsiNode
            }
            StorageKind::CsiDriver => {
                set_or_remove(&mut storage.drivers, name.name.clone(), new.map(DriverInfo::read).transpose()?);
                ClusterEvent::Storage
            }
            StorageKind::CsiStorageCapacity => {
                set_or_remove(&mut storage.capacities, name.clone(), new.map(StorageCapacity::read).transpose()?);
                ClusterEvent::Storage
            }
        })
    }

    /// Sets or removes a device-related object. Returns the resulting cluster event.
    fn set_devices<'n>(
        &mut self,
        kind: DeviceKind,
        name: &'n NamespacedName,
        new: Option<&Object>,
    ) -> Result<ClusterEvent<'n>, kybern_json::Error> {
        Ok(match kind {
            DeviceKind::ResourceClaim => {
                let frees_devices = self.devices.set_claim(name.clone(), new.map(ResourceClaim::read).transpose()?);
                ClusterEvent::ResourceClaim { name, frees_devices }
            }
            DeviceKind::DeviceClass => {
                self.devices.set_class(name.name.clone(), new.map(DeviceClass::read).transpose()?);
                ClusterEvent::Devices
            }
            DeviceKind::TaintRule => {
                let rule = new.map(|rule| rule.deserialize::<DeviceTaintRule>()).transpose()?;
                self.devices.set_taint_rule(name.name.clone(), rule.map(|rule| rule.spec));
                ClusterEvent::Devices
            }
            DeviceKind::ResourceSlice => {
                self.devices.set_slice(name.name.clone(), new.map(Slice::read).transpose()?);
                ClusterEvent::Devices
            }
        })
    }

    fn set_workload_selector(
        &mut self,
        kind: &'static str,
        name: NamespacedName,
        new: Option<&Object>,
        parse_selector: impl Fn(Option<&Value>) -> Selector,
    ) -> Result<(), kybern_json::Error> {
        let selector =
            new.map(|o| Ok(parse_selector(read_selector_and_status(o)?.spec.selector.as_ref()))).transpose()?;
        set_or_remove(&mut self.workload_selectors, (kind, name), selector);
        Ok(())
    }
}

fn read_selector_and_status(object: &Object) -> Result<SelectorAndStatus, kybern_json::Error> {
    object.deserialize()
}

fn label_selector(value: Option<&Value>) -> Selector {
    // API validation rejects unknown operators, so this does not fail for stored objects.
    Selector::from_object(value).unwrap_or(Selector::Nothing)
}
