//! Runs three whole servers in this process, and blocks all of their threads except the store's.

use crate::cli::ServerArgs;
use crate::config::ServerConfig;
use crate::keys::KeyStore;
use crate::kubeconfig::KubeconfigPaths;
use crate::roles::live_settings::SettingsUpdater;
use crate::roles::reload::Reloader;
use crate::roles::server::serve;
use crate::runtime::AsyncRuntime;
use crate::telemetry::LogLevel;
use crate::upgrade::HostUpgrader;
use anyhow::Result;
use kybern_authn::join::JoinToken;
use kybern_client::http::HttpTransport;
use std::net::TcpListener;
use std::sync::{Arc, Barrier};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Number of threads in each runtime.
const WORKERS: usize = 2;

/// Long enough for two elections.
const BLOCKED_TIME: Duration = Duration::from_secs(4);

const TOKEN: &str = "abcdef.0123456789abcdef";

struct Server {
    /// The runtime of the controllers, and the one of client requests.
    runtimes: [AsyncRuntime; 2],
    task: JoinHandle<Result<()>>,
    api_port: u16,
    dir: TempDir,
}

impl Server {
    fn start(join_url: Option<String>, token: String, stop: CancellationToken) -> Self {
        let dir = TempDir::new().unwrap();
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [api_port, peer_port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let args = ServerArgs {
            config: "/nonexistent".into(),
            server: join_url,
            token: Some(token),
            data_dir: Some(dir.path().to_owned()),
            node_name: Some(format!("server-{api_port}")),
            node_ip: Some("127.0.0.1".into()),
            https_listen_port: Some(api_port),
            peer_port: Some(peer_port),
            write_kubeconfig: Some(dir.path().join("kubeconfig")),
            ..ServerArgs::default()
        };
        let runtimes = [(); 2].map(|()| AsyncRuntime::multi_thread(WORKERS).unwrap());
        let client_runtime = runtimes[1].handle().clone();
        let task = runtimes[0].handle().spawn(async move {
            let config = ServerConfig::resolve(args.clone())?;
            let updater = SettingsUpdater::new(args, &config, LogLevel::detached(), Reloader::detached());
            let upgrader = HostUpgrader::start("server", &config.data_dir, stop.clone())?;
            serve(config, updater, upgrader, &client_runtime, stop).await
        });
        Self { runtimes, task, api_port, dir }
    }

    async fn get(&self, path: &str) -> Result<String> {
        let kubeconfig: KubeconfigPaths = self.dir.path().join("kubeconfig").to_string_lossy().parse()?;
        let body = HttpTransport::new(kubeconfig.connection()?)?.get_raw(path).await?;
        Ok(String::from_utf8(body.into())?)
    }

    async fn wait_until_ready(&mut self) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
        while let Err(error) = self.get("/readyz").await {
            assert!(!self.task.is_finished(), "the server has stopped: {:?}", (&mut self.task).await);
            assert!(tokio::time::Instant::now() < deadline, "the server is not ready: {error:#}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn metric(&self, name: &str) -> f64 {
        let metrics = self.get("/metrics").await.unwrap();
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name} is missing")).parse().unwrap()
    }
}

/// Returns each server's term, and whether it is the leader.
async fn terms(servers: &[Server]) -> Vec<(f64, f64)> {
    let mut terms = Vec::new();
    for server in servers {
        terms.push((server.metric("kybern_store_term").await, server.metric("kybern_store_leading").await));
    }
    terms
}

/// Occupies every thread of the servers' runtimes for [`BLOCKED_TIME`].
fn block_all_threads(servers: &[Server]) {
    let runtimes: Vec<&AsyncRuntime> = servers.iter().flat_map(|server| &server.runtimes).collect();
    let barrier = Arc::new(Barrier::new(runtimes.len() * WORKERS + 1));
    for runtime in runtimes {
        for barrier in vec![barrier.clone(); WORKERS] {
            runtime.handle().spawn(async move { (barrier.wait(), barrier.wait()) });
        }
    }
    barrier.wait();
    std::thread::sleep(BLOCKED_TIME);
    barrier.wait();
}

#[test]
fn the_leader_keeps_its_term_while_the_api_and_the_controllers_are_blocked() {
    let (runtime, stop) = (AsyncRuntime::current_thread().unwrap(), CancellationToken::new());
    let mut servers = vec![Server::start(None, TOKEN.to_owned(), stop.clone())];
    runtime.block_on(servers[0].wait_until_ready());
    let keys = KeyStore::load(servers[0].dir.path()).unwrap().keys().unwrap();
    let token = JoinToken::parse_for_cluster(TOKEN, keys.server_ca.der()).unwrap();
    for _ in 0..2 {
        let join_url = format!("https://127.0.0.1:{}", servers[0].api_port);
        let mut server = Server::start(Some(join_url), token.to_string(), stop.clone());
        runtime.block_on(server.wait_until_ready());
        servers.push(server);
    }
    let terms_before = runtime.block_on(terms(&servers));
    assert_eq!(terms_before.iter().map(|(_, leading)| leading).sum::<f64>(), 1.0, "{terms_before:?}");
    block_all_threads(&servers);
    runtime.block_on(async {
        for server in &mut servers {
            server.wait_until_ready().await;
        }
        assert_eq!(terms(&servers).await, terms_before);
        for name in ["main", "api"] {
            let stalled = servers[0].metric(&format!("kybern_runtime_stall_seconds_total{{runtime=\"{name}\"}}")).await;
            assert!(stalled >= BLOCKED_TIME.as_secs_f64() / 2.0, "{name}: {stalled}");
        }
        stop.cancel();
        for server in &mut servers {
            (&mut server.task).await.unwrap().unwrap();
        }
    });
}
