//! Tracks which entries of a directory belong to Kybern. A directory chosen with `--data-dir` or `--run-dir` may also
//! contain other programs' files, even with the same names, and `kybern uninstall` must keep them.

use anyhow::Result;
use kybern_authn::pki::write_private;
use std::fs;
use std::path::{Path, PathBuf};

/// The files and subdirectories that one role (server or agent) creates in a directory.
pub struct RoleEntries {
    role: &'static str,
    /// A path whose existence shows that the role has used a directory. It is needed because older releases did not
    /// write the record file (the list of entries that belong to the role).
    marker: &'static str,
    /// The names of the entries. The entry that contains the marker comes last, so that an interrupted removal can be
    /// repeated.
    pub names: &'static [&'static str],
}

/// The entries that each role creates in its data directory.
pub const DATA_DIR_ENTRIES: [RoleEntries; 2] = [
    RoleEntries { role: "server", marker: "server/store", names: &["snapshots", "server"] },
    RoleEntries {
        role: "agent",
        marker: "agent/server-ca.crt",
        names: &[
            "cni",
            "containerd",
            "containerd.log",
            "csi",
            "devices.json",
            "exclusive-resources.json",
            "image_manager",
            "images",
            "images.json",
            "images.scratch",
            "logs",
            "nri",
            "offline",
            "pki",
            kybern_support::defaults::POD_MANIFEST_PATH,
            "pods",
            "resource-claims.json",
            "servers",
            "servers-ingress",
            "storage",
            "agent",
        ],
    },
];

/// The entries that an agent creates in its `--run-dir`.
pub const RUN_DIR_ENTRIES: RoleEntries = RoleEntries {
    role: "agent-run",
    marker: "containerd.toml",
    names: &[
        "certs.d",
        "cni",
        "containerd",
        "containerd.pid",
        "containerd.sock",
        "containerd.sock.ttrpc",
        "kubelet-mount",
        "nri.sock",
        "containerd.toml",
    ],
};

impl RoleEntries {
    /// Returns the name of the record file, which lists the entries that belong to the role.
    fn record_name(&self) -> String {
        format!(".kybern-{}", self.role)
    }

    fn has_used_directory(&self, directory: &Path) -> bool {
        directory.join(self.marker).exists()
    }

    /// Returns the names listed in the record file. If there is no record file, returns all of the role's names if the
    /// role has used the directory, and none otherwise.
    fn owned_names(&self, directory: &Path) -> Vec<&'static str> {
        let names = self.names.iter().copied();
        match fs::read_to_string(directory.join(self.record_name())) {
            Ok(record) => names.filter(|name| record.lines().any(|line| line == *name)).collect(),
            Err(_) if self.has_used_directory(directory) => names.collect(),
            Err(_) => Vec::new(),
        }
    }

    /// Returns the role's entries in a directory, including the record file, in the order in which they must be
    /// removed.
    pub fn owned_entries(&self, directory: &Path) -> Vec<PathBuf> {
        let names = self.owned_names(directory).into_iter().map(PathBuf::from);
        names.chain([PathBuf::from(self.record_name())]).collect()
    }

    /// When the role first uses a directory, records which of the role's entries do not exist there yet. Those entries
    /// will belong to Kybern.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn record_ownership(&self, directory: &Path) -> Result<()> {
        let record = directory.join(self.record_name());
        if record.exists() || self.has_used_directory(directory) {
            return Ok(());
        }
        // Users may create `server/manifests` before the first start. `server` then already exists, but it must belong
        // to Kybern anyway: it will hold keys, which `kybern uninstall` must remove.
        let is_precreated_server_dir = |name: &str| name == "server" && kybern_manifests::directory(directory).exists();
        let is_owned =
            |name: &&str| fs::symlink_metadata(directory.join(name)).is_err() || is_precreated_server_dir(name);
        let owned_names: Vec<&str> = self.names.iter().copied().filter(is_owned).collect();
        let restrict_dir = false;
        Ok(write_private(&record, owned_names.join("\n").as_bytes(), restrict_dir)?)
    }
}

/// Records which entries of a data directory belong to a role; see [`RoleEntries::record_ownership`].
///
/// # Errors
/// Fails if the record cannot be written.
pub fn record_owned_entries(role: &str, data_dir: &Path) -> Result<()> {
    DATA_DIR_ENTRIES
        .into_iter()
        .find(|entries| entries.role == role)
        .map_or(Ok(()), |entries| entries.record_ownership(data_dir))
}

/// Returns the names of Kybern's entries in a data directory, in the order in which they must be removed.
pub fn owned_entries(data_dir: &Path) -> Vec<PathBuf> {
    DATA_DIR_ENTRIES.into_iter().flat_map(|entries| entries.owned_entries(data_dir)).collect()
}
