//! Keeps a pod's allocated and applied resources in its directory.

use super::resize::PodResourceState;
use crate::error::{Error, Result};
use std::path::Path;

const STATE_FILE: &str = "resources.json";

/// Loads the saved state. Returns an empty state if the file is missing or unreadable.
pub(super) fn load(dir: &Path) -> PodResourceState {
    std::fs::read(dir.join(STATE_FILE)).ok().and_then(|bytes| kybern_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Stores the state.
pub(super) fn save(state: &PodResourceState, dir: &Path) -> Result<()> {
    let path = dir.join(STATE_FILE);
    let bytes = kybern_json::to_vec(state).map_err(|source| Error::Encode { target: STATE_FILE, source })?;
    std::fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
    std::fs::write(&path, bytes).map_err(Error::file("write", &path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn the_state_is_saved_and_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let containers = json!({"a": {"limits": {"cpu": "1"}}});
        let state = json!({"allocated": containers, "applied": containers, "pod_allocated": {}, "pod_applied": {}});
        let state: PodResourceState = kybern_json::from_value(state).unwrap();
        save(&state, &dir.path().join("pod")).unwrap();
        assert_eq!(load(&dir.path().join("pod")), state);
        assert_eq!(load(dir.path()), PodResourceState::default());
    }
}
