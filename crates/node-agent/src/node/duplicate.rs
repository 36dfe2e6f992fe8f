//! Keeps a copy of a node's machine from running as that node.
//!
//! A server refuses an agent only while another machine's agent answers for the node. The refusal is stored: the copy's
//! volumes are outdated from then on, so it must not take over when the other machine reboots.

use crate::api_connection::ApiConnection;
use crate::config::Paths;
use crate::error::{Error, Result};
use kybern_node_support::private_file;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The time in which a refused agent tries to reach a server. It allows for one that does not respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns an ID that all agents with this data directory share until the next boot. Machine IDs and host names are of
/// no use here: copies may share them, and one machine may change them.
pub(crate) fn machine_id(paths: &Paths) -> Option<String> {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let dir = paths.data_dir().metadata().ok()?;
    Some(format!("{}/{}/{}", boot_id.trim(), dir.dev(), dir.ino()))
}

/// The file has the node's name, and in a second line the server's message.
fn refusal_file(paths: &Paths) -> PathBuf {
    paths.data_dir().join("agent/duplicate")
}

/// Stores a server's refusal, and returns the error with which the agent stops.
pub(crate) fn record_refusal(paths: &Paths, node: &str, message: &str) -> Error {
    if let Err(error) = private_file::replace(&refusal_file(paths), format!("{node}\n{message}")) {
        tracing::warn!(%error, "cannot record that this machine was refused");
    }
    refusal(paths, message)
}

/// Fails if this machine was refused under the name `node`.
pub(crate) fn check_not_refused(paths: &Paths, node: &str) -> Result<()> {
    match std::fs::read_to_string(refusal_file(paths)).unwrap_or_default().split_once('\n') {
        Some((name, message)) if name == node => Err(refusal(paths, message)),
        _ => Ok(()),
    }
}

/// Connects once, and requests nothing. While the other machine runs the node, the server refuses this one again, and
/// `kybern status` fails: only the owner knows which of them is the original.
pub(crate) async fn call_server(paths: &Paths, api: &ApiConnection) {
    let Some(id) = machine_id(paths) else { return };
    api.set_machine(&id);
    tokio::select! {
        () = api.run(CancellationToken::new()) => {}
        () = api.wait_until_connected() => {}
        () = tokio::time::sleep(CALL_TIMEOUT) => {}
    }
}

fn refusal(paths: &Paths, message: &str) -> Error {
    Error::Setup(format!(
        "this machine was refused: {message}; to add it as a new node, move {} aside, and start the agent with another \
         --node-name and --token; to let it be that node, with the volumes on this disk, turn the other machine off, \
         and move {} aside",
        paths.pki().display(),
        refusal_file(paths).display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_lasts_until_the_machine_has_another_name() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [original, copy] = dirs.each_ref().map(|dir| Paths::new(dir.path(), dir.path()));
        assert_ne!(machine_id(&original), machine_id(&copy));
        check_not_refused(&copy, "a").unwrap();
        let error = record_refusal(&copy, "a", "it is a copy").to_string();
        assert_eq!(check_not_refused(&copy, "a").unwrap_err().to_string(), error);
        check_not_refused(&copy, "b").unwrap();
    }
}
