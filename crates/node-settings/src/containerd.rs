//! The settings of the containerd that the agent manages.

use crate::defaults;
use kybern_node_network::kernel::parse_version;
use nix::sys::statfs::{self, FsType};
use std::path::{Path, PathBuf};

const ZFS_SUPER_MAGIC: FsType = FsType(0x2fc1_2fc1);
/// The first release of ZFS that can hold the upper layer of an overlay.
const MIN_ZFS_VERSION: [u32; 3] = [2, 2, 0];

/// The user's settings for the agent's containerd.
#[derive(Debug, Clone)]
pub struct ContainerdSettings {
    /// The snapshotter that stores the layers of images and containers.
    pub snapshotter: String,
    /// The runtime handler for pods without a RuntimeClass.
    pub default_runtime: String,
    /// The directory of drop-in files. It need not exist.
    pub drop_in_dir: Option<PathBuf>,
}

impl Default for ContainerdSettings {
    fn default() -> Self {
        Self {
            snapshotter: defaults::SNAPSHOTTER.into(),
            default_runtime: defaults::DEFAULT_RUNTIME.into(),
            drop_in_dir: None,
        }
    }
}

impl ContainerdSettings {
    /// Returns a warning if the snapshotter cannot work on the file system of `data_dir`, which need not exist yet.
    pub fn snapshotter_warning(&self, data_dir: &Path) -> Option<String> {
        let root = data_dir.join("containerd");
        let stats = root.ancestors().find_map(|dir| statfs::statfs(dir).ok())?;
        let zfs_version = std::fs::read_to_string("/sys/module/zfs/version").unwrap_or_default();
        let name = file_system_without_overlays(stats.filesystem_type(), &zfs_version)?;
        (self.snapshotter == "overlayfs").then(|| {
            format!(
                "containers cannot start: the overlayfs snapshotter does not work on {name}, which holds {}; choose \
                 another --data-dir, or set --snapshotter native",
                root.display()
            )
        })
    }
}

/// Returns the name of a file system if it cannot hold the upper layer of an overlay.
fn file_system_without_overlays(kind: FsType, zfs_version: &str) -> Option<&'static str> {
    let is_old_zfs = !zfs_version.is_empty() && parse_version(zfs_version) < MIN_ZFS_VERSION;
    let unsupported = [
        (statfs::NFS_SUPER_MAGIC, Some("NFS")),
        (statfs::OVERLAYFS_SUPER_MAGIC, Some("an overlay")),
        (statfs::ECRYPTFS_SUPER_MAGIC, Some("eCryptfs")),
        (ZFS_SUPER_MAGIC, is_old_zfs.then_some("ZFS before 2.2")),
    ];
    unsupported.into_iter().find(|(known_kind, _)| *known_kind == kind)?.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_without_overlays_are_recognised() {
        assert_eq!(file_system_without_overlays(statfs::NFS_SUPER_MAGIC, ""), Some("NFS"));
        assert_eq!(file_system_without_overlays(ZFS_SUPER_MAGIC, "2.1.11-1\n"), Some("ZFS before 2.2"));
        assert_eq!(file_system_without_overlays(ZFS_SUPER_MAGIC, "2.2.2-0ubuntu9\n"), None);
        assert_eq!(file_system_without_overlays(statfs::EXT4_SUPER_MAGIC, "2.1.11-1\n"), None);
    }
}
