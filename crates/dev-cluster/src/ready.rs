//! Waits until every server is ready and every node is Ready, and prints the progress.

use super::cluster::{Cluster, Host};
use super::daemon::{self, HostOp};
use anyhow::{Context, Result, bail};
use kybern_client::http::{HttpConfig, HttpTransport};
use kybern_client::informer_factory::SharedInformerFactory;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_client::store::{NamespacedName, Store};
use kybern_client::transport::Resource;
use kybern_node_agent::tail::tail;
use kybern_support::defaults;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Timeout for each of the two waits: first for the servers, then for the nodes. Long enough for the first start on a
/// slow disk.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval between requests to a server that is not listening yet.
const READYZ_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between status requests to the daemon.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive failures after which a program is considered to be in a crash loop.
const MAX_FAILED_STARTS: u32 = 3;
/// Number of bytes at the end of a log that are searched for errors.
const LOG_TAIL_BYTES: u64 = 8 << 10;

/// Waits until the cluster is ready.
///
/// # Errors
/// Fails after the timeout. The error names the hosts that are not ready, and the path of their logs.
pub async fn wait(cluster: &Cluster, started: Instant) -> Result<()> {
    let connection = Kubeconfig::load(&cluster.kubeconfig())?.http_config()?;
    let report = |milestone: &str| println!("  {milestone} after {:.2} s", started.elapsed().as_secs_f64());
    let servers = futures::future::join_all(cluster.servers().map(|host| wait_for_server(host, &connection)));
    with_timeout(cluster, "the servers", servers).await?;
    report("all servers ready");
    if cluster.nodes().next().is_none() {
        return Ok(());
    }
    let transport = Arc::new(HttpTransport::new(connection)?);
    let cancel = CancellationToken::new();
    let informers = SharedInformerFactory::new(transport, HashMap::new(), cancel.clone());
    let nodes = informers.all(&Resource::new("", "v1", "nodes"));
    let names: Vec<NamespacedName> = cluster.nodes().map(|host| NamespacedName::new("", host.name.as_str())).collect();
    let result =
        with_timeout(cluster, "the nodes", nodes.wait_until(|store| names.iter().all(|name| is_ready(store, name))))
            .await;
    cancel.cancel();
    result?;
    report("all nodes ready");
    Ok(())
}

async fn with_timeout<T>(cluster: &Cluster, description: &str, work: impl Future<Output = T>) -> Result<T> {
    let result = tokio::select! {
        output = tokio::time::timeout(READY_TIMEOUT, work) => output,
        host = wait_for_crash_loop(cluster) => {
            let error = last_error(cluster, &host).unwrap_or_else(|| "its log contains no error".to_owned());
            bail!("the program on {host} keeps failing: {error}; see {}/{host}/kybern.log", cluster.dir().display())
        }
    };
    match result {
        Ok(output) => Ok(output),
        Err(_) => {
            bail!(
                "{description} are not ready after {} s; see {}/*/kybern.log",
                READY_TIMEOUT.as_secs(),
                cluster.dir().display()
            )
        }
    }
}

/// Waits until any host's program has failed several times in a row. Returns that host's name.
async fn wait_for_crash_loop(cluster: &Cluster) -> String {
    loop {
        let response = daemon::send_request(cluster, HostOp::Status, None).await.unwrap_or_default();
        if let Some((host, _)) = response.failures.into_iter().find(|(_, count)| *count >= MAX_FAILED_STARTS) {
            return host;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns the last error in the log of a host's program.
pub fn last_error(cluster: &Cluster, host: &str) -> Option<String> {
    let log_tail = tail(&cluster.dir().join(host).join("kybern.log"), LOG_TAIL_BYTES);
    log_tail.lines().rev().find_map(|line| line.strip_prefix("error: ")).map(str::to_owned)
}

/// Polls one server's /readyz directly until it succeeds.
async fn wait_for_server(host: &Host, connection: &HttpConfig) {
    let config =
        HttpConfig { servers: vec![format!("https://{}:{}", host.address, defaults::API_PORT)], ..connection.clone() };
    loop {
        let response =
            async { HttpTransport::new(config.clone()).context("address")?.get_raw("/readyz").await.context("readyz") };
        if response.await.is_ok() {
            return;
        }
        tokio::time::sleep(READYZ_INTERVAL).await;
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Node {
    status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

fn is_ready(nodes: &Store, name: &NamespacedName) -> bool {
    let node = nodes.get(name).and_then(|item| item.object.deserialize::<Node>().ok()).unwrap_or_default();
    node.status.conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
}
