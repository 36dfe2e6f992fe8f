//! Creates the mount points for nested volumes, which containers mount inside another volume.

use super::sub_path;
use crate::error::Result;
use crate::pods::spec;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use std::path::{Component, Path, PathBuf};

/// Creates a directory in the volume called `name`, whose path is `dir`, for each mount nested below it. The runtime
/// cannot create these directories, because the volume is mounted read-only in containers.
///
/// # Errors
/// When a directory cannot be created.
pub(super) fn create(pod: &Pod, name: &str, dir: &Path) -> Result<()> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    let non_ephemeral_mounts = spec::non_ephemeral_containers(spec).map(|(c, _)| c.volume_mounts.as_deref());
    let ephemeral_mounts = spec.ephemeral_containers.iter().flatten().map(|c| c.volume_mounts.as_deref());
    for mounts in non_ephemeral_mounts.chain(ephemeral_mounts).flatten() {
        for path in paths_below(mounts, name) {
            sub_path::create_dir(dir, &path)?;
        }
    }
    Ok(())
}

/// Returns the paths of the mounts that are nested in the volume called `name`, relative to that volume.
fn paths_below(mounts: &[VolumeMount], name: &str) -> Vec<PathBuf> {
    let paths: Vec<PathBuf> = mounts.iter().map(|m| normalize(&m.mount_path)).collect();
    let volume_paths = mounts.iter().zip(&paths).filter(|(m, _)| m.name == name).map(|(_, path)| path);
    let nested_paths = volume_paths.flat_map(|base| paths.iter().filter_map(move |path| path.strip_prefix(base).ok()));
    nested_paths.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned).collect()
}

/// Resolves `.` and `..` in a container path, and makes it relative to the container's root.
fn normalize(path: &str) -> PathBuf {
    let mut normalized_path = PathBuf::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => normalized_path.push(name),
            Component::ParentDir => {
                normalized_path.pop();
            }
            _ => {}
        }
    }
    normalized_path
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn mounts_below_a_volume_get_a_directory() {
        let pod = json!({"metadata": {}, "spec": {
            "initContainers": [{"name": "i", "volumeMounts": [
                {"name": "v", "mountPath": "/"}, {"name": "w", "mountPath": "/from/init"}]}],
            "containers": [{"name": "c", "volumeMounts": [
                {"name": "v", "mountPath": "/etc/v/"}, {"name": "w", "mountPath": "/etc/./v/w"},
                {"name": "x", "mountPath": "/etc/v/x/../y"}, {"name": "w", "mountPath": "/etc/v-2"},
                {"name": "x", "mountPath": "/etc/v/../../outside"}]}],
            "ephemeralContainers": [{"name": "e", "volumeMounts": [
                {"name": "v", "mountPath": "/v"}, {"name": "w", "mountPath": "/v/late"}]}]}});
        let pod: Pod = kybern_json::from_value(pod).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        std::fs::create_dir(&volume).unwrap();
        for _ in 0..2 {
            create(&pod, "v", &volume).unwrap();
        }
        let mut created_dirs: Vec<_> = std::fs::read_dir(&volume).unwrap().map(|e| e.unwrap().file_name()).collect();
        created_dirs.sort();
        assert_eq!(created_dirs, ["from", "late", "w", "y"]);
        assert!(volume.join("from/init").is_dir());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is created outside the volume");
    }
}
