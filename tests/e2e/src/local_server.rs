//! Servers for additional clusters, which tests start on the loopback address and kill afterwards.

use crate::{Kubectl, Process, TempDir, eventually, free_port, run_kybern};
use std::process::Command;

/// The same CIDRs as the cluster under test uses (see tests/e2e/run.sh). They must match, because some of these servers
/// load that cluster's objects.
const CIDR_FLAGS: [&str; 4] = ["--cluster-cidr", "10.42.0.0/16,fd42::/56", "--service-cidr", "10.43.0.0/16,fd43::/112"];

/// A server with its own ports and data directory. It is killed when this value is dropped.
#[derive(Debug)]
pub struct LocalServer {
    args: Vec<String>,
    process: Option<Process>,
    url: String,
    data_dir: String,
    kubeconfig: String,
}

impl LocalServer {
    /// Starts a server with the program that `KYBERN` points to. `flags` are appended to the flags that set the
    /// server's name, paths and ports.
    pub fn start(dir: &TempDir, name: &str, flags: &[&str]) -> Self {
        let (api_port, peer_port) = (free_port().to_string(), free_port().to_string());
        let (data_dir, kubeconfig) = (dir.path(name), dir.path(&format!("{name}.yaml")));
        let base = ["server", "--config", "/nonexistent", "--node-ip", "127.0.0.1", "--node-name", name];
        let paths = ["--data-dir", &data_dir, "--write-kubeconfig", &kubeconfig];
        let ports = ["--https-listen-port", &api_port, "--peer-port", &peer_port];
        let args = [&base[..], &paths, &ports, &CIDR_FLAGS, flags].concat().into_iter().map(str::to_owned).collect();
        let url = format!("https://127.0.0.1:{api_port}");
        let mut server = Self { args, process: None, url, data_dir, kubeconfig };
        server.restart();
        server
    }

    /// Starts the server again after [`Self::kill`].
    ///
    /// # Panics
    /// If the program cannot be started.
    pub fn restart(&mut self) {
        let mut command = Command::new(std::env::var("KYBERN").expect("KYBERN is set"));
        self.process = Some(Process::start(command.args(&self.args)));
    }

    /// Kills the server without a graceful shutdown.
    pub fn kill(&mut self) {
        drop(self.process.take());
    }

    /// Waits until the server is ready.
    pub fn wait_until_ready(&self) {
        eventually("the server is ready", || self.kubectl().run(&["get", "--raw", "/readyz"], None));
    }

    /// Returns the flags that another server needs to join this one.
    ///
    /// # Panics
    /// If no token can be created.
    pub fn join_flags(&self) -> [String; 4] {
        let create_args = ["token", "create", "--role", "server", "--data-dir", &self.data_dir];
        let token = run_kybern(&[&create_args[..], &["--kubeconfig", &self.kubeconfig]].concat()).expect("a token");
        ["--server".to_owned(), self.url.clone(), "--token".to_owned(), token]
    }

    /// Returns the URL of the API.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &str {
        &self.data_dir
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> &str {
        &self.kubeconfig
    }

    /// Returns a kubectl that talks to this server.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new().with_args(&["--kubeconfig", &self.kubeconfig])
    }
}
