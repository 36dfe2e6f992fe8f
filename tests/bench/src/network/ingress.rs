//! Measures the Ingress proxy. It shares the CPUs with the client and the backend, so no proxy can come close to the
//! backend's own rate. HAProxy is therefore measured as a reference, if it is installed.

use super::speed::{MEASUREMENT_SECONDS, ROUNDS, SYNC_WAIT};
use super::testbed::{NODE, Testbed, command_on_node, node_address};
use super::{agent_pid, number_field, run_traffic};
use crate::cluster;
use anyhow::{Context, Result};
use kybern_harness::child::Process;
use kybern_harness::client::ApiClient;
use kybern_harness::cluster::Cluster;
use kybern_harness::process;
use kybern_harness::report::{median, median_of, print_row};
use serde_json::{Value, json};
use std::path::Path;

const HOST: &str = "page.test";
/// The path at which Debian's package installs HAProxy.
const HAPROXY: &str = "/usr/sbin/haproxy";
const HAPROXY_PORT: u16 = 8081;
/// A proxy's turn consists of several measurements, because rounds under five seconds are too noisy.
const MEASUREMENTS_PER_ROUND: u8 = 3;
pub(super) const ROUND_SECONDS: f64 = MEASUREMENT_SECONDS * MEASUREMENTS_PER_ROUND as f64;

/// One measurement of a proxy.
pub(super) struct Run {
    /// Requests per second.
    pub(super) rate: f64,
    /// The proxy's CPU time per request, in microseconds.
    pub(super) cpu_us: f64,
}

/// Measures requests for a web page, sent directly to the backend, through the node's Ingress proxy, and through
/// HAProxy. The three alternate.
pub(super) async fn run(cluster: &Cluster, api: &ApiClient, testbed: &Testbed) -> Result<()> {
    let backend_address = format!("{}:8080", testbed.same_node_pod.address);
    let node = node_address(cluster);
    let (proxy_address, haproxy_address) = (format!("{node}:80"), format!("{node}:{HAPROXY_PORT}"));
    let haproxy = Path::new(HAPROXY).exists().then(|| start_haproxy(&haproxy_address, &backend_address)).transpose()?;
    create_ingress(api).await?;
    tokio::time::sleep(SYNC_WAIT).await;
    let (mut direct_rates, mut proxy_runs, mut haproxy_runs) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        direct_rates.push(number_field(&get(cluster, &backend_address, &[])?, "rate"));
        proxy_runs.push(measure_proxy(cluster, &proxy_address, agent_pid(cluster)?)?);
        if let Some(haproxy) = &haproxy {
            haproxy_runs.push(measure_proxy(cluster, &haproxy_address, haproxy.pid())?);
        }
    }
    let direct_rate = median(direct_rates);
    print_runs("Ingress", &proxy_runs, direct_rate, ">= 60 %");
    let single_connection = ["--connections", "1"];
    let added_us = number_field(&get(cluster, &proxy_address, &single_connection)?, "p99")
        - number_field(&get(cluster, &backend_address, &single_connection)?, "p99");
    print_row("  added to each request, p99", format!("{added_us:.0} us"), "<= 2,000 us");
    if haproxy.is_some() {
        print_runs("HAProxy (the reference)", &haproxy_runs, direct_rate, "");
    } else {
        print_row("pages through HAProxy (the reference)", "not measured", "install the package haproxy");
    }
    Ok(())
}

async fn create_ingress(api: &ApiClient) -> Result<()> {
    let backend = json!({"service": {"name": "page", "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "page"},
        "spec": {"rules": [{"host": HOST, "http": {"paths": [path]}}]}});
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    let mut connection = api.connect(0).await?;
    connection.call("POST", ingresses, "application/json", ingress.to_string().into()).await?;
    Ok(())
}

/// Starts HAProxy in the node's network namespace. Like the Ingress proxy, it routes by host and path, sets the
/// forwarding headers, reuses its connections to the backend, has one thread per CPU and writes no access log.
fn start_haproxy(address: &str, backend_address: &str) -> Result<Process> {
    let config = format!(
        "global
           maxconn 1000
         defaults
           mode http
           timeout connect 2s
           timeout client 60s
           timeout server 60s
         frontend ingress
           bind {address}
           use_backend page if {{ req.hdr(host),host_only -i {HOST} }} {{ path_beg / }}
         backend page
           http-reuse always
           http-request set-header x-forwarded-for %[src]
           http-request set-header x-real-ip %[src]
           http-request set-header x-forwarded-port %[dst_port]
           http-request set-header x-forwarded-proto http
           http-request set-header x-forwarded-host %[req.hdr(host)]
           server page {backend_address}\n"
    );
    let config_file = cluster::data_dir(NODE).join("haproxy.cfg");
    std::fs::write(&config_file, config).with_context(|| config_file.display().to_string())?;
    let mut command = command_on_node(Path::new(HAPROXY));
    // `-db` keeps HAProxy in the foreground.
    command.args(["-db", "-f"]).arg(config_file);
    Process::start(&mut command)
}

/// Requests the page at `address` from the node's network namespace.
fn get(cluster: &Cluster, address: &str, extra_args: &[&str]) -> Result<Value> {
    let netns = cluster::netns(NODE).display().to_string();
    run_traffic(cluster, &[&["get", &netns, address, HOST][..], extra_args].concat())
}

/// Measures the proxy that listens on `address` and has the process ID `pid`.
pub(super) fn measure_proxy(cluster: &Cluster, address: &str, pid: u32) -> Result<Run> {
    let cpu_before = process::cpu_seconds(pid);
    let mut rate = 0.0;
    for _ in 0..MEASUREMENTS_PER_ROUND {
        rate += number_field(&get(cluster, address, &[])?, "rate") / f64::from(MEASUREMENTS_PER_ROUND);
    }
    let cpu_seconds = process::cpu_seconds(pid) - cpu_before;
    Ok(Run { rate, cpu_us: cpu_seconds * 1e6 / (rate * ROUND_SECONDS) })
}

fn print_runs(proxy: &str, runs: &[Run], direct_rate: f64, target: &str) {
    let (rate, cpu_us) = (median_of(runs, |run| run.rate), median_of(runs, |run| run.cpu_us));
    let backend_alone = format!("the backend alone {direct_rate:.0}/s");
    print_row(&format!("pages through {proxy}"), format!("{rate:.0}/s"), &backend_alone);
    print_row("  relative to the backend alone", format!("{:.0} %", rate / direct_rate * 100.0), target);
    print_row("  CPU time of the proxy per request", format!("{cpu_us:.1} us"), "");
}
