//! The endpoints between which traffic is measured: pods and, as a baseline, network namespaces joined by plain links.

use crate::cluster;
use anyhow::{Context, Result, bail};
use kybern_harness::client::{ApiClient, Watch};
use kybern_harness::cluster::Cluster;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

/// The node under test.
pub(super) const NODE: &str = "node-1";
const OTHER_NODE: &str = "node-2";
const PODS_PATH: &str = "/api/v1/namespaces/default/pods";

/// A network namespace and its IP address.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) netns: String,
    pub(super) address: String,
}

pub(super) struct Testbed {
    /// A pod on the node under test.
    pub(super) client: Endpoint,
    /// A second pod on the node under test.
    pub(super) same_node_pod: Endpoint,
    /// A pod on another node.
    pub(super) other_node_pod: Endpoint,
    /// The two nodes' own network namespaces, joined by a VXLAN that does not belong to the cluster.
    pub(super) tunnel: [Endpoint; 2],
    /// Two network namespaces joined by a veth pair.
    pub(super) veth: [Endpoint; 2],
}

impl Testbed {
    pub(super) async fn create(cluster: &Cluster, api: &ApiClient) -> Result<Self> {
        // The name, node and sleep duration of each pod. `find_pod_netns` recognises a pod by that duration.
        let pods = [("client", NODE, 87_001), ("near", NODE, 87_002), ("far", OTHER_NODE, 87_003)];
        let mut events = Watch::open(api, &format!("{PODS_PATH}?watch=1")).await?;
        let mut connection = api.connect(0).await?;
        for (name, node, seconds) in pods {
            let container =
                json!({"name": "c", "image": "kybern.local/web:1", "command": ["sleep", seconds.to_string()]});
            let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]});
            let metadata = json!({"name": name, "labels": {"app": name}});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
            connection.call("POST", PODS_PATH, "application/json", pod.to_string().into()).await?;
        }
        let mut pod_ips: HashMap<String, String> = HashMap::new();
        while !pods.iter().all(|(name, ..)| pod_ips.contains_key(*name)) {
            let pod = events.next().await?["object"].take();
            let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
            if pod["status"]["phase"] == "Running" {
                pod_ips.insert(text(&pod["metadata"]["name"]), text(&pod["status"]["podIP"]));
            }
        }
        let endpoint = |(name, _, seconds): (&str, &str, u32)| -> Result<Endpoint> {
            Ok(Endpoint { netns: find_pod_netns(seconds)?, address: pod_ips[name].clone() })
        };
        let [client, same_node_pod, other_node_pod] = [endpoint(pods[0])?, endpoint(pods[1])?, endpoint(pods[2])?];
        Ok(Self { client, same_node_pod, other_node_pod, tunnel: create_tunnel(cluster)?, veth: create_veth()? })
    }
}

/// Returns the network namespace of the process `sleep <seconds>`. Each pod sleeps for a different duration, so the
/// duration identifies the pod.
fn find_pod_netns(seconds: u32) -> Result<String> {
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let command_line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if command_line.ends_with(format!("sleep\0{seconds}\0").as_bytes()) {
            return Ok(entry.path().join("ns/net").display().to_string());
        }
    }
    bail!("no process sleeps for {seconds} seconds")
}

/// Returns the address of the node under test.
pub(crate) fn node_address(cluster: &Cluster) -> String {
    format!("{}.21", cluster.servers[0].rsplit_once('.').map_or("", |(network, _)| network))
}

/// Returns a command that runs in the network namespace of the node under test. `ip` replaces itself with the program,
/// so the child's process ID is the program's.
pub(super) fn command_on_node(program: &Path) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec"]).args(cluster::netns(NODE).file_name()).arg(program);
    command
}

pub(super) fn run_ip(args: &str) -> Result<()> {
    let out = Command::new("ip").args(args.split(' ')).output().context("ip")?;
    if !out.status.success() {
        bail!("ip {args}: {}", String::from_utf8_lossy(&out.stderr).trim());
    }
    Ok(())
}

fn netns_endpoint(name: &str, address: &str) -> Endpoint {
    Endpoint { netns: format!("/run/netns/{name}"), address: address.into() }
}

/// Creates a VXLAN like the cluster's own, between the same two hosts.
fn create_tunnel(cluster: &Cluster) -> Result<[Endpoint; 2]> {
    let network = cluster.servers[0].rsplit_once('.').context("an address")?.0;
    let hosts = [(NODE, format!("{network}.21"), "10.250.0.1"), (OTHER_NODE, format!("{network}.22"), "10.250.0.2")];
    for (i, (host, local, address)) in hosts.iter().enumerate() {
        let (netns, remote) = (cluster::netns(host), &hosts[1 - i].1);
        let netns = netns.file_name().and_then(|n| n.to_str()).context("a name")?;
        run_ip(&format!(
            "-n {netns} link add plain0 type vxlan id 99 dstport 4790 local {local} remote {remote} dev eth0"
        ))?;
        run_ip(&format!("-n {netns} addr add {address}/24 dev plain0"))?;
        run_ip(&format!("-n {netns} link set plain0 up"))?;
    }
    Ok(hosts.map(|(host, _, address)| Endpoint {
        netns: cluster::netns(host).display().to_string(),
        address: address.into(),
    }))
}

fn create_veth() -> Result<[Endpoint; 2]> {
    let names = ["kybern-bench-v0", "kybern-bench-v1"];
    for name in names {
        // Remove the network namespace in case an interrupted run has left it behind.
        let _ = run_ip(&format!("netns del {name}"));
        run_ip(&format!("netns add {name}"))?;
    }
    run_ip(&format!("-n {} link add eth0 type veth peer name eth0 netns {}", names[0], names[1]))?;
    let addresses = ["10.251.0.1", "10.251.0.2"];
    for (name, address) in names.iter().zip(addresses) {
        // Use the same MTU as pods, for a fair comparison.
        run_ip(&format!("-n {name} link set eth0 mtu 1450 up"))?;
        run_ip(&format!("-n {name} addr add {address}/24 dev eth0"))?;
    }
    Ok([netns_endpoint(names[0], addresses[0]), netns_endpoint(names[1], addresses[1])])
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for endpoint in &self.veth {
            let _ = run_ip(&format!("netns del {}", endpoint.netns.trim_start_matches("/run/netns/")));
        }
    }
}
