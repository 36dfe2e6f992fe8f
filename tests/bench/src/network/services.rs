//! Measures what ten thousand Services cost a node: memory, the time to apply a change, the time to rewrite all
//! nftables rules, and the latency of a connection's first packet.

use super::testbed::{NODE, Testbed};
use super::{agent_pid, number_field, with_agent_cpu_time};
use crate::cluster;
use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use kybern_harness::child::Process;
use kybern_harness::client::{ApiClient, Connection};
use kybern_harness::cluster::Cluster;
use kybern_harness::process;
use kybern_harness::report::print_row;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const SERVICE_COUNT: usize = 10_000;
const CLIENTS: usize = 8;
/// Number of Services that are created one at a time, to measure how soon a client can reach each of them.
const CHANGE_COUNT: usize = 100;
const SERVICES_PATH: &str = "/api/v1/namespaces/default/services";
const SLICES_PATH: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

/// A process that connects to Services from a pod's network namespace. For each address on its standard input, it
/// prints one line once it has connected, and a second line with the latency of further connections.
struct Client {
    _process: Process,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Client {
    fn start(cluster: &Cluster, netns: &str) -> Result<Self> {
        let mut command = cluster.kybern_command();
        command.args(["bench", "traffic", "reach", netns]);
        let (process, input, output) = Process::start_piped(&mut command)?;
        Ok(Self { _process: process, input, output: BufReader::new(output) })
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            bail!("the client has exited");
        }
        Ok(line.trim().to_owned())
    }

    fn request_connection(&mut self, address: &str) -> Result<()> {
        Ok(writeln!(self.input, "{address}")?)
    }

    /// Waits until a connection succeeds. Returns the median time to open further connections, in microseconds.
    fn measure_connect_time(&mut self, address: &str) -> Result<f64> {
        self.request_connection(address)?;
        self.read_line()?;
        Ok(number_field(&serde_json::from_str(&self.read_line()?)?, "p50"))
    }
}

/// Returns a Service without a selector, and an EndpointSlice with these addresses.
pub(crate) fn service_with_slice(name: &str, addresses: &[&str]) -> [(&'static str, Value); 2] {
    let endpoints: Vec<Value> = addresses.iter().map(|a| json!({"addresses": [a]})).collect();
    let labels = json!({"kubernetes.io/service-name": name});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "labels": labels}, "ports": [{"port": 8080}], "endpoints": endpoints});
    let spec = json!({"ports": [{"port": 80, "targetPort": 8080}]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    [(SLICES_PATH, slice), (SERVICES_PATH, service)]
}

/// Creates a Service and returns its address.
async fn create_service(connection: &mut Connection, name: &str, addresses: &[&str]) -> Result<String> {
    let mut created_object = Value::Null;
    for (path, object) in service_with_slice(name, addresses) {
        let response = connection.call("POST", path, "application/json", object.to_string().into()).await?;
        created_object = serde_json::from_slice(&response)?;
    }
    Ok(format!("{}:80", created_object["spec"]["clusterIP"].as_str().context("an address")?))
}

async fn create_many_services(api: &ApiClient, testbed: &Testbed, count: usize) -> Result<()> {
    let clients = (0..CLIENTS).map(|client| async move {
        let mut connection = api.connect(0).await?;
        for i in (client..count).step_by(CLIENTS) {
            create_service(
                &mut connection,
                &format!("s{i}"),
                &[&testbed.same_node_pod.address, &testbed.other_node_pod.address],
            )
            .await?;
        }
        anyhow::Ok(())
    });
    try_join_all(clients).await.map(drop)
}

pub(super) fn run(runtime: &Runtime, cluster: &Cluster, api: &ApiClient, testbed: &Testbed) -> Result<()> {
    let mut client = Client::start(cluster, &testbed.client.netns)?;
    let mut connection = runtime.block_on(api.connect(0))?;
    let page_address = runtime.block_on(create_service(&mut connection, "page", &[&testbed.same_node_pod.address]))?;
    let baseline = client.measure_connect_time(&page_address)?;
    let (pid, memory_before) = (agent_pid(cluster)?, process::rss_mb(agent_pid(cluster)?));
    runtime.block_on(create_many_services(api, testbed, SERVICE_COUNT))?;
    // The server has closed the idle connection by now.
    let mut connection = runtime.block_on(api.connect(0))?;
    let last_address = runtime.block_on(create_service(&mut connection, "last", &[&testbed.same_node_pod.address]))?;
    client.measure_connect_time(&last_address)?;
    let kb_per_service = (process::rss_mb(pid) - memory_before) * 1024.0 / SERVICE_COUNT as f64;
    print_row(
        &format!("the agent's memory for each of {SERVICE_COUNT} Services"),
        format!("{kb_per_service:.1} KB"),
        "<= 2 KB",
    );
    let percentage = client.measure_connect_time(&page_address)? / baseline * 100.0;
    print_row("first packet to a Service, relative to 10 Services", format!("{percentage:.0} %"), "<= 120 %");
    measure_changes(runtime, cluster, &mut connection, &mut client, testbed)?;
    measure_resync(cluster, &mut client, &page_address)
}

fn measure_changes(
    runtime: &Runtime,
    cluster: &Cluster,
    connection: &mut Connection,
    client: &mut Client,
    testbed: &Testbed,
) -> Result<()> {
    let mut times = Vec::new();
    let (_, cpu_seconds) = with_agent_cpu_time(cluster, || {
        for i in 0..CHANGE_COUNT {
            let address =
                runtime.block_on(create_service(connection, &format!("new-{i}"), &[&testbed.same_node_pod.address]))?;
            let committed_at = Instant::now();
            client.request_connection(&address)?;
            client.read_line()?;
            times.push(committed_at.elapsed());
            client.read_line()?;
        }
        Ok(())
    })?;
    times.sort_unstable();
    let ms = |d: Duration| d.as_secs_f64() * 1e3;
    let (p50, p99) = (ms(times[CHANGE_COUNT / 2]), ms(times[CHANGE_COUNT * 99 / 100]));
    print_row(
        "Service committed until its rule is in effect, p99",
        format!("{p99:.1} ms"),
        &format!("<= 50 ms (p50 {p50:.1} ms)"),
    );
    print_row("  CPU time of the agent per change", format!("{:.1} ms", cpu_seconds * 1e3 / CHANGE_COUNT as f64), "");
    Ok(())
}

/// Deletes the node's nftables rules, and measures the time until the Service at `page_address` is reachable again.
fn measure_resync(cluster: &Cluster, client: &mut Client, page_address: &str) -> Result<()> {
    let netns = cluster::netns(NODE);
    let name = netns.file_name().and_then(|n| n.to_str()).context("a name")?;
    let (seconds, cpu_seconds) = with_agent_cpu_time(cluster, || {
        Command::new("ip").args(["netns", "exec", name, "nft", "delete", "table", "ip", "kybern"]).status()?;
        let start_time = Instant::now();
        client.request_connection(page_address)?;
        client.read_line()?;
        let seconds = start_time.elapsed().as_secs_f64();
        client.read_line()?;
        Ok(seconds)
    })?;
    print_row(
        "all rules restored after they were deleted",
        format!("{seconds:.1} s"),
        &format!("<= 2 s (CPU {cpu_seconds:.1} s)"),
    );
    Ok(())
}
