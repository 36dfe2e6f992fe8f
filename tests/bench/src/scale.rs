//! Measures the speed of the scheduler and the controllers with many nodes and pods, as observed by a client.
//!
//! A single process (`kybern bench hollow`) runs alongside the servers and simulates the nodes. It reports every pod as
//! running as soon as the pod is bound; its requests are part of the load.

use super::etcd::MachineSpeed;
use super::load::create_namespace;
use super::rollout::is_condition_true;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use kybern_harness::client::{ApiClient, Watch};
use kybern_harness::report::print_row;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const NAMESPACE: &str = "scale";
/// Number of pods per Deployment while the cluster is being filled with pods.
const PODS_PER_DEPLOYMENT: usize = 3_000;
/// Number of pods in the Deployment that is scaled up, and also the number of standalone pods that are created.
const MEASURED_PODS: usize = 10_000;
/// Capacity of a simulated node in pods.
const PODS_PER_NODE: usize = 110;
/// Number of clients that create pods.
const CLIENTS: usize = 32;
/// Pods created per second while scheduling latency is measured.
const STEADY_RATE: u32 = 100;
/// Total number of pods that are created at that rate.
const STEADY_PODS: usize = 1_000;

/// Runs all measurements in order.
pub(crate) async fn run(api: &ApiClient, speed: MachineSpeed, nodes: usize, pods: usize) -> Result<()> {
    let (capacity, needed) = (nodes * PODS_PER_NODE, pods + 2 * MEASURED_PODS + STEADY_PODS);
    ensure!(
        capacity >= needed,
        "{nodes} nodes hold {capacity} pods, but {needed} are needed: use more --nodes or fewer --pods"
    );
    create_namespace(api, NAMESPACE).await?;
    wait_for_ready_nodes(api, nodes).await?;
    let start_time = Instant::now();
    for (i, offset) in (0..pods).step_by(PODS_PER_DEPLOYMENT).enumerate() {
        let size = PODS_PER_DEPLOYMENT.min(pods - offset);
        deploy(api, &format!("fill-{i}"), size, size).await?;
    }
    let rate = pods as f64 / start_time.elapsed().as_secs_f64();
    print_row(
        &format!("{pods} pods by Deployments of {PODS_PER_DEPLOYMENT}, one after another"),
        format!("{rate:.0}/s"),
        "",
    );
    measure_standalone_pods(api, speed).await?;
    measure_steady_load(api).await?;
    measure_scale_up(api, speed).await
}

fn to_bytes(body: &Value) -> Bytes {
    body.to_string().into()
}

/// Waits until `count` nodes are Ready and schedulable.
pub(super) async fn wait_for_ready_nodes(api: &ApiClient, count: usize) -> Result<()> {
    let start_time = Instant::now();
    let mut watch = Watch::open(api, "/api/v1/nodes?watch=1").await?;
    let mut ready_nodes = std::collections::HashSet::new();
    while ready_nodes.len() < count {
        let node = watch.next().await?["object"].take();
        let name = node["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let is_tainted = node["spec"]["taints"].as_array().is_some_and(|t| !t.is_empty());
        if is_condition_true(&node, "Ready") && !is_tainted {
            ready_nodes.insert(name);
        }
    }
    print_row(
        &format!("{count} nodes registered to Ready"),
        format!("{:.2} s", start_time.elapsed().as_secs_f64()),
        "",
    );
    Ok(())
}

fn pod_template(app: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"automountServiceAccountToken": false, "containers": [
            {"name": "main", "image": "none", "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}},
        ]},
    })
}

/// Creates a Deployment and waits until `min_ready` of its pods are Ready.
async fn deploy(api: &ApiClient, name: &str, replicas: usize, min_ready: usize) -> Result<()> {
    let mut connection = api.connect(0).await?;
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod_template(name)},
    });
    let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments");
    connection.call("POST", &path, "application/json", to_bytes(&deployment)).await?;
    wait_for_ready_replicas(api, name, min_ready).await
}

async fn wait_for_ready_replicas(api: &ApiClient, name: &str, count: usize) -> Result<()> {
    let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments?watch=1&fieldSelector=metadata.name%3D{name}");
    let mut watch = Watch::open(api, &path).await?;
    while watch.next().await?["object"]["status"]["readyReplicas"].as_u64().unwrap_or_default() < count as u64 {}
    Ok(())
}

/// Measures the rollout of a Deployment from zero to its full size, while another client continues to write.
async fn measure_scale_up(api: &ApiClient, speed: MachineSpeed) -> Result<()> {
    deploy(api, "scaled", 0, 0).await?;
    let is_done = Arc::new(AtomicBool::new(false));
    let patch_task = tokio::spawn(patch_periodically(api.clone(), is_done.clone()));
    let mut connection = api.connect(1).await?;
    let start_time = Instant::now();
    let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/scaled");
    let patch = json!({"spec": {"replicas": MEASURED_PODS}});
    connection.call("PATCH", &path, "application/merge-patch+json", to_bytes(&patch)).await?;
    wait_for_ready_replicas(api, "scaled", MEASURED_PODS).await?;
    let seconds = start_time.elapsed().as_secs_f64();
    is_done.store(true, Ordering::Relaxed);
    print_row(
        &format!("Deployment scaled from 0 to {MEASURED_PODS} Ready"),
        format!("{seconds:.1} s"),
        &speed.target_time(15),
    );
    let times = patch_task.await??;
    print_row("another client's patches during the scale-up", format_quantiles(&times), "p99 <= 100 ms");
    Ok(())
}

/// Patches a ConfigMap twenty times per second until `is_done` is set. Returns the duration of each request.
pub(super) async fn patch_periodically(api: ApiClient, is_done: Arc<AtomicBool>) -> Result<Vec<Duration>> {
    let mut connection = api.connect(2).await?;
    let config_maps_path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "probe"}});
    connection.call("POST", &config_maps_path, "application/json", to_bytes(&config_map)).await?;
    let path = format!("{config_maps_path}/probe");
    let mut ticker = tokio::time::interval(Duration::from_millis(50));
    let mut times = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        ticker.tick().await;
        let patch = json!({"data": {"n": times.len().to_string()}});
        let sent_at = Instant::now();
        connection.call("PATCH", &path, "application/merge-patch+json", to_bytes(&patch)).await?;
        times.push(sent_at.elapsed());
    }
    Ok(times)
}

pub(super) fn format_quantiles(times: &[Duration]) -> String {
    let mut times = times.to_vec();
    times.sort_unstable();
    let ms = |q: f64| times.get((times.len() as f64 * q) as usize).map_or(0.0, |d| d.as_secs_f64() * 1e3);
    format!("p50 {:.1}, p99 {:.1} ms", ms(0.5), ms(0.99))
}

fn pod(name: &str) -> Bytes {
    let mut pod = pod_template("single");
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = name.into();
    to_bytes(&pod)
}

fn pods_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods")
}

/// For each standalone pod: when the watch first reported the pod, and when it first reported the pod as bound.
type PodTimes = HashMap<String, (Instant, Option<Instant>)>;

/// The fields of a pod's watch event that the benchmark needs. Parsing whole pods would take CPU time from the servers.
#[derive(Deserialize)]
struct PodEvent {
    #[serde(rename = "type")]
    event_type: String,
    object: PodOrStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodOrStatus {
    metadata: PodMetadata,
    spec: PodSpec,
    /// The message of the Status in an ERROR event.
    message: String,
}

#[derive(Default, Deserialize)]
struct PodMetadata {
    name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    node_name: Option<String>,
}

/// Watches the standalone pods until `count` of them are bound.
async fn wait_until_bound(mut watch: Watch, count: usize) -> Result<PodTimes> {
    let (mut pod_times, mut bound_count) = (PodTimes::new(), 0);
    while bound_count < count {
        let PodEvent { event_type, object } = watch.next_as::<PodEvent>().await?;
        ensure!(event_type != "ERROR", "the watch of pods failed: {}", object.message);
        let name = object.metadata.name.context("a name")?;
        let (_, bound_at) = pod_times.entry(name).or_insert((Instant::now(), None));
        if bound_at.is_none() && object.spec.node_name.is_some() {
            *bound_at = Some(Instant::now());
            bound_count += 1;
        }
    }
    Ok(pod_times)
}

async fn watch_standalone_pods(api: &ApiClient) -> Result<Watch> {
    Watch::open(api, &format!("{}?watch=1&labelSelector=app%3Dsingle", pods_path())).await
}

async fn measure_standalone_pods(api: &ApiClient, speed: MachineSpeed) -> Result<()> {
    let watcher = tokio::spawn(wait_until_bound(watch_standalone_pods(api).await?, MEASURED_PODS));
    let next_index = Arc::new(AtomicUsize::new(0));
    let start_time = Instant::now();
    let clients = (0..CLIENTS).map(|client| {
        let (api, next_index) = (api.clone(), next_index.clone());
        tokio::spawn(async move {
            let mut connection = api.connect(client).await?;
            loop {
                let i = next_index.fetch_add(1, Ordering::Relaxed);
                if i >= MEASURED_PODS {
                    return anyhow::Ok(());
                }
                connection.call("POST", &pods_path(), "application/json", pod(&format!("single-{i}"))).await?;
            }
        })
    });
    for result in try_join_all(clients).await? {
        result?;
    }
    let create_rate = MEASURED_PODS as f64 / start_time.elapsed().as_secs_f64();
    watcher.await??;
    let rate = MEASURED_PODS as f64 / start_time.elapsed().as_secs_f64();
    print_row(
        &format!("{MEASURED_PODS} pods created one by one and bound"),
        format!("{rate:.0}/s"),
        &MachineSpeed::target_rate(speed.writes, 2_000),
    );
    print_row("  only the creates", format!("{create_rate:.0}/s"), "");
    Ok(())
}

async fn measure_steady_load(api: &ApiClient) -> Result<()> {
    let watch =
        Watch::open(api, &format!("{}?watch=1&labelSelector=app%3Dsingle&resourceVersion=0", pods_path())).await?;
    let watcher = tokio::spawn(wait_until_bound(watch, MEASURED_PODS + STEADY_PODS));
    let mut ticker = tokio::time::interval(Duration::from_secs(1) / STEADY_RATE);
    let mut connection = api.connect(0).await?;
    for i in 0..STEADY_PODS {
        ticker.tick().await;
        connection.call("POST", &pods_path(), "application/json", pod(&format!("steady-{i}"))).await?;
    }
    let pod_times = watcher.await??;
    let steady_pods = pod_times.iter().filter(|(name, _)| name.starts_with("steady-"));
    let times: Vec<Duration> = steady_pods
        .filter_map(|(_, (first_seen, bound_at))| Some(bound_at.as_ref()?.duration_since(*first_seen)))
        .collect();
    print_row(
        &format!("pod seen in a watch until seen as bound, at {STEADY_RATE}/s"),
        format_quantiles(&times),
        "p99 <= 50 ms",
    );
    Ok(())
}
