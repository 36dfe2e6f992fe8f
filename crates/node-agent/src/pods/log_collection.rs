//! Shows container logs to log collectors in `/var/log/pods` and `/var/log/containers`, where the kubelet keeps them.
//!
//! The logs are in the agent's data directory, because several nodes may share a machine. They are mounted into the
//! containers that mount one of these directories or `/var/log` from the node. The mounts are read-only, so that a
//! container cannot replace a log with a link to another file.

use super::config::log_path;
use crate::config::Paths;
use crate::error::{Error, Result};
use crate::runtime::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID, Runtime};
use kybern_wire::cri as pb;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The machine's log directory.
pub const NODE_LOG_DIR: &str = "/var/log";
/// The kubelet's directory for container logs, in the machine's log directory.
const PODS_DIR: &str = "pods";
/// The kubelet's directory for links to container logs, in the machine's log directory.
const LINKS_DIR: &str = "containers";
/// The longest file name, without `.log`.
const MAX_STEM_LENGTH: usize = 251;

/// Returns the names of the kubelet's directories in `/var/log`, each with the agent's directory that replaces it.
fn log_dirs(paths: &Paths) -> [(&'static str, PathBuf); 2] {
    [(PODS_DIR, paths.logs()), (LINKS_DIR, paths.log_links())]
}

/// Creates the directories that a hostPath volume for `host_path` needs if it includes container logs. Errors are only
/// logged, because the pod may be interested in other logs.
pub(crate) fn create_dirs(paths: &Paths, node_log_dir: &Path, host_path: &Path) {
    for (name, source) in log_dirs(paths) {
        let dir = node_log_dir.join(name);
        if (host_path == node_log_dir || host_path == dir.as_path())
            && let Err(error) = std::fs::create_dir_all(&source).and_then(|()| std::fs::create_dir_all(&dir))
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot show container logs to a pod");
        }
    }
}

/// Removes `pods` and `containers` from the machine's log directory if they are empty. Kybern uses them only as mount
/// points, so any content belongs to another program.
pub fn remove_empty_log_dirs(node_log_dir: &Path) {
    for name in [PODS_DIR, LINKS_DIR] {
        // This fails, as intended, for a directory that has content, and for a link.
        let _ = std::fs::remove_dir(node_log_dir.join(name));
    }
}

/// Adds the container logs to those of a container's mounts that would include them on a node with a kubelet.
pub(super) fn add_mounts(paths: &Paths, node_log_dir: &Path, mounts: &mut Vec<pb::Mount>) {
    for (name, source) in log_dirs(paths) {
        let (dir, source) = (node_log_dir.join(name), source.display().to_string());
        for mount in mounts.iter_mut().filter(|m| Path::new(&m.host_path) == dir.as_path()) {
            mount.host_path.clone_from(&source);
            mount.readonly = true;
        }
        // A mount below a bidirectional one would propagate to the node.
        let bidirectional = i32::from(pb::MountPropagation::PropagationBidirectional);
        let parents =
            mounts.iter().filter(|m| Path::new(&m.host_path) == node_log_dir && m.propagation != bidirectional);
        let targets: Vec<PathBuf> = parents.map(|m| Path::new(&m.container_path).join(name)).collect();
        for target in targets {
            if dir.is_dir() && mounts.iter().all(|m| Path::new(&m.container_path) != target.as_path()) {
                let (container_path, host_path) = (target.display().to_string(), source.clone());
                mounts.push(pb::Mount { container_path, host_path, readonly: true, ..Default::default() });
            }
        }
    }
}

/// Keeps a link to the log of each container. Collectors read the pod, namespace and container from the link's name.
///
/// # Errors
/// When the runtime's containers cannot be listed, or a link cannot be created or removed.
pub(crate) async fn update_links(runtime: &dyn Runtime, paths: &Paths) -> Result<()> {
    let dir = paths.log_links();
    if !dir.exists() {
        // No pod has ever mounted the links.
        return Ok(());
    }
    let containers = runtime.containers(None).await?;
    let mut missing: BTreeMap<PathBuf, PathBuf> = containers.iter().filter_map(|c| link_and_target(&dir, c)).collect();
    for link in std::fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if missing.remove(&link).is_none() {
            std::fs::remove_file(&link).map_err(Error::file("remove", &link))?;
        }
    }
    for (link, target) in &missing {
        std::os::unix::fs::symlink(target, link).map_err(Error::file("link", link))?;
    }
    Ok(())
}

/// Returns a container's link in `dir`, and the path of its log as collectors see it.
fn link_and_target(dir: &Path, container: &pb::Container) -> Option<(PathBuf, PathBuf)> {
    let label = |key: &str| container.labels.get(key);
    let (namespace, pod, uid) = (label(POD_NAMESPACE)?, label(POD_NAME)?, label(POD_UID)?);
    let name = label(CONTAINER_NAME)?;
    let stem: String = format!("{pod}_{namespace}_{name}-{}", container.id).chars().take(MAX_STEM_LENGTH).collect();
    let log = log_path(name, container.metadata.as_ref()?.attempt);
    let target = format!("{NODE_LOG_DIR}/{PODS_DIR}/{namespace}_{pod}_{uid}/{log}");
    Some((dir.join(format!("{stem}.log")), PathBuf::from(target)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_node_runtime::fake::FakeRuntime;

    #[test]
    fn mounts_of_the_log_directories_include_the_container_logs() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, logs) = (Paths::new(dir.path(), dir.path()), dir.path().join("var-log"));
        let mount = |container_path: &str, host_path: &Path, readonly: bool| pb::Mount {
            container_path: container_path.into(),
            host_path: host_path.display().to_string(),
            readonly,
            ..Default::default()
        };
        create_dirs(&paths, &logs, dir.path());
        assert!(!logs.exists(), "other volumes create nothing");
        create_dirs(&paths, &logs, &logs);
        let mut mounts = vec![mount("/l", &logs, false), mount("/l/pods", &logs.join("pods"), false)];
        add_mounts(&paths, &logs, &mut mounts);
        let expected = [
            mount("/l", &logs, false),
            mount("/l/pods", &paths.logs(), true),
            mount("/l/containers", &paths.log_links(), true),
        ];
        assert_eq!(mounts, expected);
    }

    #[test]
    fn only_empty_log_directories_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, logs) = (Paths::new(dir.path(), dir.path()), dir.path().join("var-log"));
        create_dirs(&paths, &logs, &logs);
        let foreign_dir = logs.join("pods/kubelet-pod");
        std::fs::create_dir(&foreign_dir).unwrap();
        remove_empty_log_dirs(&logs);
        assert!(foreign_dir.exists() && !logs.join("containers").exists());
        std::fs::remove_dir(&foreign_dir).unwrap();
        remove_empty_log_dirs(&logs);
        assert_eq!(std::fs::read_dir(&logs).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_container_has_a_link_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, fake) = (Paths::new(dir.path(), dir.path()), FakeRuntime::default());
        let labels = [(POD_NAMESPACE, "ns"), (POD_NAME, "p"), (POD_UID, "u"), (CONTAINER_NAME, "c")];
        let config = pb::ContainerConfig {
            metadata: Some(pb::ContainerMetadata { name: "c".into(), attempt: 2 }),
            labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            ..Default::default()
        };
        let id = fake.create_container("s", config, pb::PodSandboxConfig::default()).await.unwrap();
        let link = paths.log_links().join(format!("p_ns_c-{id}.log"));
        update_links(&fake, &paths).await.unwrap();
        assert!(!link.is_symlink(), "a node without collectors keeps no links");
        let logs = dir.path().join("var-log");
        create_dirs(&paths, &logs, &logs);
        for _ in 0..2 {
            update_links(&fake, &paths).await.unwrap();
            assert_eq!(std::fs::read_link(&link).unwrap(), Path::new("/var/log/pods/ns_p_u/c/2.log"));
        }
        fake.remove_container(&id).await.unwrap();
        update_links(&fake, &paths).await.unwrap();
        assert!(!link.is_symlink());
    }
}
