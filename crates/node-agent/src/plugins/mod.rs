//! Node plugins: CSI drivers, DRA drivers and device plugins. As with the kubelet, each registers by creating a socket
//! in or below `plugins_registry` in the kubelet's directory.
//!
//! A [`PluginHandler`] handles the plugins of one type. Each socket has its own task, so a plugin that hangs does not
//! affect others.

pub mod directory;
mod registration;
#[cfg(test)]
mod tests;

use crate::config::Paths;
use crate::error::{Error, Result};
use crate::pods::Command;
use kybern_node_support::inotify::FileEvents;
use kybern_supervise as supervise;
use nix::sys::inotify::{AddWatchFlags, InotifyEvent, WatchDescriptor};
use registration::Registrar;
use std::collections::HashMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status};

/// A plugin that registers with the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plugin {
    /// The plugin's name, for example `hostpath.csi.k8s.io`.
    pub name: String,
    /// The socket of the plugin's gRPC service, as a path on this machine.
    pub endpoint: PathBuf,
    /// The versions of that service that the plugin supports, for example `1.0.0`.
    pub versions: Vec<String>,
    /// The plugin's registration socket. It identifies the registration, because two plugins may have the same name,
    /// for example while one replaces the other.
    pub socket: PathBuf,
}

/// Handles the plugins of one type.
#[async_trait::async_trait]
pub trait PluginHandler: Send + Sync + 'static {
    /// Returns the plugin type that this handler accepts, for example `CSIPlugin`.
    fn plugin_type(&self) -> &'static str;
    /// Registers a plugin. May be called more than once for the same plugin. An error is reported to the plugin, and
    /// the registration is retried.
    ///
    /// The future is dropped if it takes too long or the plugin's socket is removed.
    ///
    /// # Errors
    /// When the node cannot use the plugin.
    async fn register(&self, plugin: &Plugin) -> Result<()>;
    /// Deregisters a plugin whose socket has been removed. Also called after a `register` call that failed or was
    /// cancelled. Must not block.
    fn deregister(&self, plugin: &Plugin);
}

/// Waits for a plugin's response, with a timeout.
pub(crate) async fn call<T>(
    timeout: Duration,
    response: impl Future<Output = std::result::Result<Response<T>, Status>>,
) -> Result<T> {
    let timed_out = |_| Status::deadline_exceeded("context deadline exceeded");
    let response = tokio::time::timeout(timeout, response).await.map_err(timed_out).flatten();
    response.map(Response::into_inner).map_err(|status| Error::plugin(&status))
}

/// A socket in `plugins_registry`, and the task that registers its plugin.
struct PluginSocket {
    inode: u64,
    /// Cancelled when the socket has been removed. The task then ends.
    removed: CancellationToken,
    task: AbortOnDropHandle<()>,
}

/// The inotify events for a new file or directory.
const ADD_EVENTS: AddWatchFlags = AddWatchFlags::IN_CREATE.union(AddWatchFlags::IN_MOVED_TO);
/// The inotify events for a removed file or directory.
const REMOVE_EVENTS: AddWatchFlags = AddWatchFlags::IN_DELETE.union(AddWatchFlags::IN_MOVED_FROM);

/// Registers the plugins of a node.
pub struct PluginManager {
    dir: PathBuf,
    registrar: Arc<Registrar>,
    sockets: HashMap<PathBuf, PluginSocket>,
    /// The watched directories.
    directories: HashMap<WatchDescriptor, PathBuf>,
}

impl PluginManager {
    /// Creates a manager with a handler for each supported plugin type. `commands` is the channel to the pod workers.
    pub fn new(paths: Paths, handlers: Vec<Arc<dyn PluginHandler>>, commands: mpsc::Sender<Command>) -> Self {
        let (dir, registrar) = (paths.plugin_registry(), Arc::new(Registrar { paths, handlers, commands }));
        Self { dir, registrar, sockets: HashMap::new(), directories: HashMap::new() }
    }

    /// Registers existing and new plugins until cancelled. Cancelling does not deregister the plugins, because they are
    /// registered again when the agent restarts.
    pub async fn run(mut self, cancel: CancellationToken) {
        let dir = self.dir.clone();
        if let Some(Err(e)) = cancel.run_until_cancelled(self.watch()).await {
            tracing::error!(dir = %dir.display(), error = %e, "cannot watch the plugin registration directory");
        }
    }

    async fn watch(&mut self) -> Result<()> {
        let dir = self.dir.clone();
        let watch_error = || Error::file("watch", &dir);
        std::fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
        let mut events = FileEvents::new().map_err(watch_error())?;
        events.watch(&dir, ADD_EVENTS | REMOVE_EVENTS).map_err(watch_error())?;
        self.rescan(&events);
        loop {
            let batch = events.next().await.map_err(watch_error())?;
            batch.iter().for_each(|event| self.handle_event(&events, event));
        }
    }

    fn handle_event(&mut self, events: &FileEvents, event: &InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            // The directory has been removed.
            self.directories.remove(&event.wd);
            return;
        }
        // An event without a name means that the kernel's queue overflowed.
        let Some(name) = &event.name else { return self.rescan(events) };
        let Some(path) = self.directories.get(&event.wd).map(|dir| dir.join(name)) else { return };
        let (is_dir, is_removed) = (event.mask.contains(AddWatchFlags::IN_ISDIR), event.mask.intersects(REMOVE_EVENTS));
        match (is_dir, is_removed) {
            (true, true) => self.rescan(events),
            (true, false) => self.scan(events, path),
            (false, true) => self.remove_socket(&path),
            (false, false) => self.add_socket(path),
        }
    }

    /// Reconciles the known sockets with the contents of the directories.
    fn rescan(&mut self, events: &FileEvents) {
        for (path, socket) in &self.sockets {
            if socket_inode(path) != Some(socket.inode) {
                socket.removed.cancel();
            }
        }
        self.scan(events, self.dir.clone());
    }

    /// Watches a directory and its subdirectories, and adds their sockets.
    fn scan(&mut self, events: &FileEvents, root: PathBuf) {
        let mut dirs_to_scan = vec![root];
        while let Some(dir) = dirs_to_scan.pop() {
            if is_hidden(&dir) {
                continue;
            }
            match events.watch(&dir, ADD_EVENTS | REMOVE_EVENTS) {
                Ok(watch) => drop(self.directories.insert(watch, dir.clone())),
                // The directory may have been removed in the meantime.
                Err(error) => tracing::debug!(dir = %dir.display(), %error, "cannot watch a plugin directory"),
            }
            for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|file_type| file_type.is_dir()) {
                    dirs_to_scan.push(entry.path());
                } else {
                    self.add_socket(entry.path());
                }
            }
        }
    }

    /// Starts registering the plugin behind a new socket. If the socket replaces an older one, the older plugin is
    /// deregistered first.
    fn add_socket(&mut self, path: PathBuf) {
        let Some(inode) = socket_inode(&path) else { return };
        if self.sockets.get(&path).is_some_and(|s| s.inode == inode && !s.removed.is_cancelled()) {
            return;
        }
        self.sockets.retain(|_, s| !s.task.is_finished());
        let replaced = self.sockets.remove(&path);
        let (registrar, socket, removed) = (self.registrar.clone(), path.clone(), CancellationToken::new());
        let stop = removed.clone();
        let task = tokio::spawn(async move {
            if let Some(replaced) = replaced {
                replaced.removed.cancel();
                replaced.task.await.ok();
            }
            let register = || registrar.clone().run(socket.clone(), stop.clone());
            supervise::restart_on_panic("plugin-registration", register).await;
        });
        self.sockets.insert(path, PluginSocket { inode, removed, task: AbortOnDropHandle::new(task) });
    }

    fn remove_socket(&self, path: &Path) {
        if let Some(socket) = self.sockets.get(path) {
            socket.removed.cancel();
        }
    }
}

/// Returns the inode of a socket. None if the path is hidden or not a socket.
fn socket_inode(path: &Path) -> Option<u64> {
    let metadata = std::fs::symlink_metadata(path).ok()?;
    (!is_hidden(path) && metadata.file_type().is_socket()).then(|| metadata.ino())
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."))
}
