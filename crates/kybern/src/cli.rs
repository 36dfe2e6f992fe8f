//! The command line. Commands and flags that also exist in k3s have the same names as in k3s.

mod bench;
mod cluster;
mod history;
mod machine;
mod migration;
mod server;
mod snapshot;

use crate::{defaults, kubeconfig};
pub use bench::{BenchCommand, HollowArgs, RuntimeArgs, TrafficCommand};
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
pub use cluster::{StatusArgs, SupportBundleArgs, UpgradeArgs};
pub use history::{HistoryArgs, OutputFormat};
use kybern_node_agent::config::KUBELET_DIR;
pub use machine::{CheckArgs, ConfigCommand, RoleCommandArgs, UninstallArgs};
pub use migration::{ExportArgs, ImportArgs};
pub use server::{RecoverArgs, ServerArgs, ServerCommand, ServerSubcommand};
pub use snapshot::{SnapshotCommand, SnapshotDiffArgs, SnapshotLocationArgs, SnapshotSaveArgs, SnapshotSecretArgs};
use std::ffi::OsString;
use std::net::SocketAddrV4;
use std::path::PathBuf;

/// A Kubernetes-compatible cluster in one binary.
#[derive(Debug, Parser)]
#[command(
    name = "kybern",
    version,
    about,
    max_term_width = 100,
    arg_required_else_help = true,
    args_override_self = true
)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a server: a member of the replicated store with the API server, controllers and scheduler
    Server(Box<ServerCommand>),
    /// Run a node: the containers, network, Services and DNS of one machine
    Agent(Box<AgentArgs>),
    /// Create and manage development clusters on this machine, with network namespaces as hosts
    #[command(subcommand)]
    Dev(DevCommand),
    /// Import, list and remove container images on nodes
    #[command(subcommand)]
    Image(ImageCommand),
    /// Create, list and delete join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Back up the cluster, and restore it
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Show who changed an object, when, and which fields
    History(HistoryArgs),
    /// Create a cluster with the objects of a Kubernetes cluster (kubeadm, k3s). Start the server afterwards
    Import(Box<ImportArgs>),
    /// Write the cluster's objects to an etcd snapshot that a Kubernetes cluster can restore
    Export(ExportArgs),
    /// Create kubeconfigs for users
    #[command(subcommand)]
    Kubeconfig(KubeconfigCommand),
    /// List, check, rotate and revoke the cluster's certificates
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Rotate the key that encrypts Secrets at rest
    #[command(subcommand)]
    SecretsEncrypt(SecretsEncryptCommand),
    /// Check the permissions of users
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Check whether this machine can run a server or an agent, and suggest a fix for each problem
    Check(CheckArgs),
    /// Show and check the settings of this machine's services
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show the state of the cluster. The exit code is 1 if it is not healthy
    Status(StatusArgs),
    /// Diagnose problems with the cluster and its network, and check this server's security
    Doctor(DoctorArgs),
    /// Write an archive with the state of the cluster and of this machine, without secrets
    SupportBundle(SupportBundleArgs),
    /// Diagnose the cluster's network
    #[command(subcommand)]
    Net(NetCommand),
    /// Run this machine's kubectl with the administrator's kubeconfig
    #[command(disable_help_flag = true)]
    Kubectl {
        /// Arguments to pass to kubectl
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Print a completion script for a shell, for example: source <(kybern completion bash)
    Completion {
        /// Shell
        shell: Shell,
    },
    /// Write the man pages to a directory
    Man {
        /// Existing directory
        directory: PathBuf,
    },
    /// Install a new version on all servers and nodes, one at a time. Containers keep running
    Upgrade(UpgradeArgs),
    /// Remove Kybern from this machine: services, containers, pod network, data and program
    Uninstall(UninstallArgs),
    /// Print the version, and the supported version of Kubernetes
    Version,
    /// Run benchmarks
    #[command(subcommand)]
    Bench(BenchCommand),
}

impl Command {
    /// Returns the exit code to use if the command fails.
    pub fn failure_code(&self) -> u8 {
        // `snapshot diff` follows diff(1), which exits with 1 for differences and 2 for errors.
        if matches!(self, Self::Snapshot(SnapshotCommand::Diff(_))) { 2 } else { 1 }
    }
}

/// Flags of `kybern agent`. Each is also a key in the configuration file.
#[derive(Debug, Args, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct AgentArgs {
    /// Configuration file; flags take precedence
    #[arg(long, env = "KYBERN_CONFIG_FILE", default_value = defaults::CONFIG_FILE)]
    #[serde(skip)]
    pub config: PathBuf,
    /// Server of the cluster to join, https://HOST:6443
    #[arg(long, short = 's', env = "KYBERN_URL")]
    pub server: Option<String>,
    /// Join token for nodes
    #[arg(long, short = 't', env = "KYBERN_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    #[arg(long, short = 'd')]
    #[arg(help = defaults::help("Directory for all data", defaults::DATA_DIR))]
    pub data_dir: Option<PathBuf>,
    #[arg(long)]
    #[arg(help = defaults::help("Directory for sockets and mounts", defaults::RUN_DIR))]
    pub run_dir: Option<PathBuf>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "Directory that pods see as /var/lib/kubelet, with the sockets of plugins and the volumes of CSI drivers",
        KUBELET_DIR
    ))]
    pub kubelet_root_dir: Option<PathBuf>,
    /// Name of this node [default: the hostname]
    #[arg(long, env = "KYBERN_NODE_NAME")]
    pub node_name: Option<String>,
    /// Address of this node; IPv4,IPv6 for dual-stack [default: the source address of the default route]
    #[arg(long, short = 'i')]
    pub node_ip: Option<String>,
    /// Label to register the node with, key=value; may be given several times
    #[arg(long)]
    pub node_label: Vec<String>,
    /// Taint to register the node with, key=value:effect; may be given several times
    #[arg(long)]
    pub node_taint: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help("Cgroup under which pods run", defaults::CGROUP_ROOT))]
    pub cgroup_root: Option<String>,
    #[arg(long)]
    #[arg(help = defaults::help("Range of pod addresses, as on the servers", defaults::CLUSTER_CIDR))]
    pub cluster_cidr: Option<String>,
    #[arg(long)]
    #[arg(help = defaults::help("Range of Service addresses, as on the servers", defaults::SERVICE_CIDR))]
    pub service_cidr: Option<String>,
    /// Socket of a container runtime (CRI) to use instead of starting containerd
    #[arg(long)]
    pub runtime_endpoint: Option<PathBuf>,
    /// DNS server for names outside the cluster; `none` rejects these names [default: the servers in /etc/resolv.conf]
    #[arg(long)]
    pub upstream_dns: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help("File with registry mirrors, CAs and logins", defaults::REGISTRIES_FILE))]
    pub private_registry: Option<PathBuf>,
    /// Sysctls that pods may set in addition to the safe ones, such as kernel.msg*
    #[arg(long, value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "Directory of static pod manifests",
        format!("DATA-DIR/{}", defaults::POD_MANIFEST_PATH)
    ))]
    pub pod_manifest_path: Option<PathBuf>,
    /// Resources reserved for the system, such as cpu=500m,memory=1Gi
    #[arg(long, value_delimiter = ',')]
    pub system_reserved: Vec<String>,
    /// CPUs that are never assigned exclusively to a container, such as 0-1; overrides cpu in --system-reserved
    #[arg(long)]
    pub reserved_cpus: Option<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "`static` assigns exclusive CPUs to containers of Guaranteed pods that request whole CPUs",
        defaults::CPU_MANAGER_POLICY
    ))]
    pub cpu_manager_policy: Option<String>,
    /// Options for the CPU manager policy: full-pcpus-only=true, strict-cpu-reservation=true
    #[arg(long, value_delimiter = ',')]
    pub cpu_manager_policy_options: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "`Static` allocates the memory of Guaranteed pods from as few NUMA nodes as possible",
        defaults::MEMORY_MANAGER_POLICY
    ))]
    pub memory_manager_policy: Option<String>,
    /// Memory reserved for the system on each NUMA node, such as 0:memory=1Gi,hugepages-2Mi=4Mi
    #[arg(long, value_delimiter = ',')]
    pub reserved_memory: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "Whether pods get CPUs, memory and devices from the same NUMA node: none, best-effort, restricted or \
         single-numa-node",
        defaults::TOPOLOGY_MANAGER_POLICY
    ))]
    pub topology_manager_policy: Option<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "Scope of the topology manager policy: container or pod",
        defaults::TOPOLOGY_MANAGER_SCOPE
    ))]
    pub topology_manager_scope: Option<String>,
    /// Options for the topology manager policy: prefer-closest-numa-nodes=true, max-allowable-numa-nodes=16
    #[arg(long, value_delimiter = ',')]
    pub topology_manager_policy_options: Vec<String>,
    /// Thresholds at which pods are evicted, such as memory.available<100Mi,nodefs.available<10%
    #[arg(long, value_delimiter = ',')]
    pub eviction_hard: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help(
        "Disk usage in percent above which unused images are removed; 100 turns this off",
        defaults::IMAGE_GC_HIGH
    ))]
    pub image_gc_high_threshold: Option<u8>,
    #[arg(long)]
    #[arg(help = defaults::help("Disk usage in percent at which the removal of images stops", defaults::IMAGE_GC_LOW))]
    pub image_gc_low_threshold: Option<u8>,
    #[arg(long, value_name = "POLICY")]
    #[arg(help = defaults::help(
        "When a pod needs pull credentials for an image that is already on the node: NeverVerify, \
         NeverVerifyPreloadedImages (only if the node pulled it), NeverVerifyAllowlistedImages or AlwaysVerify",
        defaults::IMAGE_VERIFICATION_POLICY
    ))]
    pub image_pull_credentials_verification_policy: Option<String>,
    /// Preloaded images that need no credentials under NeverVerifyAllowlistedImages. Names have no tag, and a trailing
    /// /* matches a prefix
    #[arg(long, value_delimiter = ',', value_name = "IMAGES")]
    pub preloaded_images_verification_allowlist: Vec<String>,
    /// After a reboot, start pods even if no server is reachable, except StatefulSet pods and pods with volumes that
    /// only one node may use. Stores pods and their ConfigMaps and Secrets on this machine's disk
    #[arg(long)]
    pub offline_restart: bool,
    /// Built-in components to disable on this node: ingress, image-sharing (layers from other nodes)
    #[arg(long, value_delimiter = ',')]
    pub disable: Vec<String>,
    #[arg(long)]
    #[arg(help = defaults::help("HTTP port of the Ingress proxy", defaults::INGRESS_HTTP_PORT))]
    pub ingress_http_port: Option<u16>,
    #[arg(long)]
    #[arg(help = defaults::help("HTTPS port of the Ingress proxy", defaults::INGRESS_HTTPS_PORT))]
    pub ingress_https_port: Option<u16>,
    /// Port of the kubelet's HTTPS API for metrics and logs, usually 10250; without it, the API is off
    #[arg(long)]
    pub kubelet_port: Option<u16>,
    /// Port of kube-proxy's health check for load balancers, usually 10256; without it, the check is off
    #[arg(long)]
    pub kube_proxy_healthz_port: Option<u16>,
    /// Send traces to this OTLP endpoint, http://HOST:4317
    #[arg(long, env = "KYBERN_OTLP_ENDPOINT")]
    pub otlp_endpoint: Option<String>,
    /// Log at debug level
    #[arg(long)]
    pub debug: bool,
}

/// Selects a dev cluster.
#[derive(Debug, Args, Clone)]
pub struct DevClusterArgs {
    /// Name of the cluster
    #[arg(long, default_value = "dev")]
    pub name: String,
}

/// Selects a host of a dev cluster.
#[derive(Debug, Args, Clone)]
pub struct DevHostArgs {
    /// Host, for example server-1
    pub host: String,
    /// The host's cluster.
    #[command(flatten)]
    pub cluster: DevClusterArgs,
}

/// `kybern dev`
#[derive(Debug, Subcommand)]
pub enum DevCommand {
    /// Create a cluster, or start an existing one
    Create {
        /// Number of servers
        #[arg(long, default_value_t = 3)]
        servers: usize,
        /// Number of nodes
        #[arg(long, default_value_t = 2)]
        nodes: usize,
        /// The cluster to create.
        #[command(flatten)]
        cluster: DevClusterArgs,
        /// Don't wait until everything is ready
        #[arg(long)]
        no_wait: bool,
        /// Additional arguments for the servers and agents.
        #[command(flatten)]
        extra: DevExtraArgs,
    },
    /// Delete a cluster and all its data
    Delete(DevClusterArgs),
    /// List clusters and their hosts
    List,
    /// Print the path of the kubeconfig
    Kubeconfig(DevClusterArgs),
    /// Stop a host's server or agent. Without a host, stop the whole cluster until the next `create`
    Stop {
        /// Host, for example server-1
        host: Option<String>,
        /// The host's cluster.
        #[command(flatten)]
        cluster: DevClusterArgs,
    },
    /// Start a host's stopped server or agent
    Start(DevHostArgs),
    /// Kill a host's server or agent with SIGKILL; it is restarted automatically
    Kill(DevHostArgs),
    /// Simulate a power failure: remove a host's containers, mounts and network, but keep its disk. Use `start` to turn
    /// it on
    Poweroff(DevHostArgs),
    /// Disconnect a host from the network
    Cut(DevHostArgs),
    /// Reconnect a host to the network
    Heal(DevHostArgs),
    /// Run the background process of a cluster
    #[command(hide = true)]
    Daemon(DevClusterArgs),
}

/// Additional arguments for the servers and agents of a dev cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, serde::Serialize, serde::Deserialize)]
pub struct DevExtraArgs {
    /// Additional argument for every server; may be given several times
    #[arg(long = "server-arg", value_name = "ARGUMENT", allow_hyphen_values = true)]
    pub server: Vec<String>,
    /// Additional argument for every node's agent, for example --node-arg=--offline-restart; may be given several times
    #[arg(long = "node-arg", value_name = "ARGUMENT", allow_hyphen_values = true)]
    pub node: Vec<String>,
    /// Give hosts, pods and Services IPv6 addresses as well
    #[arg(long)]
    #[serde(default)]
    pub dual_stack: bool,
}

/// `kybern image`
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Import an image on every node of a dev cluster, or into one containerd. Nodes of other clusters also import
    /// archives from the directory `images` in their data directory
    Import {
        /// Archive (docker save, OCI layout), directory (OCI layout), or the name of an image in this machine's Docker
        file: PathBuf,
        /// The nodes that get the image.
        #[command(flatten)]
        node_args: ImageNodeArgs,
    },
    /// List the nodes' images
    #[command(visible_alias = "ls")]
    List {
        /// The nodes whose images are listed.
        #[command(flatten)]
        node_args: ImageNodeArgs,
    },
    /// Remove images by name or ID
    Rm {
        /// Names or IDs
        #[arg(required = true)]
        images: Vec<String>,
        /// The nodes from which images are removed.
        #[command(flatten)]
        node_args: ImageNodeArgs,
    },
    /// Remove all images that no container uses
    Prune {
        /// The nodes from which images are removed.
        #[command(flatten)]
        node_args: ImageNodeArgs,
    },
}

/// Selects all nodes of a dev cluster, or one containerd.
#[derive(Debug, Args)]
pub struct ImageNodeArgs {
    /// The dev cluster.
    #[command(flatten)]
    pub cluster: DevClusterArgs,
    /// Use only the containerd at this socket, on a machine that is itself a node
    #[arg(long)]
    pub containerd: Option<PathBuf>,
}

/// `kybern token`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token and print it
    Create {
        /// Role that the token is valid for: server or agent
        #[arg(long, default_value = "agent")]
        role: String,
        /// Time until the token expires, for example 24h or 7d
        #[arg(long, default_value = "24h")]
        ttl: String,
        /// Data directory of this server
        #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
        data_dir: PathBuf,
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
    /// List the join tokens, without their secrets
    #[command(visible_alias = "ls")]
    List {
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
    /// Delete join tokens so that they can no longer be used. Servers and nodes that have already joined are not
    /// affected
    #[command(visible_alias = "rm")]
    Delete {
        /// IDs as shown by `kybern token list`, or complete tokens
        #[arg(required = true)]
        tokens: Vec<String>,
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
}

/// Flags of `kybern doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Check only this server's security, as in the CIS benchmark
    #[arg(long)]
    pub security: bool,
    /// Data directory of this server
    #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
    pub data_dir: PathBuf,
    /// Kubeconfig of an administrator
    #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
    pub kubeconfig: kubeconfig::KubeconfigPaths,
}

/// `kybern net`
#[derive(Debug, Subcommand)]
pub enum NetCommand {
    /// Check from every node whether pods can reach pods, Services and DNS. Shows the cause and a fix for each failure
    Check {
        /// Also connect to this address outside the cluster, ADDRESS:PORT
        #[arg(long)]
        outside: Option<SocketAddrV4>,
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
}

/// `kybern kubeconfig`
#[derive(Debug, Subcommand)]
pub enum KubeconfigCommand {
    /// Create a certificate for a user, and print a kubeconfig with it
    Create {
        /// Name of the user
        user: String,
        /// Group of the user; may be given several times
        #[arg(long = "group")]
        groups: Vec<String>,
        /// Time until the certificate expires, for example 24h or 90d
        #[arg(long, default_value = "365d")]
        expires: String,
        /// Write the kubeconfig to this file (mode 600) instead
        #[arg(long, short = 'o')]
        output: Option<PathBuf>,
        /// Allow user and group names that begin with system:
        #[arg(long)]
        reserved: bool,
        /// Data directory of this server
        #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
        data_dir: PathBuf,
        /// Kubeconfig from which the cluster's address is taken
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
}

/// `kybern certificate`
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// List the cluster's CAs
    List {
        /// Data directory of this server
        #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
        data_dir: PathBuf,
    },
    /// Fail if a CA expires soon
    Check {
        /// Remaining lifetime below which the check fails, for example 90d
        #[arg(long, default_value = "90d")]
        within: String,
        /// Data directory of this server
        #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
        data_dir: PathBuf,
    },
    /// Renew the certificates of all servers and nodes while the cluster is running
    Rotate(RotateArgs),
    /// Replace all CAs and certificates while the cluster is running. There are three steps: trust the new CAs, reissue
    /// all certificates, and remove the old CAs. Give users new kubeconfigs before the last step
    RotateCa {
        /// Minimum duration of each of the three steps, for clients that read the CAs only occasionally
        #[arg(long, default_value = "10m")]
        pause: String,
        /// The cluster.
        #[command(flatten)]
        args: RotateArgs,
    },
    /// Reject a client certificate from now on, on all servers
    Revoke {
        /// PEM file with the certificate, or its SHA-256 fingerprint (X509SHA256=... in the audit log)
        certificate: String,
        /// Reason to record
        #[arg(long, default_value = "leaked")]
        reason: String,
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
}

/// `kybern secrets-encrypt`
#[derive(Debug, Subcommand)]
pub enum SecretsEncryptCommand {
    /// Replace the key that encrypts Secrets and re-encrypt them while the cluster is running
    RotateKeys {
        /// Minimum duration of each of the three steps; the data that a server loads at startup can be five minutes old
        #[arg(long, default_value = "10m")]
        pause: String,
        /// The cluster.
        #[command(flatten)]
        args: RotateArgs,
    },
}

/// Selects the cluster whose certificates or keys are replaced.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Data directory of this server
    #[arg(long, short = 'd', default_value = defaults::DATA_DIR)]
    pub data_dir: PathBuf,
    /// Kubeconfig of an administrator; its certificate is renewed too
    #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
    pub kubeconfig: kubeconfig::KubeconfigPaths,
}

/// `kybern auth`
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Show whether a user is allowed to do something, and which binding allows it
    Why {
        /// Name of the user
        user: String,
        /// Verb, for example list
        verb: String,
        /// Resource (pods, deploy, pods/log, widgets.example.org) or a path (/metrics)
        resource: String,
        /// Group of the user; may be given several times
        #[arg(long = "group")]
        groups: Vec<String>,
        /// Namespace; without it, all namespaces
        #[arg(long, short = 'n', default_value = "")]
        namespace: String,
        /// Name of the object; without it, all objects
        #[arg(long, default_value = "")]
        name: String,
        /// Kubeconfig of an administrator
        #[arg(long, env = "KUBECONFIG", default_value = kubeconfig::DEFAULT_PATH)]
        kubeconfig: kubeconfig::KubeconfigPaths,
    },
}
