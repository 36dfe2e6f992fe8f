//! The baseline for API benchmarks: one kube-apiserver and one etcd member on the loopback address.

use super::client::{ApiClient, tls_config};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The data directory, on the same disk as the data of dev clusters.
const DIRECTORY: &str = "/var/lib/kybern/bench-kubernetes";
const API_PORT: u16 = 16_443;
const ETCD_URL: &str = "http://127.0.0.1:23794";
const ETCD_PEER_URL: &str = "http://127.0.0.1:23804";
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running kube-apiserver and etcd. When this value is dropped, both are stopped and their data is removed.
pub(super) struct Kubernetes {
    children: Vec<Child>,
    /// A client in the group `system:masters`.
    pub(super) api: ApiClient,
}

impl Kubernetes {
    /// Starts both programs with empty data, and waits until the API is ready.
    pub(super) async fn start(kube_apiserver: &Path, etcd: &Path) -> Result<Self> {
        let _ = std::fs::remove_dir_all(DIRECTORY);
        std::fs::create_dir_all(DIRECTORY)?;
        let api = ApiClient::for_local_server(write_credentials()?, API_PORT);
        let mut kubernetes = Self { children: Vec::new(), api };
        kubernetes.spawn(etcd, &etcd_flags())?;
        kubernetes.spawn(kube_apiserver, &apiserver_flags())?;
        let start_time = Instant::now();
        while let Err(error) = kubernetes.check_ready().await {
            let has_exited = kubernetes.children.iter_mut().any(|child| !matches!(child.try_wait(), Ok(None)));
            ensure!(
                !has_exited && start_time.elapsed() < READY_TIMEOUT,
                "kube-apiserver is not ready: {error:#}\n{}",
                log_tail()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(kubernetes)
    }

    /// Returns the process IDs.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    fn spawn(&mut self, program: &Path, flags: &[String]) -> Result<()> {
        let log = File::options().create(true).append(true).open(path("log"))?;
        let child = Command::new(program).args(flags).stdout(log.try_clone()?).stderr(log).spawn();
        self.children.push(child.with_context(|| format!("cannot start {}", program.display()))?);
        Ok(())
    }

    async fn check_ready(&self) -> Result<()> {
        self.api.connect(0).await?.call("GET", "/readyz", "", Bytes::new()).await.map(drop)
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = std::fs::remove_dir_all(DIRECTORY);
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

/// Returns the last lines of the log that both programs write to.
fn log_tail() -> String {
    let text = std::fs::read_to_string(path("log")).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}

/// Writes one self-signed certificate that both the server and the client use, and returns the client's TLS
/// configuration. The certificate's key also signs service account tokens.
fn write_credentials() -> Result<rustls::ClientConfig> {
    let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()])?;
    parameters.distinguished_name.push(DnType::OrganizationName, "system:masters");
    let key = KeyPair::generate()?;
    let certificate = parameters.self_signed(&key)?;
    std::fs::write(path("tls.crt"), certificate.pem())?;
    std::fs::write(path("tls.key"), key.serialize_pem())?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    tls_config(roots, vec![certificate.der().clone()], PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())?)
}

fn etcd_flags() -> Vec<String> {
    vec![
        format!("--data-dir={}", path("etcd").display()),
        format!("--listen-client-urls={ETCD_URL}"),
        format!("--advertise-client-urls={ETCD_URL}"),
        format!("--listen-peer-urls={ETCD_PEER_URL}"),
    ]
}

fn apiserver_flags() -> Vec<String> {
    let files = [
        ("tls-cert-file", "tls.crt"),
        ("client-ca-file", "tls.crt"),
        ("service-account-key-file", "tls.crt"),
        ("tls-private-key-file", "tls.key"),
        ("service-account-signing-key-file", "tls.key"),
    ];
    let fixed_flags = [
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        // Do not publish the server in the `kubernetes` Endpoints, where a loopback address is not allowed.
        "--endpoint-reconciler-type=none",
        "--authorization-mode=Node,RBAC",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-cluster-ip-range=10.43.0.0/16",
        "--enable-priority-and-fairness=false",
        "--max-requests-inflight=0",
        "--max-mutating-requests-inflight=0",
    ];
    let mut flags = vec![format!("--etcd-servers={ETCD_URL}"), format!("--secure-port={API_PORT}")];
    flags.extend(files.map(|(flag, file)| format!("--{flag}={}", path(file).display())));
    flags.extend(fixed_flags.map(str::to_owned));
    flags
}
