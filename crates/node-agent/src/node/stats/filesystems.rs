//! Reads the statistics of file systems that may hang.

use crate::node::capacity::FsStats;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The time limit for a read, including the wait for an earlier read of the same path.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Allows one pending read per path, because a blocking thread cannot be cancelled. Paths are never forgotten.
#[derive(Default)]
pub(super) struct FilesystemReader(Mutex<HashMap<PathBuf, Arc<Semaphore>>>);

impl FilesystemReader {
    /// Reads the statistics of the file system that contains `path`. Returns `None` if it does not respond in time.
    pub(super) async fn read(&self, path: &Path) -> Option<io::Result<FsStats>> {
        let owned_path = path.to_owned();
        self.read_with(path, move || FsStats::read(&owned_path)).await
    }

    /// Returns the semaphore whose only permit belongs to the pending read of `path`.
    pub(super) fn semaphore(&self, path: &Path) -> Arc<Semaphore> {
        self.0.lock().entry(path.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
    }

    async fn read_with<T: Send + 'static>(&self, path: &Path, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let semaphore = self.semaphore(path);
        let response = async move {
            let permit = semaphore.acquire_owned().await.ok()?;
            let task = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                read()
            });
            // If the task panicked, the panic has already been logged.
            task.await.ok()
        };
        let response = tokio::time::timeout(READ_TIMEOUT, response).await;
        if response.is_err() {
            tracing::warn!(path = %path.display(), "cannot read the usage of a file system: it does not respond");
        }
        response.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_path_occupies_only_one_thread() {
        let (reader, path) = (FilesystemReader::default(), Path::new("/hung"));
        let (release, released) = std::sync::mpsc::channel::<()>();
        // Paused time does not advance by itself while a blocking task runs.
        let expire = || tokio::time::advance(READ_TIMEOUT * 2);
        let (first, ()) = tokio::join!(reader.read_with(path, move || released.recv()), expire());
        assert_eq!(first, None);
        let (sender, receiver) = std::sync::mpsc::channel();
        let (second, ()) = tokio::join!(reader.read_with(path, move || sender.send(())), expire());
        assert_eq!(second, None);
        assert!(receiver.recv().is_err(), "the second read never started");
        assert_eq!(reader.read_with(Path::new("/other"), || 1).await, Some(1));
        drop(release);
        assert_eq!(reader.read_with(path, || 2).await, Some(2));
    }
}
