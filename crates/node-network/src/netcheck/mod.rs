//! The node's side of `kybern net check`: a network namespace that is connected like a pod. It answers the checks of
//! other nodes, and runs checks against other nodes, Services, DNS and external addresses.

mod check;
mod host_checks;

use crate::cni::{self, Backend, ipam};
use crate::firewall::{RequiredTraffic, api_port};
use crate::net::link::Links;
use crate::net::netns;
use check::{NetworkCheck, Responder};
use futures::{StreamExt, stream};
use kybern_api::error::Status;
use kybern_api::net::ClusterCidrs;
use serde_json::{Value, json};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio_util::task::AbortOnDropHandle;

/// The port on which the namespaces answer each other, over TCP and UDP.
pub const PORT: u16 = 10_999;
/// The path prefix of the servers' requests.
pub const PATH: &str = "/netcheck/";
/// The time after which a namespace is removed if no `end` request arrives.
const LIFETIME: Duration = Duration::from_secs(60);
/// The maximum number of concurrent checks, and of checks in one request.
const MAX_CONCURRENT: usize = 32;
const MAX_CHECKS: usize = 4096;
const CONTAINER_ID: &str = "net-check";
/// The prefix of the namespaces' names.
pub(crate) const NETNS_PREFIX: &str = "kybern-check-";

/// The settings of a node's network check.
#[derive(Debug, Clone)]
pub struct NetCheckConfig {
    /// The node's name.
    pub node: String,
    /// The node's address.
    pub address: IpAddr,
    /// The directories of the pods' CNI configuration.
    pub plugin_dirs: cni::PluginDirs,
    /// The cluster's pod CIDRs.
    pub pod_cidrs: ClusterCidrs,
    /// The backend that carries pod traffic between nodes.
    pub backend: Backend,
    /// The addresses of the cluster's DNS service.
    pub dns: Vec<IpAddr>,
    /// The cluster's DNS domain.
    pub domain: String,
    /// The API servers' addresses (`host:port`).
    pub servers: watch::Receiver<Vec<String>>,
}

/// The network check of a node.
#[derive(Debug)]
pub struct NetCheck {
    config: NetCheckConfig,
    namespace: Mutex<Option<CheckNamespace>>,
}

#[derive(Debug)]
struct CheckNamespace {
    /// One address of each family.
    addresses: Vec<IpAddr>,
    _responders: Vec<Responder>,
    _expiry: AbortOnDropHandle<()>,
}

impl NetCheck {
    /// Creates the check without a namespace.
    pub fn new(config: NetCheckConfig) -> Arc<Self> {
        Arc::new(Self { config, namespace: Mutex::new(None) })
    }

    /// Handles a request below [`PATH`]: `begin?peer=ADDRESS&...` with the other nodes' addresses,
    /// `call?check=KIND,NAME,ADDRESS:PORT&...`, or `end`.
    ///
    /// # Errors
    /// When the request is invalid, or the namespace cannot be created.
    pub async fn handle_request(self: &Arc<Self>, verb: &str, query: &str) -> Result<Value, Status> {
        let NetCheckConfig { node, dns, domain, .. } = &self.config;
        let internal_error = |e: io::Error| Status::internal(format!("the node {node}: {e}"));
        match verb {
            "begin" => {
                let addresses = self.create_namespace().await.map_err(internal_error)?;
                let problems = match self.required_traffic(peers(query)).await {
                    Ok(traffic) => host_checks::find_problems(&traffic).await,
                    Err(e) => vec![format!("cannot check the firewalls: {e}")],
                };
                Ok(json!({ "addresses": addresses, "port": PORT, "dns": dns, "domain": domain, "wrong": problems }))
            }
            "call" => {
                let checks =
                    parse_checks(query).ok_or_else(|| Status::bad_request("the checks are invalid or too many"))?;
                Ok(self.run_checks(checks).await.into())
            }
            "end" => {
                let mut namespace = self.namespace.lock().await;
                if namespace.take().is_some() {
                    self.remove_namespace().await.map_err(internal_error)?;
                }
                Ok(json!({}))
            }
            _ => Err(Status::bad_request("the request must be begin, call or end")),
        }
    }

    fn netns(&self) -> String {
        format!("{NETNS_PREFIX}{}", self.config.node)
    }

    /// Returns the traffic that the node's firewalls must accept in a cluster with the nodes `peers`.
    pub(crate) async fn required_traffic(&self, peers: impl Iterator<Item = IpAddr>) -> io::Result<RequiredTraffic> {
        let NetCheckConfig { address, plugin_dirs, pod_cidrs, backend, dns, servers, .. } = &self.config;
        Ok(RequiredTraffic {
            pod_cidrs: *pod_cidrs,
            own_pod_cidrs: cni::read_installed(plugin_dirs)?.pod_cidrs(),
            dns: dns.clone(),
            address: *address,
            link: Links::open()?.find_by_address(*address).await?.name,
            backend: *backend,
            api_port: api_port(&servers.borrow(), *address),
            peers: peers.filter(|peer| peer != address).collect(),
        })
    }

    async fn create_namespace(self: &Arc<Self>) -> io::Result<Vec<IpAddr>> {
        let mut namespace = self.namespace.lock().await;
        if let Some(namespace) = namespace.as_mut() {
            namespace._expiry = self.schedule_removal();
            return Ok(namespace.addresses.clone());
        }
        let (conf, name) = (cni::read_installed(&self.config.plugin_dirs)?, self.netns());
        let path = netns::path(&name);
        let attached = tokio::task::spawn_blocking(move || {
            netns::create(&name)?;
            let address = cni::attach(&conf, CONTAINER_ID, &netns::path(&name), ipam::NODE_PSEUDO_POD)?;
            io::Result::Ok(conf.addresses(address).map(|cidr| cidr.addr()).collect::<Vec<_>>())
        });
        let addresses = attached.await.map_err(io::Error::other)??;
        let mut responders = Vec::new();
        for address in &addresses {
            responders.push(Responder::start(path.clone(), *address, &self.config.node).await?);
        }
        *namespace = Some(CheckNamespace {
            addresses: addresses.clone(),
            _responders: responders,
            _expiry: self.schedule_removal(),
        });
        Ok(addresses)
    }

    /// Removes the namespace of an earlier agent that was killed during a check.
    ///
    /// # Errors
    /// When the namespace cannot be removed.
    pub(crate) async fn remove_leftovers(&self) -> io::Result<()> {
        let namespace = self.namespace.lock().await;
        let conf = cni::read_installed(&self.config.plugin_dirs)?;
        // The first pod or check creates the directory.
        let allocations = ipam::allocations(&ipam::store_dir(&conf.data_dir)).unwrap_or_default();
        if namespace.is_none() && allocations.values().any(|allocation| allocation.pod == ipam::NODE_PSEUDO_POD) {
            self.remove_namespace().await?;
        }
        Ok(())
    }

    fn schedule_removal(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let check = Arc::downgrade(self);
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            // The removal runs in a separate task, because it aborts this task.
            if let Some(check) = check.upgrade() {
                tokio::spawn(async move { check.handle_request("end", "").await });
            }
        }))
    }

    async fn remove_namespace(&self) -> io::Result<()> {
        let (conf, name) = (cni::read_installed(&self.config.plugin_dirs)?, self.netns());
        let removal = tokio::task::spawn_blocking(move || {
            cni::detach(&conf, CONTAINER_ID)?;
            netns::delete(&name)
        });
        removal.await.map_err(io::Error::other)?
    }

    /// Runs the checks, and returns for each an error message, or null if it passed.
    async fn run_checks(&self, checks: Vec<NetworkCheck>) -> Vec<Value> {
        let path: PathBuf = netns::path(&self.netns());
        let results = stream::iter(checks).map(|check| check.run_in(path.clone()));
        results.buffered(MAX_CONCURRENT).map(Value::from).collect().await
    }
}

fn peers(query: &str) -> impl Iterator<Item = IpAddr> {
    let params = form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| key == "peer");
    params.filter_map(|(_, peer)| peer.parse().ok())
}

fn parse_checks(query: &str) -> Option<Vec<NetworkCheck>> {
    let params = form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| key == "check");
    let checks = params.map(|(_, text)| NetworkCheck::parse(&text)).collect::<Option<Vec<_>>>()?;
    (checks.len() <= MAX_CHECKS).then_some(checks)
}

#[cfg(test)]
mod tests;
