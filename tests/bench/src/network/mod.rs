//! Benchmarks the pod network. Each result is compared with a baseline from the same run. The machine may be busy with
//! other work, so only ratios and per-process CPU times are meaningful.

pub(super) mod gateway;
mod ingress;
mod services;
mod speed;
mod testbed;

use anyhow::{Context, Result};
use kybern_harness::child::Process;
use kybern_harness::client::ApiClient;
use kybern_harness::cluster::Cluster;
use kybern_harness::process;
use serde_json::Value;
use testbed::{Endpoint, Testbed};
use tokio::runtime::Runtime;

pub(crate) use gateway::apply;
pub(crate) use services::service_with_slice;
pub(crate) use testbed::node_address;

/// Runs all measurements in order.
pub(crate) fn run(runtime: &Runtime, cluster: &Cluster, api: &ApiClient) -> Result<()> {
    let testbed = runtime.block_on(Testbed::create(cluster, api))?;
    println!("\npod traffic vs. plain links (ratios by CPU time)");
    speed::measure_pods(cluster, &testbed)?;
    runtime.block_on(speed::measure_policies(cluster, api, &testbed))?;
    let _web_server = start_web_server(cluster, &testbed.same_node_pod)?;
    println!("\nService rules in one node's kernel");
    services::run(runtime, cluster, api, &testbed)?;
    println!("\nDNS and Ingress");
    speed::measure_dns(cluster, &testbed)?;
    runtime.block_on(ingress::run(cluster, api, &testbed))
}

fn start_web_server(cluster: &Cluster, pod: &Endpoint) -> Result<Process> {
    let mut command = cluster.kybern_command();
    command.args(["bench", "traffic", "page", &pod.netns, "0.0.0.0:8080"]);
    Process::start(&mut command)
}

/// Runs `kybern bench traffic` and returns its JSON output.
fn run_traffic(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    let output = cluster.kybern(&[&["bench", "traffic"][..], args].concat())?;
    serde_json::from_str(output.trim()).with_context(|| args.join(" "))
}

/// Returns the process ID of the agent on the node under test.
fn agent_pid(cluster: &Cluster) -> Result<u32> {
    cluster.process_id(testbed::NODE)
}

fn number_field(value: &Value, key: &str) -> f64 {
    value[key].as_f64().unwrap_or_default()
}

/// Returns the result of `work`, and the CPU seconds that the agent used meanwhile.
fn with_agent_cpu_time<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let pid = agent_pid(cluster)?;
    let cpu_before = process::cpu_seconds(pid);
    let result = work()?;
    Ok((result, process::cpu_seconds(pid) - cpu_before))
}
