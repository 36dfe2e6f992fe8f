//! Writes the volumes whose files come from API objects: configMap, secret, downwardAPI and projected volumes.

use super::context::VolumeContext;
use super::files::ensure_mounted;
use super::payload::Payload;
use super::volume_type::PodVolume;
use super::{atomic, mount_points};
use crate::error::{Error, Result};
use std::path::PathBuf;

/// Writes the files of a volume to its directory, in memory or on disk. Returns the directory.
pub(super) fn write_files(
    context: &VolumeContext<'_>,
    target: &PodVolume<'_>,
    payload: &Payload,
    in_memory: bool,
) -> Result<PathBuf> {
    let dir = target.dir;
    std::fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
    if in_memory {
        ensure_mounted(dir, "tmpfs", "mode=0755")?;
    }
    atomic::write(dir, payload, context.fs_group(), context.now)?;
    mount_points::create(context.pod, &target.volume.name, dir)?;
    Ok(dir.to_owned())
}
