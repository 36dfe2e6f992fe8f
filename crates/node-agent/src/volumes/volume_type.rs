//! The interface that each type of volume implements.

use super::context::VolumeContext;
use super::ownership::FsGroup;
use crate::config::Paths;
use crate::error::Result;
use crate::references::ClaimRef;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeSpec, Volume};
use std::path::{Path, PathBuf};

/// A type of volume. Setting it up is idempotent, and repeating it updates the volume's content.
#[async_trait::async_trait]
pub(super) trait VolumeType: Sync {
    /// Returns the fields in a pod's `volumes` entry that select this type, such as `configMap`. A pod whose volume
    /// matches no type stays pending.
    fn pod_fields(&self) -> &'static [&'static str];

    /// Returns the kubelet's directory name for this volume plugin. The agent exposes the volumes under that name for
    /// tools that expect the kubelet's layout. Returns `None` if volumes of this type are not exposed.
    fn plugin_dir(&self) -> Option<&'static str>;

    /// Returns true if the files are on a file server, which may be unresponsive.
    fn is_remote(&self) -> bool {
        false
    }

    /// Returns true if the volume is of this type and is read-only for containers, regardless of their `volumeMounts`.
    /// This must be true for volumes whose files and links the agent writes, because the agent relies on containers
    /// being unable to change them (CVE-2017-1002102).
    fn is_read_only(&self, _volume: &Volume) -> bool {
        false
    }

    /// Sets up a pod's volume, and returns its path on the node. None if the volume is not of this type.
    async fn set_up(&self, _context: &mut VolumeContext<'_>, _target: &PodVolume<'_>) -> Result<Option<PathBuf>> {
        Ok(None)
    }

    /// Sets up the PersistentVolume behind a pod's volume, and returns its path on the node. None if the
    /// PersistentVolume is not of this type.
    async fn set_up_persistent(
        &self,
        _context: &mut VolumeContext<'_>,
        _target: &PodVolume<'_>,
        _bound: &BoundVolume<'_>,
    ) -> Result<Option<PathBuf>> {
        Ok(None)
    }
}

/// One of a pod's volumes, and the place where it is set up.
pub(super) struct PodVolume<'a> {
    pub(super) paths: &'a Paths,
    /// The pod's UID.
    pub(super) uid: &'a str,
    pub(super) volume: &'a Volume,
    /// The volume's path in the pod's directory. It does not exist at first, and is unmounted and removed with the pod.
    pub(super) dir: &'a Path,
}

/// The PersistentVolume that a pod's claim is bound to.
pub(super) struct BoundVolume<'a> {
    pub(super) claim: ClaimRef<'a>,
    pub(super) volume: &'a PersistentVolume,
    pub(super) spec: &'a PersistentVolumeSpec,
    /// The fsGroup to apply to the files.
    pub(super) fs_group: Option<FsGroup>,
}
