//! A file for state that must survive a restart of the agent.

use crate::error::{Error, Result};
use kybern_node_support::private_file;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A file that is replaced atomically. The default instance has no path and stores nothing.
#[derive(Debug, Default)]
pub struct StateFile {
    path: Option<PathBuf>,
    /// Held during a write, so that the latest state is written last.
    write_lock: Mutex<()>,
}

impl StateFile {
    /// Creates a handle for the file at `path`, which need not exist.
    pub fn new(path: &Path) -> Self {
        Self { path: Some(path.to_owned()), write_lock: Mutex::default() }
    }

    /// Reads the state. Returns the default if the file is missing or damaged.
    pub fn load<T: Default + DeserializeOwned>(&self) -> T {
        let Some(path) = &self.path else { return T::default() };
        let contents = match std::fs::read(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return T::default(),
            contents => contents.map_err(|e| e.to_string()),
        };
        let state = contents.and_then(|text| kybern_json::from_slice(&text).map_err(|e| e.to_string()));
        state.unwrap_or_else(|error| {
            tracing::error!(file = %path.display(), error, "cannot read saved resource allocations; ignoring them");
            T::default()
        })
    }

    /// Replaces the saved state with the result of `state`, which is called under the write lock. An error is only
    /// logged, because the node can continue without the file.
    pub fn save<T: Serialize>(&self, state: impl FnOnce() -> T) {
        let Some(path) = &self.path else { return };
        let _guard = self.write_lock.lock();
        if let Err(error) = write(path, &state()) {
            tracing::error!(%error, "cannot save resource allocations; they will be lost if the agent restarts");
        }
    }
}

fn write(path: &Path, state: &impl Serialize) -> Result<()> {
    let text = kybern_json::to_vec(state).map_err(|source| Error::Encode { target: "state", source })?;
    private_file::replace(path, text).map_err(Error::file("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_replaces_the_state_and_a_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/state.json");
        let file = StateFile::new(&path);
        assert!(file.load::<Vec<u32>>().is_empty());
        file.save(|| vec![1, 2]);
        file.save(|| vec![3]);
        assert_eq!(file.load::<Vec<u32>>(), [3]);
        std::fs::write(&path, "[3").unwrap();
        assert!(file.load::<Vec<u32>>().is_empty());
        StateFile::default().save(|| vec![1]);
    }
}
