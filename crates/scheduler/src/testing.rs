//! Objects for unit tests.

use crate::cluster_objects::{DeviceKind, StorageKind, WatchedKind};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;
use kybern_api::object::Object;
use kybern_client::store::{Delta, Item};
use kybern_json::Value;
use std::sync::Arc;

pub(crate) fn object(tree: &Value) -> Object {
    kybern_client::codec::parse_object(tree.to_string().as_bytes()).expect("an object")
}

pub(crate) fn pod(tree: &Value) -> Arc<PodInfo> {
    Arc::new(PodInfo::read(&object(tree)).expect("a pod"))
}

pub(crate) fn node(tree: &Value) -> NodeInfo {
    NodeInfo::read(&object(tree)).expect("a node")
}

/// Adds an object of a watched kind.
pub(crate) fn add(snapshot: &mut Snapshot, tree: &Value) {
    let kind = match tree["kind"].as_str() {
        Some("Namespace") => WatchedKind::Namespace,
        Some("Service") => WatchedKind::Service,
        Some("ReplicationController") => WatchedKind::ReplicationController,
        Some("ReplicaSet") => WatchedKind::ReplicaSet,
        Some("StatefulSet") => WatchedKind::StatefulSet,
        Some("PersistentVolumeClaim") => WatchedKind::Storage(StorageKind::PersistentVolumeClaim),
        Some("PersistentVolume") => WatchedKind::Storage(StorageKind::PersistentVolume),
        Some("StorageClass") => WatchedKind::Storage(StorageKind::StorageClass),
        Some("CSINode") => WatchedKind::Storage(StorageKind::CsiNode),
        Some("CSIDriver") => WatchedKind::Storage(StorageKind::CsiDriver),
        Some("CSIStorageCapacity") => WatchedKind::Storage(StorageKind::CsiStorageCapacity),
        Some("VolumeAttachment") => WatchedKind::VolumeAttachment,
        Some("PodDisruptionBudget") => WatchedKind::PodDisruptionBudget,
        Some("ResourceClaim") => WatchedKind::Device(DeviceKind::ResourceClaim),
        Some("DeviceClass") => WatchedKind::Device(DeviceKind::DeviceClass),
        Some("ResourceSlice") => WatchedKind::Device(DeviceKind::ResourceSlice),
        Some("DeviceTaintRule") => WatchedKind::Device(DeviceKind::TaintRule),
        other => panic!("not a watched kind: {other:?}"),
    };
    let delta = Delta { old: None, new: Some(Item { object: object(tree), extract: None }) };
    snapshot.objects.apply_delta(kind, &delta, &mut |_| {}).expect("a readable object");
}
