//! Records of the volumes that drivers have mounted, and the paths at which drivers and tools expect them.
//!
//! A record is written before the driver is called, and removed after everything has been unmounted, so a restarted
//! agent finds every mount. Records must survive a power failure: the mounts are gone afterwards, but drivers still
//! have to clean up sessions, locks, and the files of inline volumes.

use crate::config::{KUBELET_DIR, Paths};
use crate::error::{Error, Result};
use crate::mounts::{unmount_below, unmount_unused};
use crate::volumes::files::remove_file_or_empty_dir;
use kybern_json::{Value, json};
use kybern_node_support::private_file;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The file next to a mount that describes the volume. Drivers and tools read it.
const DATA_FILE: &str = "vol_data.json";
/// The size in bytes above which a record's file is rewritten instead of appended to.
const MAX_FILE_SIZE: u64 = 64 * 1024;
/// The subdirectory for the records of removed pods whose volumes a driver may still mount.
const LATE_MOUNTS_DIR: &str = "late-mounts";

/// Identifies a CSI volume by its driver and handle.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct VolumeId {
    /// The driver's name.
    pub(super) driver: String,
    /// The driver's ID for the volume.
    pub(super) handle: String,
}

impl VolumeId {
    /// Returns the volume's name in a Node's `volumesInUse` and `volumesAttached`.
    pub(super) fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle)
    }
    /// Returns the name of the VolumeAttachment that attaches the volume to `node`.
    pub(super) fn attachment_name(&self, node: &str) -> String {
        format!("csi-{}", sha256_hex(&[&self.handle, &self.driver, node]))
    }
}

/// Returns the hex-encoded SHA-256 hash of the concatenated parts.
pub(super) fn sha256_hex(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    parts.iter().for_each(|part| hash.update(part));
    hex::encode(hash.finalize())
}

/// The record of one pod's mount of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PodRecord {
    /// The name of the PersistentVolume, or of the volume in the pod.
    pub(super) name: String,
    /// True if the pod's containers can use the volume.
    pub(super) ready: bool,
    /// True if the driver may still be working on a call that stages or publishes the volume.
    #[serde(default)]
    pub(super) may_mount_late: bool,
}

impl PodRecord {
    /// Returns the record of a mount that is not ready yet.
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ready: false, may_mount_late: false }
    }
}

/// The on-disk record of a volume that may be mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    /// The volume.
    pub(super) id: VolumeId,
    /// The name of the PersistentVolume through which the volume was first mounted.
    pub(super) name: String,
    /// True for a raw block device.
    pub(super) block: bool,
    /// True for an inline volume.
    pub(super) ephemeral: bool,
    /// True if the control plane attaches the volume to the node.
    pub(super) attachable: bool,
    /// The UID of the VolumeAttachment with which the volume was last mounted. Empty if there was none.
    #[serde(default, rename = "attachment")]
    pub(super) attachment_uid: String,
    /// The file system's size on this node, in bytes. Only tracked for ReadWriteMany volumes, whose claims may show a
    /// size that only other nodes have reached.
    #[serde(default)]
    pub(super) size: Option<i64>,
    /// The pods that use the volume, by UID.
    pub(super) pods: BTreeMap<String, PodRecord>,
}

/// Returns the directory for CSI mounts that are not inside a pod's directory.
fn plugin_dir() -> PathBuf {
    Path::new(KUBELET_DIR).join("plugins/kubernetes.io/csi")
}

/// Returns a pod's directory.
fn pod_dir(pod_uid: &str) -> PathBuf {
    Path::new(KUBELET_DIR).join("pods").join(pod_uid)
}

/// All paths are returned as drivers see them.
impl VolumeRecord {
    /// Returns the directory in which the driver stages the volume.
    pub(super) fn staging_path(&self) -> PathBuf {
        if self.block {
            return plugin_dir().join("volumeDevices/staging").join(&self.name);
        }
        plugin_dir().join(&self.id.driver).join(sha256_hex(&[&self.id.handle])).join("globalmount")
    }

    /// Returns the path at which the driver publishes the volume for a pod: a directory or a block device.
    pub(super) fn target_path(&self, pod_uid: &str) -> PathBuf {
        let name = self.pods.get(pod_uid).map_or(&self.name, |p| &p.name);
        if self.block {
            return plugin_dir().join("volumeDevices/publish").join(name).join(pod_uid);
        }
        pod_dir(pod_uid).join("volumes/kubernetes.io~csi").join(name).join("mount")
    }

    /// Returns the link to a block device in the pod's directory.
    fn device_link(&self, pod_uid: &str) -> PathBuf {
        let name = self.pods.get(pod_uid).map_or(&self.name, |p| &p.name);
        pod_dir(pod_uid).join("volumeDevices/kubernetes.io~csi").join(name)
    }

    /// Returns the directory that holds `vol_data.json` for a pod's mount. For a block volume, all pods share it.
    fn pod_data_dir(&self, pod_uid: &str) -> PathBuf {
        if self.block {
            return plugin_dir().join("volumeDevices").join(&self.name).join("data");
        }
        self.target_path(pod_uid).parent().map(Path::to_owned).unwrap_or_default()
    }

    /// Creates the directory for staging the volume.
    pub(super) fn create_staging_dir(&self, paths: &Paths) -> Result<()> {
        let dir = self.staging_path();
        create_dir(paths, &dir)?;
        if self.block {
            return Ok(());
        }
        let data = json!({ "driverName": self.id.driver, "volumeHandle": self.id.handle });
        write_data_file(paths, dir.parent().unwrap_or(&dir), &data)
    }

    /// Creates the parent directory of a pod's target path, and writes `vol_data.json`. The driver creates the target
    /// path itself.
    pub(super) fn create_target_dir(&self, paths: &Paths, node: &str, pod_uid: &str) -> Result<()> {
        let target = self.target_path(pod_uid);
        create_dir(paths, target.parent().unwrap_or(&target))?;
        let mode = if self.ephemeral { "Ephemeral" } else { "Persistent" };
        let data = json!({
            "specVolID": self.pods.get(pod_uid).map_or(&self.name, |p| &p.name),
            "volumeHandle": self.id.handle,
            "driverName": self.id.driver,
            "nodeName": node,
            "attachmentID": self.id.attachment_name(node),
            "volumeLifecycleMode": mode,
        });
        write_data_file(paths, &self.pod_data_dir(pod_uid), &data)
    }

    /// Creates a link to a published block device in the pod's directory.
    pub(super) fn link_device(&self, paths: &Paths, pod_uid: &str) -> Result<()> {
        let link = self.device_link(pod_uid);
        create_dir(paths, link.parent().unwrap_or(&link))?;
        let link_path = paths.to_host_path(&link);
        match std::os::unix::fs::symlink(self.target_path(pod_uid), &link_path) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => Err(Error::file("link", &link_path)(e)),
            _ => Ok(()),
        }
    }

    /// Removes a pod's directories and links after the driver has unpublished the volume. Only empty directories are
    /// removed, so no file in the volume can be lost. May block.
    pub(super) fn remove_target(&self, paths: &Paths, pod_uid: &str) -> Result<()> {
        let (target, pod_dir) = (self.target_path(pod_uid), pod_dir(pod_uid));
        unmount_unused(&paths.to_host_path(&target))?;
        remove_file_or_empty_dir(&paths.to_host_path(&target))?;
        if self.block {
            remove_file_or_empty_dir(&paths.to_host_path(&self.device_link(pod_uid)))?;
            remove_empty_parents(paths, &target, target.parent().unwrap_or(&target));
        } else {
            remove_file_or_empty_dir(&paths.to_host_path(&self.pod_data_dir(pod_uid).join(DATA_FILE)))?;
            remove_empty_parents(paths, &target, &pod_dir);
        }
        remove_empty_parents(paths, &self.device_link(pod_uid), &pod_dir);
        Ok(())
    }

    /// Removes the staging directory and data file of a volume that the driver has unstaged. May block.
    pub(super) fn remove_staging(&self, paths: &Paths) -> Result<()> {
        let staging = self.staging_path();
        unmount_unused(&paths.to_host_path(&staging))?;
        remove_file_or_empty_dir(&paths.to_host_path(&staging))?;
        // All pods share a block volume's data directory, so no pod UID is needed.
        let data_dir = if self.block { self.pod_data_dir("") } else { staging.parent().unwrap_or(&staging).to_owned() };
        let file = data_dir.join(DATA_FILE);
        remove_file_or_empty_dir(&paths.to_host_path(&file))?;
        let top: &Path = if self.block { data_dir.parent().unwrap_or(&data_dir) } else { &data_dir };
        remove_empty_parents(paths, &file, top);
        Ok(())
    }
}

fn create_dir(paths: &Paths, dir: &Path) -> Result<()> {
    let dir = paths.to_host_path(dir);
    // As with the kubelet, other users get no access, because many drivers leave the files world-readable.
    DirBuilder::new().recursive(true).mode(0o750).create(&dir).map_err(Error::file("create", &dir))
}

fn write_data_file(paths: &Paths, dir: &Path, data: &Value) -> Result<()> {
    create_dir(paths, dir)?;
    let file = paths.to_host_path(dir).join(DATA_FILE);
    std::fs::write(&file, data.to_string()).map_err(Error::file("write", &file))
}

/// Removes the empty directories above a path, up to and including `top`, which belongs to the volume or to its pod.
/// Directories above `top` must stay: drivers mount them in their containers, and would not see recreated ones.
fn remove_empty_parents(paths: &Paths, path: &Path, top: &Path) {
    for dir in path.ancestors().skip(1).take_while(|dir| dir.starts_with(top)) {
        match std::fs::remove_dir(paths.to_host_path(dir)) {
            // Other volumes still use the directory.
            Err(e) if e.kind() != ErrorKind::NotFound => return,
            _ => {}
        }
    }
}

/// The write mode for a record.
#[derive(Debug, Clone, Copy)]
pub(super) enum WriteMode {
    /// Replaces all earlier versions of the record. After a power failure, the file has either the new version or the
    /// old ones.
    Replace,
    /// Appends a version, which may be lost in a power failure.
    Append,
    /// Appends a version that survives a power failure.
    AppendAndSync,
}

/// Stores a node's volume records, with one file per volume. Each line is a version of the record, and the last
/// complete line wins. Appending cannot damage earlier versions, so only the version written before a driver call has
/// to be synced.
#[derive(Debug, Clone)]
pub(super) struct RecordStore {
    dir: PathBuf,
}

impl RecordStore {
    /// Creates a store in the node's directory for CSI records.
    pub(super) fn new(paths: &Paths) -> Self {
        Self { dir: paths.csi_volumes() }
    }

    /// Returns all records. Damaged ones are skipped.
    pub(super) fn load(&self) -> Vec<VolumeRecord> {
        let files = std::fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|e| e.path());
        let json_files = files.filter(|f| f.extension().is_some_and(|e| e == "json"));
        let records = json_files.filter_map(|file| {
            let text = std::fs::read(&file).map_err(|e| e.to_string());
            if text.as_deref().is_ok_and(private_file::is_content_lost) {
                // The contents were lost in a power failure, which also removed all mounts.
                std::fs::remove_file(&file).ok();
                return None;
            }
            text.and_then(|text| last_version(&text).ok_or_else(|| "no valid record found".to_owned()))
                .inspect_err(
                    |reason| tracing::error!(file = %file.display(), reason, "cannot read the record of a volume"),
                )
                .ok()
        });
        records.collect()
    }

    /// Writes a record, using blocking I/O.
    pub(super) fn write(&self, record: &VolumeRecord, mode: WriteMode) -> Result<()> {
        match mode {
            WriteMode::Replace => self.save(record),
            WriteMode::Append => self.append(record),
            WriteMode::AppendAndSync => self.append_and_sync(record),
        }
    }

    fn save(&self, record: &VolumeRecord) -> Result<()> {
        let file = self.file(&record.id);
        private_file::replace(&file, encode(record)?).map_err(Error::file("write", &file))
    }

    fn append(&self, record: &VolumeRecord) -> Result<()> {
        let file = self.file(&record.id);
        if file.metadata().is_ok_and(|m| m.len() > MAX_FILE_SIZE) {
            return self.save(record);
        }
        let line = encode(record)?;
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            OpenOptions::new().append(true).create(true).mode(0o600).open(&file)?.write_all(line.as_bytes())
        };
        write().map_err(Error::file("write", &file))
    }

    fn append_and_sync(&self, record: &VolumeRecord) -> Result<()> {
        self.append(record)?;
        let sync = |path: &Path| File::open(path).and_then(|file| file.sync_all()).map_err(Error::file("sync", path));
        sync(&self.file(&record.id))?;
        sync(&self.dir)
    }

    /// Removes the record of a volume that is no longer mounted.
    pub(super) fn remove(&self, id: &VolumeId) -> Result<()> {
        remove_file_or_empty_dir(&self.file(id))
    }

    fn file(&self, id: &VolumeId) -> PathBuf {
        self.dir.join(format!("{}.json", sha256_hex(&[&id.driver, "^", &id.handle])))
    }

    /// Returns the records that [`Self::save_late_mount`] has written. Each of them lists one pod.
    pub(super) fn load_late_mounts(&self) -> Vec<VolumeRecord> {
        Self { dir: self.dir.join(LATE_MOUNTS_DIR) }.load()
    }

    /// Records that a driver may still mount a volume for a removed pod, using blocking I/O. The file is not synced,
    /// because no driver call survives a reboot.
    pub(super) fn save_late_mount(&self, record: &VolumeRecord, pod_uid: &str) -> Result<()> {
        let mut record = record.clone();
        record.pods.retain(|uid, _| uid == pod_uid);
        let file = self.late_mount_file(&record.id, pod_uid);
        private_file::replace_until_reboot(&file, encode(&record)?).map_err(Error::file("write", &file))
    }

    /// Removes the record of a late mount that is no longer expected.
    pub(super) fn remove_late_mount(&self, id: &VolumeId, pod_uid: &str) -> Result<()> {
        remove_file_or_empty_dir(&self.late_mount_file(id, pod_uid))
    }

    fn late_mount_file(&self, id: &VolumeId, pod_uid: &str) -> PathBuf {
        let hash = sha256_hex(&[&id.driver, "^", &id.handle, "^", pod_uid]);
        self.dir.join(LATE_MOUNTS_DIR).join(format!("{hash}.json"))
    }
}

/// Encodes a version of a record. The text starts with a line break, because the previous line may be incomplete.
fn encode(record: &VolumeRecord) -> Result<String> {
    let text =
        kybern_json::to_string(record).map_err(|source| Error::Encode { target: "record of a volume", source })?;
    Ok(format!("\n{text}"))
}

/// Returns the last complete version in a record's file. A power failure may leave zeros in place of a line.
fn last_version(text: &[u8]) -> Option<VolumeRecord> {
    text.rsplit(|byte| matches!(*byte, b'\n' | 0)).find_map(|line| kybern_json::from_slice(line).ok())
}

/// Unmounts all recorded volumes without calling their drivers, which are no longer running, and removes their
/// directories.
///
/// # Errors
/// When a volume cannot be unmounted.
pub fn unmount_recorded_volumes(paths: &Paths) -> Result<()> {
    let targets = |r: &VolumeRecord| r.pods.keys().map(|pod_uid| r.target_path(pod_uid)).collect::<Vec<_>>();
    let store = RecordStore::new(paths);
    let records = [store.load(), store.load_late_mounts()].concat();
    let mount_points = records.iter().flat_map(|r| targets(r).into_iter().chain([r.staging_path()]));
    let mount_points: Vec<PathBuf> = mount_points.map(|path| paths.to_host_path(&path)).collect();
    unmount_below(&mount_points.iter().map(PathBuf::as_path).collect::<Vec<_>>())?;
    for record in &records {
        // Errors are ignored: a directory in which a driver has left files is kept.
        record.pods.keys().for_each(|pod_uid| record.remove_target(paths, pod_uid).unwrap_or_default());
        record.remove_staging(paths).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// Returns the files and directories that volumes have left in the plugin directory.
    pub(in crate::volumes::csi) fn leftovers(paths: &Paths) -> Vec<String> {
        let (root, mut names) = (paths.to_host_path(&plugin_dir()), Vec::new());
        let mut unvisited = vec![root.clone()];
        while let Some(dir) = unvisited.pop() {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
                names.push(entry.strip_prefix(&root).unwrap().display().to_string());
                unvisited.extend(entry.is_dir().then_some(entry));
            }
        }
        let shared_dirs = ["d.example.com", "volumeDevices", "volumeDevices/publish", "volumeDevices/staging"];
        names.retain(|name| !shared_dirs.contains(&name.as_str()));
        names
    }

    fn record(block: bool) -> VolumeRecord {
        let pod = PodRecord::new("pvc-1");
        VolumeRecord {
            id: VolumeId { driver: "d.example.com".into(), handle: "h/1".into() },
            name: "pvc-1".into(),
            block,
            ephemeral: false,
            attachable: true,
            attachment_uid: String::new(),
            size: None,
            pods: [("u1".to_owned(), pod)].into(),
        }
    }

    #[test]
    fn names_and_paths_match_the_kubelet() {
        let (filesystem, device) = (record(false), record(true));
        assert_eq!(filesystem.id.unique_name(), "kubernetes.io/csi/d.example.com^h/1");
        let hash = sha256_hex(&["h/1d.example.comn1"]);
        assert_eq!(filesystem.id.attachment_name("n1"), format!("csi-{hash}"));
        let csi = "/var/lib/kubelet/plugins/kubernetes.io/csi";
        let staging = format!("{csi}/d.example.com/{}/globalmount", sha256_hex(&["h/1"]));
        assert_eq!(filesystem.staging_path(), Path::new(&staging));
        let target = "/var/lib/kubelet/pods/u1/volumes/kubernetes.io~csi/pvc-1/mount";
        assert_eq!(filesystem.target_path("u1"), Path::new(target));
        assert_eq!(device.staging_path(), Path::new(&format!("{csi}/volumeDevices/staging/pvc-1")));
        assert_eq!(device.target_path("u1"), Path::new(&format!("{csi}/volumeDevices/publish/pvc-1/u1")));
    }

    #[test]
    fn everything_created_for_a_volume_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path()).with_kubelet_dir(&dir.path().join("k"));
        for name in ["pods", "plugins"] {
            std::fs::create_dir_all(dir.path().join("k").join(name)).unwrap();
        }
        for record in [record(false), record(true)] {
            record.create_staging_dir(&paths).unwrap();
            record.create_target_dir(&paths, "n1", "u1").unwrap();
            let target = paths.to_host_path(&record.target_path("u1"));
            let mode = std::fs::metadata(target.parent().unwrap()).unwrap().permissions().mode();
            assert_eq!(mode & 0o007, 0, "{mode:o}");
            if record.block {
                std::fs::write(&target, "").unwrap();
                record.link_device(&paths, "u1").unwrap();
            } else {
                std::fs::create_dir(&target).unwrap();
                let data = std::fs::read(target.with_file_name(DATA_FILE)).unwrap();
                let data: Value = kybern_json::from_slice(&data).unwrap();
                assert_eq!((&data["volumeHandle"], &data["specVolID"]), (&json!("h/1"), &json!("pvc-1")));
            }
            for _ in 0..2 {
                record.remove_target(&paths, "u1").unwrap();
                record.remove_staging(&paths).unwrap();
            }
            assert_eq!(leftovers(&paths), [] as [String; 0]);
            assert_eq!(std::fs::read_dir(dir.path().join("k/pods")).unwrap().count(), 0, "block: {}", record.block);
        }
        // Drivers mount such directories in their containers.
        assert!(paths.to_host_path(&plugin_dir().join("d.example.com")).is_dir());
    }

    #[test]
    fn a_file_in_an_unpublished_volume_is_never_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path()).with_kubelet_dir(&dir.path().join("k"));
        let record = record(false);
        let target = paths.to_host_path(&record.target_path("u1"));
        std::fs::create_dir_all(&target).unwrap();
        std::fs::write(target.join("data"), "kept").unwrap();
        assert!(record.remove_target(&paths, "u1").is_err());
        assert_eq!(std::fs::read_to_string(target.join("data")).unwrap(), "kept");
    }

    #[test]
    fn an_incomplete_version_does_not_damage_a_record() {
        let dir = tempfile::tempdir().unwrap();
        let store = RecordStore::new(&Paths::new(dir.path(), dir.path()));
        let file = store.file(&record(false).id);
        for (block, garbage) in [(false, "\0\0\0"), (true, "\n{\"id\":"), (false, "")] {
            store.append_and_sync(&record(block)).unwrap();
            OpenOptions::new().append(true).open(&file).unwrap().write_all(garbage.as_bytes()).unwrap();
            assert_eq!(store.load(), [record(block)]);
        }
        (0..1000).for_each(|_| store.append(&record(true)).unwrap());
        assert!(file.metadata().unwrap().len() < 2 * MAX_FILE_SIZE);
        assert_eq!(store.load(), [record(true)]);
    }

    #[test]
    fn late_mounts_are_recorded_per_pod_and_apart_from_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let store = RecordStore::new(&Paths::new(dir.path(), dir.path()));
        let mut shared_volume = record(false);
        shared_volume.pods.insert("u2".into(), PodRecord::new("pvc-1"));
        for pod_uid in ["u1", "u2"] {
            store.save_late_mount(&shared_volume, pod_uid).unwrap();
        }
        store.remove_late_mount(&shared_volume.id, "u2").unwrap();
        assert_eq!(store.load_late_mounts(), [record(false)]);
        assert!(store.load().is_empty());
    }

    #[test]
    fn records_are_saved_and_damaged_ones_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let store = RecordStore::new(&Paths::new(dir.path(), dir.path()));
        assert!(store.load().is_empty());
        store.save(&record(false)).unwrap();
        std::fs::write(store.dir.join("x.json"), "{").unwrap();
        std::fs::write(store.dir.join("lost.json"), "").unwrap();
        assert_eq!(store.load(), [record(false)]);
        assert!(store.dir.join("x.json").exists() && !store.dir.join("lost.json").exists());
        store.remove(&record(false).id).unwrap();
        store.remove(&record(false).id).unwrap();
        assert!(store.load().is_empty());
    }
}
