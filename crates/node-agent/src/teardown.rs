//! Removes a node's processes, mounts and cgroups from the machine, whatever state they are in.
//!
//! The teardown does not use the container runtime, so it also works after all processes have been killed.

use crate::cgroup::{CgroupDriver, Cgroups, kill_all};
use crate::config::Paths;
use crate::error::{Error, Result};
use crate::mounts::unmount_inside;
use crate::plugins::directory;
use crate::runtime::leaked_shims;
use crate::volumes::{csi, kubelet_dir};
use std::time::Duration;

pub use crate::mounts::{mounts_below, unmount_below};
pub use crate::pods::log_collection::{NODE_LOG_DIR, remove_empty_log_dirs};

/// How long to wait for killed processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Kills a node's containers, shims and containerd, unmounts everything that the node has mounted, and removes its
/// cgroups and the run-time state of its containers. Other files are kept. The agent must not be running.
///
/// # Errors
/// Returns the first error. A failed step does not prevent the later ones from running.
pub async fn teardown(paths: &Paths, cgroup_root: &str) -> Result<()> {
    // The runtime cannot be asked for its cgroup driver, so the cgroups of both drivers are cleaned up.
    let cgroup_trees =
        [CgroupDriver::Cgroupfs, CgroupDriver::Systemd].map(|driver| Cgroups::new(cgroup_root).with_driver(driver));
    let mut pids = runtime_processes(paths);
    // containerd and the shims are killed first, because they could start other processes.
    kill_all(&pids);
    let container_pids: Vec<i32> = cgroup_trees.iter().flat_map(Cgroups::processes).collect();
    kill_all(&container_pids);
    pids.extend(container_pids);
    wait_for_exit(&pids).await;
    kubelet_dir::remove_all(paths);
    let unmount_result = csi::unmount_recorded_volumes(paths).and(directory::unmount(paths));
    let unmount_result = unmount_result.and(unmount_inside(&[paths.data_dir(), paths.state_dir()]));
    let cgroup_result = cgroup_trees.iter().map(Cgroups::remove_all).fold(Ok(()), Result::and);
    let unmount_result = unmount_result.and_then(|()| leaked_shims::remove_all_bundles(paths));
    let pid_file = paths.containerd_pid();
    if pid_file.exists() {
        std::fs::remove_file(&pid_file).map_err(Error::file("remove", &pid_file))?;
    }
    unmount_result.and(cgroup_result)
}

/// Returns the PIDs of this node's containerd and shims. They are recognised by the path of the node's containerd
/// configuration or socket in their arguments.
fn runtime_processes(paths: &Paths) -> Vec<i32> {
    let node_paths = [paths.containerd_config(), paths.containerd_socket()];
    let belongs_to_node = |pid: &i32| {
        let Ok(command) = std::fs::read(format!("/proc/{pid}/cmdline")) else { return false };
        let mut arguments = command.split(|b| *b == 0);
        let program = arguments.next().unwrap_or_default();
        let is_containerd =
            String::from_utf8_lossy(program).rsplit('/').next().is_some_and(|p| p.starts_with("containerd"));
        is_containerd && arguments.any(|a| node_paths.iter().any(|path| a == path.as_os_str().as_encoded_bytes()))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).filter(belongs_to_node).collect()
}

/// Waits until the processes have exited. They are not children of this process, so this function polls /proc. Zombies
/// (state Z) count as exited.
async fn wait_for_exit(pids: &[i32]) {
    let is_alive = |pid: &i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit(')').next().is_some_and(|rest| !rest.trim().is_empty() && !rest.trim_start().starts_with('Z'))
    };
    let deadline = tokio::time::Instant::now() + EXIT_TIMEOUT;
    while pids.iter().any(is_alive) && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
