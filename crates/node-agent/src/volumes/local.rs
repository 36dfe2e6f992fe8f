//! Local persistent volumes: directories on this node's disk. Volumes created by the built-in local-path provisioner
//! are below the node's storage directory, which contains nothing else.

use super::context::VolumeContext;
use super::files::run_blocking;
use super::ownership;
use super::volume_type::{BoundVolume, PodVolume, VolumeType};
use crate::config::Paths;
use crate::error::{Error, Result};
use crate::mounts::unmount_inside;
use k8s_openapi::api::core::v1::{LocalVolumeSource, Node, PersistentVolume, Pod};
use kybern_client::informer::Informer;
use kybern_client::transport::{MERGE_PATCH, Resource};
use kybern_client::write::{ObjectPath, Writer};
use kybern_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The Node annotation that holds the path of the node's storage directory.
pub const DIRECTORY_ANNOTATION: &str = "kybern.io/local-path";
/// The prefix of the Node annotations that request the removal of a volume. The volume's name follows the prefix. The
/// controller sets the value to `delete`, and the node changes it to `done`.
const RECLAIM_PREFIX: &str = "reclaim.kybern.io/";
/// The PersistentVolume annotation that names the node on which the volume is stored.
const NODE_ANNOTATION: &str = "kybern.io/node";
/// The PersistentVolume annotation that the provisioner changes from `false` to `true` at the first use.
const USED_ANNOTATION: &str = "local-path.kybern.io/used";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const PROVISIONER: &str = "kybern.io/local-path";

/// The `local` volume type, which only PersistentVolumes have.
pub(super) struct LocalVolume;

#[async_trait::async_trait]
impl VolumeType for LocalVolume {
    fn pod_fields(&self) -> &'static [&'static str] {
        &[]
    }

    fn plugin_dir(&self) -> Option<&'static str> {
        Some("kubernetes.io~local-volume")
    }

    async fn set_up_persistent(
        &self,
        context: &mut VolumeContext<'_>,
        target: &PodVolume<'_>,
        bound: &BoundVolume<'_>,
    ) -> Result<Option<PathBuf>> {
        let Some(source) = &bound.spec.local else { return Ok(None) };
        let node = context.pod.spec.as_ref().and_then(|s| s.node_name.as_deref()).unwrap_or_default();
        // The volume is read once per pod, so it does not show this pod's own use. The link below does.
        let is_first_use = !target.dir.is_symlink() && is_unused(bound.volume, context.pod);
        let path = resolve_path(target.paths, bound.volume, source, node, is_first_use)?;
        // This also creates a link in the pod's directory, which records that the fsGroup has been applied.
        ownership::apply_fs_group(&path, target.dir, &target.paths.pods(), bound.fs_group).await?;
        Ok(Some(path))
    }
}

/// Returns true if no container has run with a provisioned volume. Older servers do not record that. Their volumes
/// count as unused only for the pod that has caused the provisioning, until that pod starts.
fn is_unused(volume: &PersistentVolume, pod: &Pod) -> bool {
    if let Some(used) = volume.metadata.annotations.as_ref().and_then(|all| all.get(USED_ANNOTATION)) {
        return used == "false";
    }
    // A volume that was restored from a manifest may be newer than its pod too, but its claim has another UID.
    let claim_uid = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    claim_uid.map(|uid| format!("pvc-{uid}")) == volume.metadata.name
        && pod.metadata.creation_timestamp <= volume.metadata.creation_timestamp
        && pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"))
}

/// Returns the directory of a volume. That of a provisioned volume is created at its first use, and never again: an
/// application would take an empty directory for a new installation.
fn resolve_path(
    paths: &Paths,
    volume: &PersistentVolume,
    source: &LocalVolumeSource,
    node: &str,
    is_first_use: bool,
) -> Result<PathBuf> {
    let path = PathBuf::from(&source.path);
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let annotation = |key: &str| volume.metadata.annotations.as_ref().and_then(|a| a.get(key)).map(String::as_str);
    if annotation(NODE_ANNOTATION).is_some_and(|volume_node| volume_node != node) {
        return Err(Error::Setup(format!(
            "MountVolume.NodeAffinity check failed for volume {name:?} : no matching NodeSelectorTerms"
        )));
    }
    match volume_dir(paths, name).filter(|_| annotation(PROVISIONED_BY) == Some(PROVISIONER)) {
        Some(dir) if dir == path && is_first_use => create_durable_dir(&path)?,
        // The node's storage directory was copied or moved, but the path in a PersistentVolume cannot change.
        Some(dir) if path.ends_with(Path::new("storage").join(name)) && dir.is_dir() => return Ok(dir),
        Some(_) if !path.exists() => {
            return Err(Error::Setup(format!(
                "path {path:?} does not exist: the volume's files are missing on node {node}; \
                 mount their disk or restore them, or create the directory with mode 777 to start empty"
            )));
        }
        _ => {}
    }
    if path.exists() { Ok(path) } else { Err(Error::Setup(format!("path {:?} does not exist", source.path))) }
}

/// Creates a volume's directory, and the storage directory if needed, so that both survive a power cut.
fn create_durable_dir(dir: &Path) -> Result<()> {
    ownership::create_shared_dir(dir, None)?;
    let sync = |path: &Path| std::fs::File::open(path)?.sync_all();
    dir.ancestors().take(3).try_for_each(sync).map_err(Error::file("sync", dir))
}

/// Returns the directory of a provisioned volume, or `None` if the name would escape the storage directory.
fn volume_dir(paths: &Paths, name: &str) -> Option<PathBuf> {
    let is_plain_name = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    is_plain_name.then(|| paths.local_volumes().join(name))
}

/// Removes the volumes whose deletion is requested in the Node's annotations, and marks those requests as done. Runs
/// until the Node informer stops.
pub async fn reclaim_volumes(nodes: Arc<Informer>, writer: Writer, paths: Paths, node: String) {
    let mut changes = nodes.subscribe();
    while let Some(change) = changes.recv().await {
        // Only use the latest version of the Node, because older ones may request removals that are already done.
        let queued_changes = std::iter::once(change).chain(std::iter::from_fn(|| changes.try_recv().ok()));
        let latest = queued_changes.filter_map(|change| change.new).filter(|n| n.object.metadata.name == node).last();
        let Some(this_node) = latest else { continue };
        let this_node: Node = match this_node.object.deserialize() {
            Ok(this_node) => this_node,
            Err(error) => {
                tracing::error!(%error, "cannot read this node's Node object");
                continue;
            }
        };
        let mut removed_volumes = Vec::new();
        for volume in volumes_to_reclaim(&this_node) {
            match remove(&paths, &volume).await {
                Ok(()) => {
                    tracing::info!(volume, "deleted the files of a released volume");
                    removed_volumes.push(volume);
                }
                // The next change to the Node triggers a retry. The Node's status changes every few minutes.
                Err(error) => tracing::warn!(volume, %error, "cannot remove a volume"),
            }
        }
        if !removed_volumes.is_empty()
            && let Err(error) = report_removed_volumes(&removed_volumes, &writer, &node).await
        {
            tracing::warn!(%error, "cannot report removed volumes");
        }
    }
}

fn volumes_to_reclaim(node: &Node) -> Vec<String> {
    let annotations = node.metadata.annotations.iter().flatten();
    let requests = annotations.filter(|(_, value)| value.as_str() == "delete");
    requests.filter_map(|(key, _)| key.strip_prefix(RECLAIM_PREFIX).map(str::to_owned)).collect()
}

async fn remove(paths: &Paths, volume: &str) -> Result<()> {
    let dir = volume_dir(paths, volume).ok_or_else(|| Error::Setup(format!("invalid volume name {volume:?}")))?;
    // Removing many files is slow and blocks.
    run_blocking(move || remove_files(&dir)).await
}

/// Removes a volume's directory. Pods with Bidirectional mount propagation may have left mounts in it. Those are
/// unmounted first, so that no files on other file systems are deleted.
fn remove_files(dir: &Path) -> Result<()> {
    unmount_inside(&[dir])?;
    match std::fs::remove_dir_all(dir) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::file("remove", dir)(e)),
        _ => Ok(()),
    }
}

/// Reports all removed volumes in one patch, because each write to the Node is sent to all its watchers.
async fn report_removed_volumes(volumes: &[String], writer: &Writer, node: &str) -> Result<()> {
    let path = ObjectPath { resource: &Resource::new("", "v1", "nodes"), namespace: "", name: node, subresource: "" };
    let annotations: BTreeMap<String, &str> =
        volumes.iter().map(|v| (format!("{RECLAIM_PREFIX}{v}"), "done")).collect();
    let patch = json!({"metadata": {"annotations": annotations}});
    writer.patch(path, MERGE_PATCH, &patch).await.map(drop).map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_client::memory::MemoryApi;
    use kybern_client::store::Item;
    use kybern_client::transport::{Selection, Transport};
    use kybern_json::Value;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;
    use tokio_util::sync::CancellationToken;

    fn volume(path: &Path, provisioner: &str) -> (PersistentVolume, LocalVolumeSource) {
        let annotations = json!({PROVISIONED_BY: provisioner, NODE_ANNOTATION: "n1"});
        let volume = json!({"metadata": {"name": "pvc-1", "annotations": annotations}});
        let source = LocalVolumeSource { path: path.display().to_string(), fs_type: None };
        (kybern_json::from_value(volume).unwrap(), source)
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn removing_a_volume_keeps_the_files_that_are_mounted_inside_it() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path());
        let (other, volume) = (dir.path().join("other"), paths.local_volumes().join("pvc-1"));
        std::fs::create_dir(&other).unwrap();
        std::fs::write(other.join("file"), "kept").unwrap();
        std::fs::create_dir_all(volume.join("remote")).unwrap();
        crate::volumes::sub_path::mount_bind(&other, &volume.join("remote")).unwrap();
        for _ in 0..2 {
            remove(&paths, "pvc-1").await.unwrap();
            assert!(!volume.exists() && other.join("file").exists());
        }
    }

    #[test]
    fn only_the_provisioners_directories_are_created() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path());
        let provisioned_dir = paths.local_volumes().join("pvc-1");
        let (persistent_volume, source) = volume(&provisioned_dir, PROVISIONER);
        assert_eq!(resolve_path(&paths, &persistent_volume, &source, "n1", true).unwrap(), provisioned_dir);
        assert_eq!(std::fs::metadata(&provisioned_dir).unwrap().permissions().mode() & 0o7777, 0o777);
        assert!(
            resolve_path(&paths, &persistent_volume, &source, "n2", true)
                .unwrap_err()
                .to_string()
                .contains("NodeAffinity check failed")
        );

        let elsewhere = dir.path().join("elsewhere");
        let (persistent_volume, source) = volume(&elsewhere, PROVISIONER);
        assert!(
            resolve_path(&paths, &persistent_volume, &source, "n1", true)
                .unwrap_err()
                .to_string()
                .contains("does not exist")
        );
        let (persistent_volume, source) = volume(&elsewhere, "by-hand");
        std::fs::create_dir(&elsewhere).unwrap();
        assert_eq!(resolve_path(&paths, &persistent_volume, &source, "n1", true).unwrap(), elsewhere);
    }

    #[test]
    fn volume_names_stay_below_the_storage_directory() {
        let paths = Paths::new(Path::new("/d"), Path::new("/s"));
        assert_eq!(volume_dir(&paths, "pvc-1").as_deref(), Some(Path::new("/d/storage/pvc-1")));
        for name in ["", ".", "..", "../x", "/etc", "a/b"] {
            assert_eq!(volume_dir(&paths, name), None, "{name}");
        }
    }

    #[test]
    fn annotations_request_the_removal_of_volumes() {
        let node = json!({"metadata": {"annotations": {"reclaim.kybern.io/a": "delete", "reclaim.kybern.io/b": "done", "x": "delete"}}});
        assert_eq!(volumes_to_reclaim(&kybern_json::from_value(node).unwrap()), ["a"]);
    }

    #[tokio::test]
    async fn removed_volumes_are_reported_together() {
        let (dir, api, cancel) = (tempfile::tempdir().unwrap(), MemoryApi::default(), CancellationToken::new());
        let (paths, resource) = (Paths::new(dir.path(), dir.path()), Resource::new("", "v1", "nodes"));
        let transport: Arc<dyn Transport> = Arc::new(api.clone());
        let writer = Writer::new(transport.clone(), "test", 0);
        let volumes = ["a", "b", "c"];
        for volume in volumes {
            std::fs::create_dir_all(paths.local_volumes().join(volume).join("data")).unwrap();
        }
        let requests: BTreeMap<_, _> = volumes.map(|v| (format!("{RECLAIM_PREFIX}{v}"), "delete")).into();
        let path = ObjectPath { resource: &resource, namespace: "", name: "", subresource: "" };
        writer.create(path, &json!({"metadata": {"name": "n1", "annotations": requests}})).await.unwrap();

        let nodes = Informer::start(transport, resource.clone(), Selection::default(), None, cancel);
        let all_are_done = |node: &Item| {
            let node: Value = node.object.tree().unwrap();
            node["metadata"]["annotations"].as_object().unwrap().values().all(|value| value == "done")
        };
        let reported = nodes.wait_until(|nodes| nodes.iter().any(all_are_done));
        tokio::select! {
            () = reclaim_volumes(nodes.clone(), writer, paths.clone(), "n1".into()) => {
                panic!("reclaim_volumes must not return");
            }
            reported = tokio::time::timeout(Duration::from_secs(30), reported) => reported.unwrap(),
        }
        assert_eq!(api.writes(), 2, "the Node was created and changed once");
        assert_eq!(std::fs::read_dir(paths.local_volumes()).unwrap().count(), 0);
    }

    #[test]
    fn the_directory_of_a_used_volume_is_never_created() {
        let (before, after) = ("2026-01-01T00:00:00Z", "2026-01-03T00:00:00Z");
        for (case, used, claim_uid, pod_created, phase, is_created) in [
            ("new", Some("false"), "1", after, "Pending", true),
            ("used", Some("true"), "1", before, "Pending", false),
            ("new, from an older server", None, "1", before, "Pending", true),
            ("old, with its first pod", None, "1", before, "Running", false),
            ("old, with a later pod", None, "1", after, "Pending", false),
            ("old, restored from a manifest", None, "2", before, "Pending", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let paths = Paths::new(dir.path(), dir.path());
            let (mut volume, source) = volume(&paths.local_volumes().join("pvc-1"), PROVISIONER);
            let annotation = used.map(|used| (USED_ANNOTATION.to_owned(), used.to_owned()));
            volume.metadata.annotations.get_or_insert_default().extend(annotation);
            volume.metadata.creation_timestamp = kybern_json::from_value(json!("2026-01-02T00:00:00Z")).unwrap();
            volume.spec = kybern_json::from_value(json!({"claimRef": {"uid": claim_uid}})).unwrap();
            let pod = json!({"metadata": {"creationTimestamp": pod_created}, "status": {"phase": phase}});
            let is_first_use = is_unused(&volume, &kybern_json::from_value(pod).unwrap());
            let result = resolve_path(&paths, &volume, &source, "n1", is_first_use);
            assert_eq!(Path::new(&source.path).exists(), is_created, "{case}");
            assert_eq!(result.is_err_and(|e| e.to_string().contains("files are missing")), !is_created, "{case}");
        }
    }
}
