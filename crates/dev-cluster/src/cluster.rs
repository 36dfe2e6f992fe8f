//! The definition of a dev cluster: its hosts and their addresses and directories. It is stored in one small file,
//! `cluster.json`.

use anyhow::{Context, Result, bail};
use kybern_config::cli::DevExtraArgs;
use kybern_support::defaults;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

/// Directory for the clusters' data.
pub const STATE_DIR: &str = "/var/lib/kybern/dev";
/// Directory for the clusters' sockets, pid files and mounts.
pub const RUN_DIR: &str = defaults::RUN_DIR;

/// The role of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs `kybern server`.
    Server,
    /// Runs `kybern agent`.
    Node,
}

/// One host: a network namespace with an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// `server-1`, `node-2`, ...
    pub name: String,
    /// The host's role.
    pub role: Role,
    /// Address on the cluster's bridge.
    pub address: Ipv4Addr,
}

/// A cluster whose hosts are network namespaces on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Name: a DNS label of at most 8 characters, because interface names contain it.
    pub name: String,
    /// The N in 10.89.N.0/24, the network that connects the hosts.
    pub subnet: u8,
    /// Port of the API on 127.0.0.1.
    #[serde(rename = "gate_port")]
    pub api_port: u16,
    /// Servers and nodes.
    pub hosts: Vec<Host>,
    /// Join token for servers.
    pub server_token: String,
    /// Join token for nodes.
    pub agent_token: String,
    /// Additional arguments for the servers and agents.
    #[serde(rename = "extra", default)]
    pub extra_args: DevExtraArgs,
}

impl Cluster {
    /// Defines a cluster with the given numbers of servers and nodes, without creating anything. It gets a subnet and
    /// an API port that none of `other_clusters` uses.
    ///
    /// # Errors
    /// Fails if the name or the size is invalid, or if no subnet is free.
    pub fn plan(name: &str, servers: usize, nodes: usize, other_clusters: &[Cluster]) -> Result<Self> {
        let is_valid_name = !name.is_empty()
            && name.len() <= 8
            && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
            && name.as_bytes()[0].is_ascii_lowercase();
        if !is_valid_name {
            bail!("cluster name {name:?}: use up to 8 lower-case letters and digits, beginning with a letter");
        }
        if !(1..=9).contains(&servers) || nodes > 100 {
            bail!("a dev cluster has 1 to 9 servers and at most 100 nodes");
        }
        let subnet = (0..=255)
            .find(|subnet| other_clusters.iter().all(|other| other.subnet != *subnet))
            .context("no free network is left for another dev cluster; delete one with `kybern dev delete`")?;
        let api_port = defaults::API_PORT + u16::from(subnet);
        let host = |role, name_prefix: &str, i: usize, first_host_number: usize| Host {
            name: format!("{name_prefix}-{}", i + 1),
            role,
            address: Ipv4Addr::new(10, 89, subnet, u8::try_from(first_host_number + i).unwrap_or(u8::MAX)),
        };
        let hosts = (0..servers)
            .map(|i| host(Role::Server, "server", i, 11))
            .chain((0..nodes).map(|i| host(Role::Node, "node", i, 21)))
            .collect();
        Ok(Self {
            name: name.into(),
            subnet,
            api_port,
            hosts,
            server_token: String::new(),
            agent_token: String::new(),
            extra_args: DevExtraArgs::default(),
        })
    }

    /// Reads a cluster by name. Returns None if it does not exist.
    ///
    /// # Errors
    /// Fails if its file cannot be read.
    pub fn load(name: &str) -> Result<Option<Self>> {
        let path = Path::new(STATE_DIR).join(name).join("cluster.json");
        match std::fs::read(&path) {
            Ok(text) => {
                Ok(Some(kybern_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?))
            }
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Reads an existing cluster.
    ///
    /// # Errors
    /// Fails if it does not exist. The error lists the existing clusters.
    pub fn load_existing(name: &str) -> Result<Self> {
        Self::load(name)?.with_context(|| {
            let names: Vec<String> = Self::all().into_iter().map(|c| c.name).collect();
            format!(
                "there is no dev cluster {name:?} (there are: {}); create it with `kybern dev create`",
                names.join(", ")
            )
        })
    }

    /// Returns all dev clusters on this machine.
    pub fn all() -> Vec<Self> {
        let Ok(dir) = std::fs::read_dir(STATE_DIR) else { return Vec::new() };
        let mut clusters: Vec<Self> =
            dir.filter_map(|e| Self::load(e.ok()?.file_name().to_str()?).ok().flatten()).collect();
        clusters.sort_by(|a, b| a.name.cmp(&b.name));
        clusters
    }

    /// Writes the cluster's definition to its `cluster.json`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save(&self) -> Result<()> {
        std::fs::create_dir_all(self.dir())?;
        let path = self.dir().join("cluster.json");
        let restrict_dir = false;
        Ok(kybern_authn::pki::write_private(&path, &kybern_json::to_vec_pretty(self)?, restrict_dir)?)
    }

    /// Returns a host by name.
    ///
    /// # Errors
    /// Fails if it does not exist. The error lists the existing hosts.
    pub fn host(&self, name: &str) -> Result<&Host> {
        self.hosts.iter().find(|h| h.name == name).with_context(|| {
            let names: Vec<&str> = self.hosts.iter().map(|h| h.name.as_str()).collect();
            format!("cluster {} has no host {name:?} (it has: {})", self.name, names.join(", "))
        })
    }

    /// Returns the servers.
    pub fn servers(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|h| h.role == Role::Server)
    }

    /// Returns the nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|h| h.role == Role::Node)
    }

    /// Returns the cluster's data directory.
    pub fn dir(&self) -> PathBuf {
        Path::new(STATE_DIR).join(&self.name)
    }

    /// Returns the cluster's directory for sockets, mounts and pid files.
    pub fn run_dir(&self) -> PathBuf {
        Path::new(RUN_DIR).join(&self.name)
    }

    /// Returns the data directory of a host.
    pub fn host_dir(&self, host: &Host) -> PathBuf {
        self.dir().join(&host.name)
    }

    /// Returns a node's directory for plugins and the volumes of CSI drivers.
    pub fn kubelet_dir(&self, host: &Host) -> PathBuf {
        self.host_dir(host).join("kubelet")
    }

    /// Returns a host's directory for sockets and mounts.
    pub fn host_run_dir(&self, host: &Host) -> PathBuf {
        self.run_dir().join(&host.name)
    }

    /// Returns the path of the user's kubeconfig, which points at the load balancer on 127.0.0.1 in front of the
    /// servers.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("kubeconfig")
    }

    /// Returns the path of the control socket of `kybern dev daemon`, the process that supervises the hosts.
    pub fn daemon_socket(&self) -> PathBuf {
        self.run_dir().join("daemon.sock")
    }

    /// Returns the name of a host's network namespace.
    pub fn netns(&self, host: &Host) -> String {
        format!("kybern-{}-{}", self.name, host.name)
    }

    /// Returns the name of the network namespace that contains the cluster's bridge.
    pub fn bridge_netns(&self) -> String {
        format!("kybern-{}-net", self.name)
    }

    /// Returns the name of the interface that connects the real machine to the cluster's network (at most 15
    /// characters).
    pub fn machine_link(&self) -> String {
        format!("kyb-{}", self.name)
    }

    /// Returns the real machine's address in the cluster's network.
    pub fn machine_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 89, self.subnet, 254)
    }

    /// Returns the virtual IP of the API, which is assigned to whichever server is the leader.
    pub fn vip(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 89, self.subnet, 10)
    }

    /// Returns the IPv6 address that corresponds to an IPv4 address in the cluster's network, or None without
    /// dual-stack.
    pub fn ipv6_address(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        let [_, _, subnet, host] = address.octets();
        self.extra_args.dual_stack.then(|| Ipv6Addr::new(0xfd89, 0, 0, subnet.into(), 0, 0, 0, host.into()))
    }

    /// Returns the hosts' default gateway: the bridge, which does not forward packets.
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 89, self.subnet, 1)
    }

    /// Returns the path of a host's cgroup below the root of each hierarchy.
    pub fn cgroup(&self, host: &Host) -> String {
        format!("kybern/{}/{}", self.name, host.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_have_separate_addresses() {
        let first = Cluster::plan("dev", 3, 2, &[]).unwrap();
        let second = Cluster::plan("two", 1, 1, std::slice::from_ref(&first)).unwrap();
        assert_eq!(first.hosts.len(), 5);
        assert_eq!(first.host("node-2").unwrap().address.to_string(), "10.89.0.22");
        assert_eq!(second.host("server-1").unwrap().address.to_string(), "10.89.1.11");
        assert_ne!(first.api_port, second.api_port);
    }

    #[test]
    fn bad_names_and_sizes_are_refused() {
        for name in ["", "Dev", "a-b", "toolongname", "1a"] {
            assert!(Cluster::plan(name, 3, 2, &[]).is_err(), "{name}");
        }
        assert!(Cluster::plan("dev", 0, 2, &[]).is_err());
        let error = Cluster::plan("dev", 1, 0, &[]).unwrap().host("node-1").unwrap_err().to_string();
        assert!(error.contains("server-1"), "{error}");
    }
}
