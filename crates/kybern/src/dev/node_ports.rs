//! Makes the node port of every Service available on 127.0.0.1.

use super::cluster::Cluster;
use super::load_balancer::{Balancer, forward};
use anyhow::Result;
use kybern_client::http::HttpTransport;
use kybern_client::informer_factory::SharedInformerFactory;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_client::store::Store;
use kybern_client::transport::Resource;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Service {
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    ports: Vec<Port>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Port {
    protocol: String,
    node_port: u16,
}

/// Watches the Services until `cancel` is cancelled. Opens and closes listeners for their node ports.
///
/// # Errors
/// Fails if the cluster's kubeconfig is invalid.
pub async fn watch_services(cluster: Arc<Cluster>, cancel: CancellationToken) -> Result<()> {
    let connection = Kubeconfig::load(&cluster.kubeconfig())?.http_config()?;
    let transport = Arc::new(HttpTransport::new(connection)?);
    let services =
        SharedInformerFactory::new(transport, HashMap::new(), cancel.clone()).all(&Resource::new("", "v1", "services"));
    let mut deltas = services.subscribe();
    let nodes: Vec<Ipv4Addr> = cluster.nodes().map(|h| h.address).collect();
    let mut listeners: BTreeMap<u16, CancellationToken> = BTreeMap::new();
    while let Some(Some(_)) = cancel.run_until_cancelled(deltas.recv()).await {
        let desired_ports = tcp_node_ports(&services.store());
        listeners.retain(|port, listener| {
            let is_desired = desired_ports.contains(port);
            if !is_desired {
                listener.cancel();
            }
            is_desired
        });
        for port in desired_ports {
            if !listeners.contains_key(&port)
                && let Some(listener) = listen(port, &nodes, &cancel).await
            {
                listeners.insert(port, listener);
            }
        }
    }
    Ok(())
}

/// Starts a listener that forwards a port to the nodes. Returns the token that stops it, or None if another program
/// uses the port.
async fn listen(port: u16, nodes: &[Ipv4Addr], cancel: &CancellationToken) -> Option<CancellationToken> {
    let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
        Ok(listener) => listener,
        Err(e) => {
            tracing::warn!(port, "cannot forward the node port from 127.0.0.1: {e}");
            return None;
        }
    };
    let targets = nodes.iter().map(|address| SocketAddr::from((*address, port))).collect();
    let stop = cancel.child_token();
    tokio::spawn(forward(listener, Arc::new(Balancer::new(targets)), stop.clone()));
    Some(stop)
}

fn tcp_node_ports(services: &Store) -> BTreeSet<u16> {
    let parsed_services = services.iter().filter_map(|item| item.object.deserialize::<Service>().ok());
    let ports = parsed_services
        .flat_map(|service| service.spec.ports)
        .filter(|port| port.node_port != 0 && port.protocol != "UDP" && port.protocol != "SCTP");
    ports.map(|port| port.node_port).collect()
}
