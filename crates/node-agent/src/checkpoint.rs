//! On-disk checkpoints of the pods that may start after a reboot while no server is reachable (`--offline-restart`).
//! The files are readable only by their owner.
//!
//! The cluster may have replaced such a pod in the meantime, so a pod is checkpointed only if a second instance is
//! harmless. This excludes StatefulSet pods and pods with single-node (`ReadWriteOnce` or `ReadWriteOncePod`) volumes.

use crate::error::{Error, Result};
use crate::volumes::is_used;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod, Volume};
use kybern_api::object::Object;
use kybern_client::codec;
use kybern_json::RawValue;
use kybern_node_support::private_file;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

/// A ConfigMap or Secret that a pod refers to, paired with its resource name (`configmaps` or `secrets`).
pub type ReferencedObject = (&'static str, Object);

/// The stored form of a pod.
#[derive(Serialize, Deserialize)]
struct PodCheckpoint {
    pod: Box<RawValue>,
    config_maps: Vec<Box<RawValue>>,
    secrets: Vec<Box<RawValue>>,
    /// The bound volumes by claim name.
    volumes: BTreeMap<String, PersistentVolume>,
}

/// A pod that was read from its checkpoint.
#[derive(Debug)]
pub struct RestoredPod {
    /// The pod.
    pub pod: Object,
    /// The ConfigMaps and Secrets that it refers to.
    pub referenced_objects: Vec<ReferencedObject>,
    /// The bound volumes by claim name.
    pub volumes: BTreeMap<String, PersistentVolume>,
}

/// The pod's generation and phase, and the revisions of the referenced objects. A checkpoint is rewritten only if one
/// of them changes.
type Fingerprint = (i64, String, Vec<u64>);

/// The checkpoints of the node's pods.
#[derive(Debug)]
pub struct CheckpointStore {
    dir: PathBuf,
    fingerprints: Mutex<HashMap<String, Fingerprint>>,
    /// The pods that were started from a checkpoint, by uid.
    restored_pods: Mutex<HashMap<String, RestoredPod>>,
}

impl CheckpointStore {
    /// Creates a store in this directory.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.into(), fingerprints: Mutex::default(), restored_pods: Mutex::default() }
    }

    /// If the pod may restart offline, saves it with everything that it refers to. Otherwise, removes its checkpoint.
    ///
    /// # Errors
    /// When the checkpoint cannot be written.
    pub fn save(
        &self,
        object: &Object,
        pod: &Pod,
        referenced_objects: &[ReferencedObject],
        volumes: BTreeMap<String, PersistentVolume>,
    ) -> Result<()> {
        let uid = object.metadata.uid.as_str();
        if !can_restart_offline(pod, &volumes) {
            return self.remove(uid);
        }
        let phase = pod.status.as_ref().and_then(|s| s.phase.clone()).unwrap_or_default();
        let fingerprint =
            (object.metadata.generation, phase, referenced_objects.iter().map(|(_, o)| o.revision).collect());
        if self.fingerprints.lock().get(uid) == Some(&fingerprint) {
            return Ok(());
        }
        let encode_all = |resource: &str| {
            let objects = referenced_objects.iter().filter(|(r, _)| *r == resource);
            objects.map(|(_, o)| raw_json(o)).collect::<Result<Vec<_>>>()
        };
        let checkpoint = PodCheckpoint {
            pod: raw_json(object)?,
            config_maps: encode_all("configmaps")?,
            secrets: encode_all("secrets")?,
            volumes,
        };
        let encoded = kybern_json::to_vec(&checkpoint).map_err(|source| Error::Encode { target: "Pod", source })?;
        let file = self.file(uid);
        private_file::replace(&file, encoded).map_err(Error::file("write", &file))?;
        self.fingerprints.lock().insert(uid.to_owned(), fingerprint);
        Ok(())
    }

    /// Removes the checkpoint of a pod that has ended.
    ///
    /// # Errors
    /// When its file cannot be removed.
    pub fn remove(&self, uid: &str) -> Result<()> {
        self.fingerprints.lock().remove(uid);
        self.restored_pods.lock().remove(uid);
        let file = self.file(uid);
        private_file::remove(&file).map_err(Error::file("remove", &file))
    }

    /// Reads all checkpoints and returns their pods. The node runs these pods until it gets the real pod list from the
    /// API. Damaged checkpoints are skipped.
    pub fn restore(&self) -> Vec<Object> {
        let files = std::fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|e| e.path());
        let json_files = files.filter(|f| f.extension().is_some_and(|e| e == "json"));
        let pods = json_files.filter_map(|file| {
            let log_error =
                |error: String| tracing::warn!(file = %file.display(), error, "cannot read a pod's checkpoint");
            std::fs::read(&file).map_err(|e| e.to_string()).and_then(|text| parse(&text)).map_err(log_error).ok()
        });
        let mut restored_pods = self.restored_pods.lock();
        *restored_pods = pods.map(|restored_pod| (restored_pod.pod.metadata.uid.to_string(), restored_pod)).collect();
        restored_pods.values().map(|restored_pod| restored_pod.pod.clone()).collect()
    }

    /// Returns the UIDs of the pods that were started from a checkpoint, and clears the list. Called once the API is
    /// reachable.
    pub fn take_restored_uids(&self) -> Vec<String> {
        self.restored_pods.lock().drain().map(|(uid, _)| uid).collect()
    }

    /// Returns true if the pod was started from a checkpoint and the API has not been reachable since.
    pub fn is_restored(&self, uid: &str) -> bool {
        self.restored_pods.lock().contains_key(uid)
    }

    /// Returns an object that a restored pod refers to.
    pub fn referenced_object(&self, resource: &str, namespace: &str, name: &str) -> Option<Object> {
        let restored_pods = self.restored_pods.lock();
        let mut referenced_objects = restored_pods.values().flat_map(|restored_pod| &restored_pod.referenced_objects);
        let is_match = |(object_resource, object): &&ReferencedObject| {
            *object_resource == resource && object.metadata.namespace == namespace && object.metadata.name == name
        };
        referenced_objects.find(is_match).map(|(_, object)| object.clone())
    }

    /// Returns the PersistentVolume that is bound to one of a restored pod's claims.
    pub fn bound_volume(&self, uid: &str, claim: &str) -> Option<PersistentVolume> {
        self.restored_pods.lock().get(uid)?.volumes.get(claim).cloned()
    }

    fn file(&self, uid: &str) -> PathBuf {
        self.dir.join(format!("{uid}.json"))
    }
}

/// Returns true if the pod is still active and a second instance of it on another node is harmless.
fn can_restart_offline(pod: &Pod, volumes: &BTreeMap<String, PersistentVolume>) -> bool {
    let owners = pod.metadata.owner_references.iter().flatten();
    let is_stateful = owners.filter(|o| o.controller == Some(true)).any(|o| o.kind == "StatefulSet");
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
    let is_terminated = pod.metadata.deletion_timestamp.is_some() || matches!(phase, Some("Succeeded" | "Failed"));
    let is_shared = |volume: &PersistentVolume| {
        let modes = volume.spec.as_ref().and_then(|s| s.access_modes.as_ref());
        modes.is_some_and(|modes| !modes.is_empty() && modes.iter().all(|mode| mode.ends_with("Many")))
    };
    !is_stateful && !is_terminated && claim_names(pod).iter().all(|c| volumes.get(c).is_some_and(is_shared))
}

/// Returns the names of the PersistentVolumeClaims that a pod's containers use. The others are never looked up.
fn claim_names(pod: &Pod) -> Vec<String> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    let claim = |volume: &Volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (None, Some(_)) => Some(format!("{name}-{}", volume.name)),
        (None, None) => None,
    };
    volumes.filter(|volume| is_used(pod, &volume.name)).filter_map(claim).collect()
}

fn raw_json(object: &Object) -> Result<Box<RawValue>> {
    kybern_json::from_slice(&object.bytes.unpack()).map_err(|source| Error::Decode { target: "object", source })
}

fn parse(text: &[u8]) -> std::result::Result<RestoredPod, String> {
    let checkpoint: PodCheckpoint = kybern_json::from_slice(text).map_err(|e| e.to_string())?;
    let object = |raw: &RawValue| codec::parse_object(raw.get().as_bytes()).map_err(|e| e.to_string());
    let config_maps = checkpoint.config_maps.iter().map(|o| Ok(("configmaps", object(o)?)));
    let secrets = checkpoint.secrets.iter().map(|o| Ok(("secrets", object(o)?)));
    let referenced_objects = config_maps.chain(secrets).collect::<std::result::Result<_, String>>()?;
    Ok(RestoredPod { pod: object(&checkpoint.pod)?, referenced_objects, volumes: checkpoint.volumes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{Value, json};
    use std::os::unix::fs::PermissionsExt;

    fn object(tree: &Value) -> Object {
        codec::parse_object(tree.to_string().as_bytes()).unwrap()
    }

    fn pod(change: impl Fn(&mut Value)) -> (Object, Pod) {
        let mut tree = json!({
            "metadata": {"name": "a", "namespace": "n", "uid": "u1", "resourceVersion": "7", "generation": 1},
            "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Running"}});
        change(&mut tree);
        (object(&tree), kybern_json::from_value(tree).unwrap())
    }

    fn secret() -> ReferencedObject {
        ("secrets", object(&json!({"metadata": {"name": "s", "namespace": "n", "resourceVersion": "3"}})))
    }

    fn volume(modes: &[&str]) -> BTreeMap<String, PersistentVolume> {
        let volume = json!({"metadata": {"name": "v"}, "spec": {"accessModes": modes}});
        BTreeMap::from([("data".to_owned(), kybern_json::from_value(volume).unwrap())])
    }

    #[test]
    fn a_pod_is_restored_with_its_references() {
        let dir = tempfile::tempdir().unwrap();
        let store = CheckpointStore::new(&dir.path().join("offline"));
        let (running_pod, typed_pod) = pod(|_| {});
        store.save(&running_pod, &typed_pod, &[secret()], BTreeMap::new()).unwrap();
        let file = dir.path().join("offline/u1.json");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(dir.path().join("offline/u2.json"), "{").unwrap();

        let reopened_store = CheckpointStore::new(&dir.path().join("offline"));
        assert!(!reopened_store.is_restored("u1") && reopened_store.referenced_object("secrets", "n", "s").is_none());
        let pods: Vec<_> = reopened_store.restore().iter().map(|p| p.metadata.key()).collect();
        assert_eq!(pods, ["n/a"], "the damaged checkpoint is skipped");
        assert!(
            reopened_store.is_restored("u1")
                && reopened_store.referenced_object("secrets", "n", "s").is_some_and(|o| o.revision == 3)
        );
        assert!(
            reopened_store.referenced_object("configmaps", "n", "s").is_none()
                && reopened_store.referenced_object("secrets", "m", "s").is_none()
        );
        assert_eq!(reopened_store.take_restored_uids(), ["u1"]);
        assert!(!reopened_store.is_restored("u1") && reopened_store.referenced_object("secrets", "n", "s").is_none());
        reopened_store.remove("u1").unwrap();
        assert!(!file.exists() && reopened_store.remove("u1").is_ok());
    }

    #[test]
    fn only_pods_that_may_run_twice_are_checkpointed() {
        let dir = tempfile::tempdir().unwrap();
        let store = CheckpointStore::new(dir.path());
        let is_checkpointed = |change: &dyn Fn(&mut Value), volumes: BTreeMap<String, PersistentVolume>| {
            let (eligible_pod, typed_pod) = pod(|_| {});
            store.save(&eligible_pod, &typed_pod, &[], BTreeMap::new()).unwrap();
            let (object, typed_pod) = pod(change);
            store.save(&object, &typed_pod, &[], volumes).unwrap();
            dir.path().join("u1.json").exists()
        };
        let add_unused_claim = |p: &mut Value| {
            p["spec"]["volumes"] = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
        };
        let add_claim = |p: &mut Value| {
            add_unused_claim(p);
            p["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "d", "mountPath": "/d"}]);
        };
        let owner = |kind: &'static str| {
            move |p: &mut Value| {
                let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "o", "controller": true});
                p["metadata"]["ownerReferences"] = json!([owner]);
            }
        };
        let no_volumes = BTreeMap::new;
        assert!(is_checkpointed(&add_unused_claim, no_volumes()));
        assert!(
            is_checkpointed(&owner("ReplicaSet"), no_volumes())
                && !is_checkpointed(&owner("StatefulSet"), no_volumes())
        );
        assert!(!is_checkpointed(&|p| p["status"]["phase"] = "Succeeded".into(), no_volumes()));
        assert!(!is_checkpointed(
            &|p| p["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into(),
            no_volumes()
        ));
        assert!(
            is_checkpointed(&add_claim, volume(&["ReadWriteMany"]))
                && is_checkpointed(&add_claim, volume(&["ReadOnlyMany", "ReadWriteMany"]))
        );
        assert!(
            !is_checkpointed(&add_claim, volume(&["ReadWriteOnce"]))
                && !is_checkpointed(&add_claim, volume(&["ReadWriteOncePod"]))
        );
        assert!(
            !is_checkpointed(&add_claim, volume(&["ReadWriteOnce", "ReadWriteMany"]))
                && !is_checkpointed(&add_claim, volume(&[]))
        );
        assert!(!is_checkpointed(&add_claim, no_volumes()), "an unknown volume");
    }

    #[test]
    fn unchanged_pods_are_not_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = CheckpointStore::new(dir.path());
        let (running_pod, typed_pod) = pod(|_| {});
        store.save(&running_pod, &typed_pod, &[], BTreeMap::new()).unwrap();
        std::fs::remove_file(dir.path().join("u1.json")).unwrap();
        store.save(&running_pod, &typed_pod, &[], BTreeMap::new()).unwrap();
        assert!(!dir.path().join("u1.json").exists());
        store.save(&running_pod, &typed_pod, &[secret()], BTreeMap::new()).unwrap();
        assert!(dir.path().join("u1.json").exists());
    }
}
