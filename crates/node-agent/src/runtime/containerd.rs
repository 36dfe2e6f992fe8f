//! The containerd that the agent manages. The agent configures, starts and restarts it, or adopts the one that an
//! earlier run of the agent started.
//!
//! Containers survive the death of containerd and of the agent: each sandbox has its own shim process, and the next
//! containerd with the same state directory finds them.

use super::Runtime;
use crate::config::Paths;
use crate::error::{Error, Result};
use crate::tail::tail;
use kybern_node_images::import::Importer;
use kybern_node_images::pause;
use kybern_node_images::registries::Registries;
use kybern_node_runtime::cri::{self, CriClient};
use kybern_node_runtime::events::{self, ContainerEvent, RuntimeEvent};
use kybern_node_support::private_file;
use kybern_wire::containerd::services::version::v1::version_client::VersionClient;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// How long containerd may take to open its database and start its plugins, even on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long containerd may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The first delay before containerd is restarted. It doubles with each restart.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest delay before a restart. The backoff is reset if containerd ran for longer than this.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The size in bytes above which the log is truncated.
const MAX_LOG_BYTES: u64 = 64 << 20;
/// The number of bytes to read from the end of the log to find its last line.
const LOG_TAIL_BYTES: u64 = 16 << 10;
/// Directories to search for programs, in addition to PATH.
const PROGRAM_DIRS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/usr/local/sbin", "/usr/sbin"];

/// The destinations to which the runtime's events are forwarded.
#[derive(Debug, Clone)]
pub struct RuntimeEvents {
    /// An event is sent here for each container that exits.
    pub container_events: mpsc::Sender<ContainerEvent>,
    /// Notified when the images change.
    pub images_changed: Arc<Notify>,
}

/// The node's containerd process.
#[derive(Debug)]
pub struct Containerd {
    paths: Paths,
    program: PathBuf,
    channel: Channel,
    /// The child process. `None` for an adopted containerd, which is not a child of the agent.
    child: Option<Child>,
    /// True once the node has started to use containerd. From then on, containerd outlives the agent.
    is_in_use: bool,
}

impl Drop for Containerd {
    /// Stops a containerd that was started but never used, for example because the servers rejected the node.
    fn drop(&mut self) {
        let child_pid = self.child.as_ref().filter(|_| !self.is_in_use).and_then(Child::id);
        if let Some(pid) = child_pid.and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            let _ = std::fs::remove_file(self.paths.containerd_pid());
        }
    }
}

impl Containerd {
    /// Starts containerd, or adopts one that is already running with this node's configuration. Changed registry
    /// settings need no restart, because containerd rereads them for each pull.
    ///
    /// # Errors
    /// When runc or containerd is not installed, the agent does not run as root, or containerd does not start. In the
    /// last case, the error contains the last line of containerd's log.
    pub async fn start(paths: &Paths, registries: &Registries) -> Result<Self> {
        if !nix::unistd::geteuid().is_root() {
            return Err(Error::NotRoot);
        }
        find_program("runc").ok_or(Error::MissingProgram { program: "runc", package: "runc" })?;
        let program =
            find_program("containerd").ok_or(Error::MissingProgram { program: "containerd", package: "containerd" })?;
        for dir in [paths.containerd_root(), paths.containerd_state(), paths.cni_bin(), paths.cni_conf()] {
            std::fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
        }
        registries.write_hosts_dir(&paths.registry_hosts())?;
        let channel = cri::channel(&paths.containerd_socket())?;
        let mut containerd = Self { paths: paths.clone(), program, channel, child: None, is_in_use: false };
        containerd.write_config(&containerd_config(paths, &Privileges::detect())).await?;
        if containerd.running_pid().is_some() {
            tracing::info!("adopting the running containerd");
        } else {
            containerd.spawn()?;
        }
        containerd.wait_until_ready().await?;
        Ok(containerd)
    }

    /// Writes the configuration. If it has changed, stops a running containerd, because containerd only reads its
    /// configuration on startup.
    async fn write_config(&mut self, text: &str) -> Result<()> {
        let path = self.paths.containerd_config();
        if std::fs::read(&path).is_ok_and(|current| current == text.as_bytes()) {
            return Ok(());
        }
        if self.running_pid().is_some() {
            tracing::info!("restarting containerd with a new configuration");
            self.stop().await;
        }
        private_file::replace(&path, text).map_err(Error::file("write", &path))
    }

    /// Returns a gRPC channel that reconnects after containerd restarts.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }
    /// Returns a CRI client.
    pub fn cri(&self) -> CriClient {
        CriClient::new(self.channel())
    }

    /// Imports the pause image if it is missing.
    ///
    /// # Errors
    /// When the import fails.
    pub async fn ensure_pause_image(&self) -> Result<()> {
        let cri = self.cri();
        if cri.image(pause::IMAGE).await?.is_none() {
            Importer::new(self.channel()).import(&pause::image(), &cri, "kybern-pause").await?;
        }
        Ok(())
    }

    /// Forwards events, and restarts containerd whenever it dies, until cancelled. The end of the event stream shows
    /// that containerd has died, whether it is a child process or was adopted. After each start, an event with an empty
    /// ID is sent, which makes the agent check all containers.
    pub async fn supervise(&mut self, destinations: RuntimeEvents, cancel: CancellationToken) {
        self.is_in_use = true;
        let mut backoff = MIN_BACKOFF;
        loop {
            let start = tokio::time::Instant::now();
            tokio::select! {
                () = cancel.cancelled() => return,
                () = self.forward_events(&destinations) => {}
            }
            if start.elapsed() > MAX_BACKOFF {
                backoff = MIN_BACKOFF;
            }
            tokio::select! {
                () = cancel.cancelled() => return,
                () = tokio::time::sleep(backoff) => {}
            }
            backoff = (backoff * 2).min(MAX_BACKOFF);
            if let Err(e) = self.ensure_running().await {
                tracing::error!(error = %e, "cannot restart containerd");
            }
        }
    }

    /// Stops containerd. The containers keep running in their shims.
    pub async fn stop(&mut self) {
        let Some(pid) = self.running_pid() else { return };
        let _ = kill(pid, Signal::SIGTERM);
        if let Some(child) = &mut self.child {
            if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
                let _ = child.kill().await;
            }
        } else {
            wait_for_exit(pid).await;
        }
        let _ = std::fs::remove_file(self.paths.containerd_pid());
    }

    /// Forwards events until the stream ends. containerd does not respond to a subscription until the first event, so a
    /// separate call detects when it is ready.
    async fn forward_events(&self, destinations: &RuntimeEvents) {
        let mut client = VersionClient::new(self.channel());
        let notify_when_ready = async {
            client.version(()).await.ok()?;
            destinations.container_events.send(ContainerEvent { id: String::new() }).await.ok()
        };
        let (subscription, _) = tokio::join!(events::subscribe(self.channel()), notify_when_ready);
        let mut subscription = match subscription {
            Ok(s) => s,
            Err(e) => return tracing::debug!(error = %e, "cannot subscribe to containerd's events"),
        };
        while let Some(event) = subscription.next().await {
            match event {
                RuntimeEvent::ImagesChanged => destinations.images_changed.notify_one(),
                RuntimeEvent::ContainerExited(container_event) => {
                    if destinations.container_events.send(container_event).await.is_err() {
                        return;
                    }
                }
            }
        }
        tracing::warn!("containerd's event stream has ended");
    }

    /// Starts containerd if it is not running.
    async fn ensure_running(&mut self) -> Result<()> {
        if let Some(child) = &mut self.child {
            // Reaps the process if it has exited.
            let _ = child.try_wait();
        }
        if self.running_pid().is_none() {
            self.spawn()?;
        }
        self.wait_until_ready().await
    }

    fn spawn(&mut self) -> Result<()> {
        // With a stale socket, the first connection would fail instead of waiting.
        let _ = std::fs::remove_file(self.paths.containerd_socket());
        let log_path = self.paths.containerd_log();
        // Use append mode, so that containerd writes at the start of the file again after the log is truncated.
        let log = OpenOptions::new().create(true).append(true).open(&log_path);
        let log = log.and_then(|log| log.set_len(0).map(|()| log)).map_err(Error::file("create", &log_path))?;
        let stderr = log.try_clone().map_err(Error::file("open", &log_path))?;
        let child = Command::new(&self.program)
            .arg("--config")
            .arg(self.paths.containerd_config())
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(stderr)
            .envs(kybern_client::http::proxy::child_environment())
            .process_group(0)
            .spawn()
            .map_err(Error::file("start", &self.program))?;
        let pid_path = self.paths.containerd_pid();
        let pid = child.id().unwrap_or_default().to_string();
        std::fs::write(&pid_path, pid).map_err(Error::file("write", &pid_path))?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns the PID in the PID file, if that process is still a containerd with this node's configuration.
    fn running_pid(&self) -> Option<Pid> {
        let pid: i32 = std::fs::read_to_string(self.paths.containerd_pid()).ok()?.trim().parse().ok()?;
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let config = self.paths.containerd_config();
        let has_config = command.split(|b| *b == 0).any(|a| a == config.as_os_str().as_encoded_bytes());
        has_config.then(|| Pid::from_raw(pid))
    }

    /// Polls containerd's version until it responds. Its socket exists before it serves requests, and it sends no
    /// notification when it is ready.
    async fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        let mut delay = Duration::from_millis(5);
        loop {
            let mut client = VersionClient::new(self.channel());
            if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(5), client.version(())).await
                && self.cri().version().await.is_ok()
            {
                return Ok(());
            }
            let has_exited = match &mut self.child {
                Some(child) => matches!(child.try_wait(), Ok(Some(_)) | Err(_)),
                None => self.running_pid().is_none(),
            };
            if has_exited || tokio::time::Instant::now() > deadline {
                return Err(Error::RuntimeStart(last_line(&self.paths.containerd_log())));
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(Duration::from_millis(200));
        }
    }
}

/// Waits until a process that is not a child has exited. Kills it after `STOP_TIMEOUT`.
async fn wait_for_exit(pid: Pid) {
    let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
    while kill(pid, None).is_ok() {
        if tokio::time::Instant::now() > deadline {
            let _ = kill(pid, Signal::SIGKILL);
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the last line of containerd's log, which usually has the reason for its exit.
fn last_line(log: &Path) -> String {
    let text = tail(log, LOG_TAIL_BYTES);
    let line = text.lines().rfind(|l| !l.trim().is_empty()).unwrap_or("no output");
    format!("{line} (log: {})", log.display())
}

/// Truncates containerd's log if it is too large. An external runtime has no such log.
pub fn truncate_log(paths: &Paths) {
    let log = paths.containerd_log();
    let is_too_large = std::fs::metadata(&log).is_ok_and(|m| m.len() > MAX_LOG_BYTES);
    if is_too_large && let Err(e) = OpenOptions::new().write(true).open(&log).and_then(|log| log.set_len(0)) {
        tracing::warn!(log = %log.display(), error = %e, "cannot truncate a large log");
    }
}

/// Finds a program in PATH or in the usual directories for daemons.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(PROGRAM_DIRS.iter().map(PathBuf::from));
    dirs.map(|d| d.join(name)).find(|p| p.is_file())
}

/// The privileges of this process that affect containerd's configuration.
#[derive(Debug, Clone, Copy)]
struct Privileges {
    /// True if the process may lower oom_score_adj (CAP_SYS_RESOURCE).
    can_lower_oom_score: bool,
    /// True if the process may create cgroups.
    can_create_cgroups: bool,
}

impl Privileges {
    fn detect() -> Self {
        const CAP_SYS_RESOURCE: u32 = 24;
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let effective_capabilities = status
            .lines()
            .find_map(|l| l.strip_prefix("CapEff:"))
            .and_then(|v| u64::from_str_radix(v.trim(), 16).ok())
            .unwrap_or(0);
        Self {
            can_lower_oom_score: effective_capabilities >> CAP_SYS_RESOURCE & 1 == 1,
            can_create_cgroups: crate::cgroup::is_writable(),
        }
    }
}

/// Returns containerd's configuration. All of containerd's files are below the node's directories, so several nodes can
/// share a machine.
///
/// All releases since 1.6 support configuration version 2. The CNI plugin directory is set as both `bin_dir` and
/// `bin_dirs` (new in 2.1); each release uses the key that it supports.
fn containerd_config(paths: &Paths, privileges: &Privileges) -> String {
    format!(
        r#"version = 2
root = {root}
state = {state}
disabled_plugins = [
  "io.containerd.internal.v1.restart",
  "io.containerd.internal.v1.tracing",
  "io.containerd.tracing.processor.v1.otlp",
  "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs",
]

[grpc]
  address = {socket}

[plugins."io.containerd.internal.v1.opt"]
  path = {opt}

[plugins."io.containerd.nri.v1.nri"]
  socket_path = {nri_socket}
  plugin_path = {nri_plugins}
  plugin_config_path = {nri_conf}

{cri}"#,
        root = quote(paths.containerd_root()),
        state = quote(paths.containerd_state()),
        socket = quote(paths.containerd_socket()),
        opt = quote(paths.containerd_root().join("opt")),
        nri_socket = quote(paths.nri_socket()),
        nri_plugins = quote(paths.nri_dir().join("plugins")),
        nri_conf = quote(paths.nri_dir().join("conf.d")),
        cri = cri_config(paths, privileges),
    )
}

/// Returns the configuration of containerd's CRI plugin.
fn cri_config(paths: &Paths, privileges: &Privileges) -> String {
    let cdi_dirs: Vec<String> = paths.cdi_dirs().into_iter().map(quote).collect();
    // `cdi_spec_dirs` is only needed if the node has a private CDI directory. Otherwise the list equals containerd's
    // default.
    let cdi_dirs = paths.own_cdi_dir().map(|_| format!("  cdi_spec_dirs = [{}]\n", cdi_dirs.join(", ")));
    format!(
        r#"[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  netns_mounts_under_state_dir = true
  enable_cdi = true
{cdi_dirs}  restrict_oom_score_adj = {restrict}
  disable_cgroup = {no_cgroup}
  disable_apparmor = {no_apparmor}

  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = {cni_bin}
    bin_dirs = [{cni_bin}]
    conf_dir = {cni_conf}

  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = {registries}

  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "overlayfs"
    discard_unpacked_layers = false
"#,
        pause = pause::IMAGE,
        cdi_dirs = cdi_dirs.unwrap_or_default(),
        restrict = !privileges.can_lower_oom_score,
        no_cgroup = !privileges.can_create_cgroups,
        no_apparmor = !Path::new("/sys/kernel/security/apparmor").exists(),
        cni_bin = quote(paths.cni_bin()),
        cni_conf = quote(paths.cni_conf()),
        registries = quote(paths.registry_hosts()),
    )
}

/// Returns a path as a TOML string.
fn quote(path: PathBuf) -> String {
    format!("{:?}", path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_keeps_everything_in_the_nodes_directories() {
        let paths = Paths::new(Path::new("/data/n1"), Path::new("/run/n1"));
        let text = containerd_config(&paths, &Privileges { can_lower_oom_score: false, can_create_cgroups: true });
        let paths: Vec<&str> = text.split('"').filter(|part| part.starts_with('/')).collect();
        assert!(paths.iter().all(|p| p.starts_with("/data/n1/") || p.starts_with("/run/n1/")), "{paths:?}");
        assert!(paths.contains(&"/run/n1/nri.sock"), "plugins of another runtime must not connect to this one");
        assert!(text.contains("restrict_oom_score_adj = true") && text.contains("disable_cgroup = false"));
        assert!(text.contains("netns_mounts_under_state_dir = true"));
        // containerd 2.1 renamed `bin_dir` to `bin_dirs`, and later releases no longer accept credentials in this file.
        assert!(text.contains("\n    bin_dir = ") && text.contains("\n    bin_dirs = ["), "{text}");
        assert!(text.contains("config_path = ") && !text.contains("registry.configs"), "{text}");
    }

    #[test]
    fn a_large_log_is_truncated() {
        use std::io::Write;
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path());
        truncate_log(&paths);
        let size = || std::fs::metadata(paths.containerd_log()).unwrap().len();
        let mut log = OpenOptions::new().create(true).append(true).open(paths.containerd_log()).unwrap();
        log.set_len(MAX_LOG_BYTES).unwrap();
        truncate_log(&paths);
        assert_eq!(size(), MAX_LOG_BYTES);
        log.write_all(b"more").unwrap();
        truncate_log(&paths);
        log.write_all(b"again").unwrap();
        assert_eq!(size(), 5);
    }

    #[test]
    fn the_last_line_of_the_log_is_returned() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        std::fs::write(&log, "starting\naddress already in use\n\n").unwrap();
        assert!(last_line(&log).starts_with("address already in use (log: "));
    }
}
