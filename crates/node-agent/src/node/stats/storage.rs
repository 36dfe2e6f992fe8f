//! The disk usage of a pod in `/stats/summary`: its logs, its volumes other than CSI volumes, and the total.

use super::fs_stats;
use crate::config::Paths;
use k8s_openapi::api::core::v1::{Pod, Volume};
use kybern_json::{Value, json};
use kybern_node_volumes::disk_usage::{Measurement, Method, VOLUME_DIRS};
use std::collections::HashMap;
use std::path::PathBuf;

/// The directories of a pod.
pub(super) struct PodStorage {
    namespace: String,
    dir: PathBuf,
    logs: PathBuf,
    container_logs: Vec<PathBuf>,
    volumes: Vec<VolumeDir>,
}

/// A volume whose usage the kubelet reports.
struct VolumeDir {
    name: String,
    path: PathBuf,
    method: Method,
    claim: Option<String>,
    /// True if the volume counts towards the pod's ephemeral storage.
    is_ephemeral_storage: bool,
}

impl PodStorage {
    /// Finds the directories for a pod's entry in the summary. `pod` is `None` if the API has no such pod.
    pub(super) fn new(paths: &Paths, entry: &Value, pod: Option<&Pod>) -> Self {
        let [namespace, name, uid] =
            ["namespace", "name", "uid"].map(|field| entry["podRef"][field].as_str().unwrap_or_default());
        let (dir, logs) = (paths.pod(uid), paths.pod_logs(namespace, name, uid));
        let containers = entry["containers"].as_array().into_iter().flatten();
        let container_logs = containers.map(|c| logs.join(c["name"].as_str().unwrap_or_default())).collect();
        let volumes = pod.and_then(|pod| pod.spec.as_ref()?.volumes.as_ref()).into_iter().flatten();
        let volumes = volumes.filter_map(|v| VolumeDir::new(v, name, dir.join("volumes").join(&v.name))).collect();
        Self { namespace: namespace.to_owned(), dir, logs, container_logs, volumes }
    }

    /// Returns the directories to measure.
    pub(super) fn directories(&self) -> Vec<(PathBuf, Method)> {
        let mut dirs = vec![(self.dir.clone(), Method::Walk(VOLUME_DIRS)), (self.logs.clone(), Method::Walk(&[]))];
        dirs.extend(self.container_logs.iter().map(|dir| (dir.clone(), Method::Walk(&[]))));
        dirs.extend(self.volumes.iter().map(|volume| (volume.path.clone(), volume.method)));
        dirs
    }

    /// Adds the usage to the pod's entry in the summary. Directories without a measurement are omitted.
    pub(super) fn add_to_entry(&self, entry: &mut Value, measurements: &HashMap<PathBuf, Measurement>) {
        for (container, logs) in entry["containers"].as_array_mut().into_iter().flatten().zip(&self.container_logs) {
            if let Some(measurement) = measurements.get(logs) {
                container["logs"] = directory_stats(measurement);
            }
        }
        let volumes = self.volumes.iter().filter_map(|v| Some(v.stats(&self.namespace, measurements.get(&v.path)?)));
        let volumes: Vec<Value> = volumes.collect();
        if !volumes.is_empty() {
            entry["volume"] = volumes.into();
        }
        // The total already has the containers' writable layers.
        let total = &mut entry["ephemeral-storage"];
        let ephemeral_volumes = self.volumes.iter().filter(|v| v.is_ephemeral_storage).map(|v| &v.path);
        for measurement in ephemeral_volumes.chain([&self.dir, &self.logs]).filter_map(|dir| measurements.get(dir)) {
            for (field, amount) in [("usedBytes", measurement.usage.bytes), ("inodesUsed", measurement.usage.inodes)] {
                let sum = total[field].as_i64().unwrap_or(0).saturating_add(amount);
                total[field] = sum.into();
            }
        }
    }
}

impl VolumeDir {
    /// Returns `None` for the volume types that have no usage, such as `hostPath`. Of the PersistentVolumes, only
    /// `local` and `nfs` volumes appear at `path`.
    fn new(volume: &Volume, pod_name: &str, path: PathBuf) -> Option<Self> {
        let claim = volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.clone());
        let claim = claim.or_else(|| volume.ephemeral.as_ref().map(|_| format!("{pod_name}-{}", volume.name)));
        let has_api_content = volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some();
        let method = if claim.is_some() || volume.nfs.is_some() {
            Method::FileSystem
        } else if has_api_content || volume.empty_dir.is_some() {
            Method::Walk(&[])
        } else {
            return None;
        };
        let is_on_disk = volume.empty_dir.as_ref().is_some_and(|e| e.medium.as_deref().unwrap_or_default().is_empty());
        let is_ephemeral_storage = is_on_disk || volume.config_map.is_some();
        Some(Self { name: volume.name.clone(), path, method, claim, is_ephemeral_storage })
    }

    fn stats(&self, namespace: &str, measurement: &Measurement) -> Value {
        let mut stats = directory_stats(measurement);
        stats["name"] = self.name.as_str().into();
        if let Some(claim) = &self.claim {
            stats["pvcRef"] = json!({ "name": claim, "namespace": namespace });
        }
        stats
    }
}

fn directory_stats(measurement: &Measurement) -> Value {
    let mut stats = fs_stats(measurement.filesystem, measurement.time);
    stats["usedBytes"] = measurement.usage.bytes.into();
    stats["inodesUsed"] = measurement.usage.inodes.into();
    stats
}
