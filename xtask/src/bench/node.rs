//! Benchmarks pods on a real node, compared with the container runtime doing the same work without the agent.

use super::client::{ApiClient, Connection, Watch};
use super::cluster::Cluster;
use super::{print_row, process};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub(super) const NODE: &str = "node-1";
pub(super) const PODS_PATH: &str = "/api/v1/namespaces/default/pods";
/// Number of pods that are started one after the other.
const SEQUENTIAL_PODS: usize = 40;
/// Number of pods that are started together.
const CONCURRENT_PODS: usize = 100;
/// Number of times that the ConfigMap is changed.
const CONFIG_MAP_CHANGES: usize = 50;

/// Runs all measurements in order.
pub(crate) fn run(runtime: &Runtime, cluster: &Cluster, api: &ApiClient) -> Result<()> {
    let container_runtime = measure_container_runtime(cluster)?;
    println!("\npods on one node (image present), vs. the container runtime alone");
    for (step, call) in [("sandbox", "RunPodSandbox"), ("create", "CreateContainer"), ("start", "StartContainer")] {
        print_row(&format!("{call} alone, p50"), format!("{:.0} ms", container_runtime[step]), "");
    }
    let times = runtime.block_on(start_sequentially(api))?;
    let (p50, runtime_total) = (quantile_ms(&times, 0.5), container_runtime["whole"]);
    print_row("pod created to Running, one at a time, p50", format!("{p50:.0} ms"), "<= 250 ms");
    print_row(
        "pod created to Running, one at a time, p99",
        format!("{:.0} ms", quantile_ms(&times, 0.99)),
        "<= 800 ms",
    );
    print_row("the same minus the runtime's time, p50", format!("{:.0} ms", p50 - runtime_total), "<= 25 ms");
    let rate = runtime.block_on(start_concurrently(api))?;
    let percentage = rate / container_runtime["rate"] * 100.0;
    print_row(&format!("{CONCURRENT_PODS} concurrent pods"), format!("{rate:.1}/s"), "");
    print_row(
        "relative to the runtime alone",
        format!("{percentage:.0} %"),
        &format!(">= 85 % of {:.1}/s", container_runtime["rate"]),
    );
    process::print_idle_usage_of(cluster, |host| (host == NODE).then_some("<= 40 MB, <= 3 %, with 100 pods"))?;
    let times = runtime.block_on(measure_config_map(api))?;
    print_row("ConfigMap changed to file changed, p99", format!("{:.0} ms", quantile_ms(&times, 0.99)), "<= 2,000 ms");
    Ok(())
}

/// Measures the container runtime alone, while the agent is stopped. Returns a map with the milliseconds for each CRI
/// call and for all of them together (key `whole`), and the pods started per second (key `rate`).
fn measure_container_runtime(cluster: &Cluster) -> Result<HashMap<String, f64>> {
    cluster.run_dev_command("stop", NODE)?;
    let socket = Cluster::run_dir(NODE).join("containerd.sock").display().to_string();
    let (sequential, concurrent) = (SEQUENTIAL_PODS.to_string(), CONCURRENT_PODS.to_string());
    let args = ["--socket", &socket, "--image", "kybern.local/web:1", "--alone", &sequential, "--many", &concurrent];
    let output = cluster.kybern(&[&["bench", "runtime"][..], &args].concat())?;
    cluster.run_dev_command("start", NODE)?;
    Ok(serde_json::from_str(output.trim())?)
}

pub(super) fn quantile_ms(times: &[Duration], quantile: f64) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    let index = ((times.len() as f64 * quantile) as usize).min(times.len().saturating_sub(1));
    times.get(index).map_or(0.0, |t| t.as_secs_f64() * 1e3)
}

/// Returns a pod that matches the label selector in `watch_pods`.
pub(super) fn pod(name: &str) -> Value {
    let container = json!({ "name": "c", "image": "kybern.local/web:1", "command": ["/bin/sh", "-c", "sleep 3600"] });
    let spec = json!({ "terminationGracePeriodSeconds": 0, "containers": [container] });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": "bench" } }, "spec": spec })
}

/// Returns a pod's directory on the node, given the response to the request that created the pod.
fn pod_directory(response: &[u8]) -> Result<PathBuf> {
    let response: Value = serde_json::from_slice(response)?;
    let uid = response["metadata"]["uid"].as_str().context("a uid")?;
    Ok(Cluster::data_dir(NODE).join("pods").join(uid))
}

pub(super) async fn watch_pods(api: &ApiClient) -> Result<Watch> {
    Watch::open(api, &format!("{PODS_PATH}?watch=1&labelSelector=app%3Dbench")).await
}

/// Starts pods one by one; each is created once the node has cleaned up the previous one.
async fn start_sequentially(api: &ApiClient) -> Result<Vec<Duration>> {
    let mut events = watch_pods(api).await?;
    let mut connection = api.connect(0).await?;
    let mut times = Vec::new();
    // The first pod is not counted, since the agent has just started.
    for i in 0..=SEQUENTIAL_PODS {
        times.push(measure_pod_start(&mut connection, &mut events, &pod(&format!("alone-{i}"))).await?);
    }
    Ok(times.split_off(1))
}

/// Creates a pod and returns the time until it is Running. Before returning, deletes the pod and waits until the node
/// has cleaned up after it.
pub(super) async fn measure_pod_start(
    connection: &mut Connection,
    events: &mut Watch,
    pod: &Value,
) -> Result<Duration> {
    let start_time = Instant::now();
    let directory =
        pod_directory(&connection.call("POST", PODS_PATH, "application/json", pod.to_string().into()).await?)?;
    while events.next().await?["object"]["status"]["phase"] != "Running" {}
    let time = start_time.elapsed();
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    connection.call("DELETE", &format!("{PODS_PATH}/{name}"), "", Vec::new().into()).await?;
    while events.next().await?["type"] != "DELETED" {}
    while directory.exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(time)
}

/// Creates many pods at once, and returns how many of them become Running per second. The pods are left running.
async fn start_concurrently(api: &ApiClient) -> Result<f64> {
    let mut events = watch_pods(api).await?;
    let mut connection = api.connect(0).await?;
    let start_time = Instant::now();
    for i in 0..CONCURRENT_PODS {
        let pod = pod(&format!("many-{i}")).to_string();
        connection.call("POST", PODS_PATH, "application/json", pod.into()).await?;
    }
    let mut running_pods = HashSet::new();
    while running_pods.len() < CONCURRENT_PODS {
        let pod = events.next().await?["object"].take();
        if pod["status"]["phase"] == "Running" {
            running_pods.insert(pod["metadata"]["name"].to_string());
        }
    }
    Ok(CONCURRENT_PODS as f64 / start_time.elapsed().as_secs_f64())
}

/// Measures how long a change to a ConfigMap takes to appear in a pod's volume.
async fn measure_config_map(api: &ApiClient) -> Result<Vec<Duration>> {
    let mut connection = api.connect(0).await?;
    let config_maps_path = "/api/v1/namespaces/default/configmaps";
    let config_map =
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "bench" }, "data": { "k": "0" } });
    connection.call("POST", config_maps_path, "application/json", config_map.to_string().into()).await?;
    let mut reader = pod("reader");
    reader["spec"]["volumes"] = json!([{ "name": "v", "configMap": { "name": "bench" } }]);
    reader["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "v", "mountPath": "/v" }]);
    let mut events = watch_pods(api).await?;
    let response = connection.call("POST", PODS_PATH, "application/json", reader.to_string().into()).await?;
    loop {
        let pod = events.next().await?["object"].take();
        if pod["metadata"]["name"] == "reader" && pod["status"]["phase"] == "Running" {
            break;
        }
    }
    let file = pod_directory(&response)?.join("volumes/v/k");
    let mut times = Vec::new();
    for i in 1..=CONFIG_MAP_CHANGES {
        let start_time = Instant::now();
        let patch = json!({ "data": { "k": i.to_string() } }).to_string();
        let media_type = "application/merge-patch+json";
        connection.call("PATCH", &format!("{config_maps_path}/bench"), media_type, patch.into()).await?;
        while std::fs::read_to_string(&file).ok() != Some(i.to_string()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        times.push(start_time.elapsed());
    }
    Ok(times)
}
