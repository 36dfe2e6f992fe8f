//! `kybern kubectl`: runs this machine's kubectl with the kubeconfig that Kybern's commands use.

use anyhow::{Result, anyhow};
use kybern_client::http::proxy;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_support::kubeconfig;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Replaces this process with kubectl.
///
/// # Errors
/// Fails if kubectl is not installed.
pub(super) fn run(arguments: &[OsString]) -> Result<()> {
    let mut kubectl = Command::new("kubectl");
    if std::env::var_os("KUBECONFIG").is_none_or(|files| files.is_empty()) {
        let path = kubeconfig::KubeconfigPaths::default().to_env_value();
        kubectl.env("KUBECONFIG", &path);
        // Like Kybern's own commands, kubectl reaches this cluster without a proxy.
        if path == kubeconfig::DEFAULT_PATH
            && let Ok(config) = Kubeconfig::load(Path::new(&path))
        {
            let servers = config.clusters.iter().map(|named| named.entry.cluster.server.as_str());
            proxy::exempt_cluster(servers.map(|url| url.trim_start_matches("https://").to_owned()));
            kubectl.envs(proxy::child_environment());
        }
    }
    let error = kubectl.args(arguments).exec();
    Err(match error.kind() {
        ErrorKind::NotFound => {
            anyhow!("kubectl is not installed; see https://kubernetes.io/docs/tasks/tools")
        }
        _ => anyhow!(error).context("cannot run kubectl"),
    })
}
