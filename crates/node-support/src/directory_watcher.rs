//! Watches directories of manifests, and tracks the files that programs are still writing.

use crate::inotify::FileEvents;
use nix::sys::inotify::{AddWatchFlags, InotifyEvent, WatchDescriptor};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The time after its last change at which a file counts as complete, even if it was not closed. Some system calls
/// change a file without opening it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// Reports changes to the files in a set of directories.
pub struct DirectoryWatcher {
    events: FileEvents,
    directories: BTreeMap<WatchDescriptor, PathBuf>,
    /// The files that were changed and not closed since, with the time of the last change.
    open_files: BTreeMap<PathBuf, Instant>,
}

impl DirectoryWatcher {
    /// Creates a watcher without directories.
    ///
    /// # Errors
    /// When the limit on inotify instances or file descriptors is reached.
    pub fn new() -> Result<Self> {
        Ok(Self { events: FileEvents::new()?, directories: BTreeMap::new(), open_files: BTreeMap::new() })
    }

    /// Sets the directories to watch.
    ///
    /// # Errors
    /// When a directory cannot be watched.
    pub fn watch(&mut self, directories: &[PathBuf]) -> Result<()> {
        let flags = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_MOVE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_CREATE;
        let watch = |directory: &PathBuf| {
            let in_directory = |e: Error| Error::new(e.kind(), format!("cannot watch {}: {e}", directory.display()));
            Ok((self.events.watch(directory, flags).map_err(in_directory)?, directory.clone()))
        };
        self.directories = directories.iter().map(watch).collect::<Result<_>>()?;
        Ok(())
    }

    /// Waits for a change.
    ///
    /// # Errors
    /// When the events cannot be read.
    pub async fn changed(&mut self) -> Result<()> {
        for event in self.events.next().await? {
            self.handle_event(event);
        }
        Ok(())
    }

    /// Returns the paths that have changed since the last call, without waiting.
    ///
    /// # Errors
    /// When the events cannot be read.
    pub fn take_changes(&mut self) -> Result<BTreeSet<PathBuf>> {
        self.open_files.retain(|_, last_change| last_change.elapsed() < WRITE_TIMEOUT);
        Ok(self.events.take_queued()?.into_iter().filter_map(|event| self.handle_event(event)).collect())
    }

    /// Returns the files that are being written.
    pub fn open_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.open_files.keys()
    }

    /// Returns the path that an event is about.
    fn handle_event(&mut self, event: InotifyEvent) -> Option<PathBuf> {
        let path = self.directories.get(&event.wd)?.join(event.name.unwrap_or_default());
        if event.mask.contains(AddWatchFlags::IN_MODIFY) {
            self.open_files.insert(path.clone(), Instant::now());
        } else if event.mask.contains(AddWatchFlags::IN_ISDIR) {
            self.open_files.retain(|file, _| !file.starts_with(&path));
        } else {
            self.open_files.remove(&path);
        }
        Some(path)
    }
}
