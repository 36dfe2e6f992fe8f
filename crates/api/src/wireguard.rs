//! The names through which the cluster configures WireGuard between nodes.

/// The namespace and name of the ConfigMap with the setting. Every node may read it.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "kybern-network");
/// The key of the setting, whose value is `true` or `false`.
pub const SETTING: &str = "wireguard";
/// The annotation in which a node publishes its public key, in base64.
pub const KEY_ANNOTATION: &str = "kybern.io/wireguard-public-key";
/// The UDP port. It is not WireGuard's usual 51820, which a VPN on the node may have.
pub const PORT: u16 = 51830;
