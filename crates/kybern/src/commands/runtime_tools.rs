//! `kybern crictl` and `kybern ctr`: run this machine's crictl or ctr with the socket of the agent's container runtime.

use super::service;
use anyhow::{Result, anyhow};
use kybern_config::settings::RoleSettings;
use kybern_node_agent::config::Paths;
use kybern_support::defaults;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A client of the container runtime.
pub(super) struct Tool {
    program: &'static str,
    /// The environment variable that selects the socket, and the text that precedes the socket's path in it.
    socket_variable: (&'static str, &'static str),
    /// The way to get the program.
    remedy: &'static str,
}

pub(super) const CRICTL: Tool = Tool {
    program: "crictl",
    socket_variable: ("CONTAINER_RUNTIME_ENDPOINT", "unix://"),
    remedy: "install cri-tools, or use `kybern ctr`",
};
pub(super) const CTR: Tool =
    Tool { program: "ctr", socket_variable: ("CONTAINERD_ADDRESS", ""), remedy: "install the package containerd" };

/// The environment variable that selects ctr's namespace, and the namespace of pods and their images.
const NAMESPACE: (&str, &str) = ("CONTAINERD_NAMESPACE", "k8s.io");

/// Replaces this process with the tool. The tool's own flags and environment variables take precedence.
///
/// # Errors
/// Fails if the agent's settings cannot be read, or the tool is not installed.
pub(super) fn run(tool: &Tool, arguments: &[OsString]) -> Result<()> {
    let Tool { program, socket_variable: (variable, prefix), remedy } = *tool;
    let is_unset = |name: &str| std::env::var_os(name).is_none_or(|value| value.is_empty());
    let mut command = Command::new(program);
    if is_unset(variable) {
        let service_line =
            service::command_lines()?.into_iter().find(|line| line.first().is_some_and(|r| r == "agent"));
        let socket = runtime_socket(service_line.unwrap_or_else(|| vec!["agent".into()]))?;
        command.env(variable, format!("{prefix}{}", socket.display()));
    }
    if is_unset(NAMESPACE.0) {
        command.env(NAMESPACE.0, NAMESPACE.1);
    }
    let error = command.args(arguments).exec();
    Err(match error.kind() {
        ErrorKind::NotFound => anyhow!("{program} is not installed; {remedy}"),
        _ => anyhow!(error).context(format!("cannot run {program}")),
    })
}

/// Returns the socket of the runtime that an agent with this command line uses.
fn runtime_socket(agent_line: Vec<OsString>) -> Result<PathBuf> {
    let command_line: Vec<OsString> = std::iter::once("kybern".into()).chain(agent_line).collect();
    let agent = RoleSettings::read(&command_line)?;
    let value = |key: &str| agent.settings.iter().find(|setting| setting.key == key)?.values.first().cloned();
    if let Some(endpoint) = value("runtime-endpoint") {
        return Ok(endpoint.trim_start_matches("unix://").into());
    }
    let run_dir = value("run-dir").unwrap_or_else(|| defaults::RUN_DIR.into());
    Ok(Paths::new(agent.data_dir(), Path::new(&run_dir)).containerd_socket())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_follows_the_agents_settings() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("config.yaml");
        for (text, flag, expected) in [
            ("", "--debug", "/run/kybern/containerd.sock"),
            ("run-dir: /run/a", "--debug", "/run/a/containerd.sock"),
            ("run-dir: /run/a", "--run-dir=/run/b", "/run/b/containerd.sock"),
            ("runtime-endpoint: /run/crio/crio.sock", "--debug", "/run/crio/crio.sock"),
        ] {
            std::fs::write(&config, text).unwrap();
            let line = ["agent", flag, "--config", config.to_str().unwrap()].map(OsString::from);
            assert_eq!(runtime_socket(line.into()).unwrap(), Path::new(expected));
        }
    }
}
