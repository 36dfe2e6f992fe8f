//! Tracks which entries of a data directory belong to Kybern. A directory chosen with `--data-dir` may also contain
//! other programs' files, even with the same names, and `kybern uninstall` must keep them.

use anyhow::Result;
use kybern_authn::pki::write_private;
use std::fs;
use std::path::{Path, PathBuf};

/// The entries that one role creates in its data directory.
pub struct RoleEntries {
    role: &'static str,
    /// A path whose existence shows that the role has used a directory. Needed because older releases wrote no record.
    marker: &'static str,
    /// The names of the entries. The entry that contains the marker comes last, so that an interrupted removal can be
    /// repeated.
    pub names: &'static [&'static str],
}

/// The entries of all roles.
pub const ROLE_ENTRIES: [RoleEntries; 2] = [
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
            "pod-manifests",
            "pods",
            "resource-claims.json",
            "servers",
            "servers-ingress",
            "storage",
            "agent",
        ],
    },
];

impl RoleEntries {
    /// Returns the name of the record file, which lists the entries that belong to the role.
    fn record_name(&self) -> String {
        format!(".kybern-{}", self.role)
    }

    fn has_used(&self, data_dir: &Path) -> bool {
        data_dir.join(self.marker).exists()
    }

    fn own_names(&self, data_dir: &Path) -> Vec<&'static str> {
        let names = self.names.iter().copied();
        match fs::read_to_string(data_dir.join(self.record_name())) {
            Ok(record) => names.filter(|name| record.lines().any(|line| line == *name)).collect(),
            Err(_) if self.has_used(data_dir) => names.collect(),
            Err(_) => Vec::new(),
        }
    }
}

/// At a role's first start, records which of its entries do not exist yet and will therefore belong to Kybern.
///
/// # Errors
/// Fails if the record cannot be written.
pub fn record_own_entries(role: &str, data_dir: &Path) -> Result<()> {
    let Some(entries) = ROLE_ENTRIES.into_iter().find(|entries| entries.role == role) else { return Ok(()) };
    let record = data_dir.join(entries.record_name());
    if record.exists() || entries.has_used(data_dir) {
        return Ok(());
    }
    // Users may create `server/manifests` before the first start. `server` must still be removed, since it will hold
    // keys.
    let is_prepared = |name: &str| name == "server" && crate::manifests::directory(data_dir).exists();
    let is_own = |name: &&str| fs::symlink_metadata(data_dir.join(name)).is_err() || is_prepared(name);
    let own: Vec<&str> = entries.names.iter().copied().filter(is_own).collect();
    Ok(write_private(&record, own.join("\n").as_bytes(), false)?)
}

/// Returns the names of Kybern's entries in a data directory, in the order in which they must be removed.
pub fn own_entries(data_dir: &Path) -> Vec<PathBuf> {
    let mut own = Vec::new();
    for entries in &ROLE_ENTRIES {
        own.extend(entries.own_names(data_dir).into_iter().map(PathBuf::from));
        own.push(PathBuf::from(entries.record_name()));
    }
    own
}
