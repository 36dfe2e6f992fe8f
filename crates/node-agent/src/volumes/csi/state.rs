//! The volumes that pods use, and the state of each mount.

use super::record::{PodRecord, VolumeRecord};
use super::request::{StepError, VolumeRequest};
use crate::error::{Error, Result};
use crate::events::{EventRecorder, InvolvedObject};
use jiff::Timestamp;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// A pod that uses CSI volumes, with the handles to notify its worker and record its events.
#[derive(Debug, Clone)]
pub struct VolumeUser {
    /// Notified when an attempt to mount a volume has succeeded or failed.
    pub notify: Arc<Notify>,
    /// Records events about the pod.
    pub events: EventRecorder,
    /// The pod.
    pub involved_object: InvolvedObject,
}

/// The state of a pod's mount.
#[derive(Debug)]
pub(super) enum MountStatus {
    /// No task is mounting the volume. After a restart of the agent, it may be partially mounted.
    Idle,
    /// A task is mounting the volume. Holds the error from its last attempt, if one has failed.
    Mounting(Option<StepError>),
    /// The pod's containers can use the volume.
    Ready,
}

/// One pod's mount of a volume.
pub(super) struct PodMount {
    pub(super) status: MountStatus,
    /// True if the driver may have published the volume for the pod.
    pub(super) is_published: bool,
    /// Cancelled when the volume is to be unmounted.
    pub(super) cancel: CancellationToken,
    /// The pod that uses this mount, or `None` if it has not requested the volume since the agent started.
    pub(super) user: Option<VolumeUser>,
    /// The volume's name in the pod.
    pub(super) pod_volume: String,
    /// The name of the PersistentVolumeClaim, or `None` for an inline volume.
    pub(super) claim: Option<String>,
    /// When to publish the volume again to update its content, or `None` if the driver does not require republishing.
    pub(super) republish_at: Option<Timestamp>,
    /// True while the volume is being republished.
    pub(super) is_republishing: bool,
    /// True while the file system is being expanded.
    pub(super) is_expanding: bool,
    /// The message from the abnormal volume condition that the driver last reported, or `None` if the volume is
    /// healthy.
    pub(super) abnormal_message: Option<String>,
}

impl PodMount {
    fn new(status: MountStatus, is_published: bool) -> Self {
        Self {
            status,
            is_published,
            cancel: CancellationToken::new(),
            user: None,
            pod_volume: String::new(),
            claim: None,
            republish_at: None,
            is_republishing: false,
            is_expanding: false,
            abnormal_message: None,
        }
    }

    /// Returns true if the pod's containers can use the volume.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.status, MountStatus::Ready)
    }

    /// Notifies the pod's worker that the mount's status has changed.
    pub(super) fn notify_user(&self) {
        if let Some(user) = &self.user {
            user.notify.notify_one();
        }
    }
}

/// The staging state of a volume on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StagingState {
    /// `NodeStageVolume` has not been called.
    NotStaged,
    /// `NodeStageVolume` has been called, possibly before the agent restarted, so the volume may be staged.
    Unknown,
    /// The volume is staged.
    Staged,
}

/// A volume that pods use.
pub(super) struct VolumeState {
    /// Held during calls to the driver that change the volume.
    pub(super) lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while the record's file is written or removed.
    pub(super) record_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) record: VolumeRecord,
    pub(super) staging: StagingState,
    /// True while a task is unstaging the volume.
    pub(super) is_unstaging: bool,
    /// The mounts by pod UID. The record lists the same pods. When no mounts are left, a task unstages the volume and
    /// stops tracking it.
    pub(super) mounts: HashMap<String, PodMount>,
}

impl VolumeState {
    /// Returns the state of a volume that nobody uses yet.
    pub(super) fn new(request: &VolumeRequest) -> Self {
        let record = VolumeRecord {
            id: request.id.clone(),
            name: request.name.clone(),
            block: request.block,
            ephemeral: request.is_ephemeral(),
            attachable: false,
            attachment_uid: String::new(),
            size: None,
            pods: BTreeMap::new(),
        };
        Self::with_record(record, StagingState::NotStaged, HashMap::new())
    }

    fn with_record(record: VolumeRecord, staging: StagingState, mounts: HashMap<String, PodMount>) -> Self {
        Self { lock: Arc::default(), record_lock: Arc::default(), record, staging, is_unstaging: false, mounts }
    }

    /// Restores the state of a volume from its record. `is_mounted` returns true if a pod's mount still exists.
    pub(super) fn restore(mut record: VolumeRecord, is_mounted: impl Fn(&VolumeRecord, &str) -> bool) -> Self {
        // The agent may have stopped during a call to the driver.
        record.pods.values_mut().for_each(|pod| pod.may_mount_late |= !pod.ready);
        let restore = |(pod_uid, pod_record): (&String, &PodRecord)| {
            let is_ready = pod_record.ready && is_mounted(&record, pod_uid);
            let status = if is_ready { MountStatus::Ready } else { MountStatus::Idle };
            let is_published = true;
            let mut mount = PodMount::new(status, is_published);
            // The record stores neither the time of the last call nor whether the driver requires republishing, so make
            // the republish check due immediately.
            mount.republish_at = is_ready.then_some(Timestamp::UNIX_EPOCH);
            (pod_uid.clone(), mount)
        };
        let mounts = record.pods.iter().map(restore).collect();
        Self::with_record(record, StagingState::Unknown, mounts)
    }

    /// Adds a removed pod back to the state, because the volume has to be unmounted for it again. `name` is the volume
    /// name from the pod's [`PodRecord`].
    pub(super) fn add_removed_pod(&mut self, uid: &str, name: &str) {
        self.record.pods.insert(uid.to_owned(), PodRecord::new(name));
        let is_published = true;
        let new_mount = || PodMount::new(MountStatus::Idle, is_published);
        self.mounts.entry(uid.to_owned()).or_insert_with(new_mount).cancel.cancel();
    }

    /// Checks that a pod may use the volume alongside the pods that already use it.
    pub(super) fn check_can_share(&self, request: &VolumeRequest) -> Result<()> {
        if self.record.block != request.block {
            return Err(Error::Setup("the volume is in use with another volumeMode".into()));
        }
        let is_shared = self.mounts.keys().any(|pod_uid| pod_uid != request.pod_uid());
        if is_shared && request.is_read_write_once_pod() {
            let message = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";
            return Err(Error::Setup(message.into()));
        }
        Ok(())
    }

    /// Returns the mount for a pod, and adds it if it is new.
    pub(super) fn mount_for(&mut self, request: &VolumeRequest, user: &VolumeUser) -> &mut PodMount {
        let pod_uid = request.pod_uid();
        let new_record = || PodRecord::new(&request.name);
        self.record.pods.entry(pod_uid.to_owned()).or_insert_with(new_record);
        let unpublished_mount = || PodMount::new(MountStatus::Idle, false);
        let mount = self.mounts.entry(pod_uid.to_owned()).or_insert_with(unpublished_mount);
        if mount.cancel.is_cancelled() {
            // The pod was being removed, but is back: a static pod keeps its UID when it reappears.
            let is_published = true;
            *mount = PodMount::new(MountStatus::Idle, is_published);
        }
        if mount.user.is_none() {
            mount.user = Some(user.clone());
            mount.pod_volume.clone_from(&request.pod_volume);
            mount.claim.clone_from(&request.claim);
        }
        mount
    }
}
