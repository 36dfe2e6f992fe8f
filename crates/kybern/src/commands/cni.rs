//! The CNI plugin: a container runtime runs this program with `CNI_COMMAND` in its environment.

use std::process::ExitCode;

/// Runs the CNI plugin if `CNI_COMMAND` is set, and returns its exit code.
pub fn run_if_requested() -> Option<ExitCode> {
    let command = std::env::var("CNI_COMMAND").ok()?;
    Some(ExitCode::from(kybern_node_network::cni::run(&command)))
}
