//! Configuration defaults, and values that cannot be configured.

/// The DNS domain of the cluster.
pub const DOMAIN: &str = "cluster.local";

/// The default of `--config`.
pub const CONFIG_FILE: &str = "/etc/kybern/config.yaml";
/// The default of `--data-dir`.
pub const DATA_DIR: &str = "/var/lib/kybern";
/// The default of `--run-dir`.
pub const RUN_DIR: &str = "/run/kybern";
/// The default of `--https-listen-port`.
pub const API_PORT: u16 = 6443;
/// The default of `--peer-port`.
pub const PEER_PORT: u16 = 2380;
/// The default of `--cluster-cidr`.
pub const CLUSTER_CIDR: &str = "10.42.0.0/16";
/// The default of `--service-cidr`.
pub const SERVICE_CIDR: &str = "10.43.0.0/16";
/// The default of `--authentication-token-webhook-cache-ttl`.
pub const TOKEN_CACHE_TTL: &str = "2m";
/// The default of `--authorization-webhook-cache-authorized-ttl`.
pub const AUTHORIZED_TTL: &str = "5m";
/// The default of `--authorization-webhook-cache-unauthorized-ttl`.
pub const UNAUTHORIZED_TTL: &str = "30s";
/// The default of `--audit-log-path`, relative to the data directory.
pub const AUDIT_LOG_PATH: &str = "server/audit/audit.log";
/// The default of `--audit-log-maxage`.
pub const AUDIT_LOG_DAYS: u32 = 30;
/// The default of `--audit-log-maxbackup`.
pub const AUDIT_LOG_BACKUPS: u32 = 10;
/// The default of `--audit-log-maxsize`.
pub const AUDIT_LOG_MEGABYTES: u32 = 100;
/// The default of `--snapshot-schedule`.
pub const SNAPSHOT_SCHEDULE: &str = "@every 12h";
/// The default of `--snapshot-retention`.
pub const SNAPSHOT_RETENTION: u32 = 5;
/// The default of `--console`.
pub const CONSOLE: bool = true;
/// The default of `--cgroup-root`.
pub const CGROUP_ROOT: &str = "kybern";
/// The default of `--private-registry`.
pub const REGISTRIES_FILE: &str = "/etc/kybern/registries.yaml";
/// The default of `--pod-manifest-path`, relative to the data directory.
pub const POD_MANIFEST_PATH: &str = "pod-manifests";
/// The default of `--cpu-manager-policy`.
pub const CPU_MANAGER_POLICY: &str = "none";
/// The default of `--memory-manager-policy`.
pub const MEMORY_MANAGER_POLICY: &str = "None";
/// The default of `--topology-manager-policy`.
pub const TOPOLOGY_MANAGER_POLICY: &str = "none";
/// The default of `--topology-manager-scope`.
pub const TOPOLOGY_MANAGER_SCOPE: &str = "container";
/// The default of `--image-pull-credentials-verification-policy`.
pub const IMAGE_VERIFICATION_POLICY: &str = "NeverVerifyPreloadedImages";
/// The default of `--image-gc-high-threshold`.
pub const IMAGE_GC_HIGH: u8 = 85;
/// The default of `--image-gc-low-threshold`.
pub const IMAGE_GC_LOW: u8 = 80;
/// The default of `--ingress-http-port`.
pub const INGRESS_HTTP_PORT: u16 = 80;
/// The default of `--ingress-https-port`.
pub const INGRESS_HTTPS_PORT: u16 = 443;

/// Returns a flag's help text, with its default appended. Clap must not fill in the default itself, because the default
/// would then look like a value from the command line and override the configuration file.
pub fn help(description: &str, default: impl std::fmt::Display) -> String {
    format!("{description} [default: {default}]")
}
