//! The names and addresses of a machine and its cluster.

use anyhow::{Context, Result, bail};
use kybern_api::meta::names;
use kybern_api::net::ClusterCidrs;
use kybern_node_network::node_address::default_route_address;
use kybern_support::defaults;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A flag that sets one of the cluster's address ranges.
pub(super) struct CidrFlag {
    name: &'static str,
    default: &'static str,
    /// An example of the IPv6 range that dual-stack adds, for error messages.
    ipv6_example: &'static str,
    /// Maximum prefix lengths for IPv4 and IPv6. A longer prefix would leave too few addresses.
    max_prefix_lens: (u8, u8),
}

/// The pod range. Each node gets a /24 and a /64 from it.
pub(super) const POD_CIDR_FLAG: CidrFlag = CidrFlag {
    name: "cluster-cidr",
    default: defaults::CLUSTER_CIDR,
    ipv6_example: "fd42::/56",
    max_prefix_lens: (24, 64),
};

/// The Service range. Its tenth address is reserved for the cluster's DNS.
pub(super) const SERVICE_CIDR_FLAG: CidrFlag = CidrFlag {
    name: "service-cidr",
    default: defaults::SERVICE_CIDR,
    ipv6_example: "fd43::/112",
    max_prefix_lens: (28, 124),
};

pub(super) fn parse_cidrs(flag: &CidrFlag, value: Option<String>) -> Result<ClusterCidrs> {
    let text = value.unwrap_or_else(|| flag.default.to_owned());
    let CidrFlag { name, default, ipv6_example, max_prefix_lens: (max_v4, max_v6) } = flag;
    let Ok(cidrs) = text.parse::<ClusterCidrs>() else {
        bail!(
            "--{name} {text}: must be an IPv4 network such as {default}, or for dual-stack an IPv4 and an IPv6 network: {default},{ipv6_example}"
        );
    };
    if cidrs.v4.prefix_len() > *max_v4 || cidrs.v6.is_some_and(|v6| v6.prefix_len() > *max_v6) {
        bail!("--{name} {text}: is too small; the longest prefixes are /{max_v4} and /{max_v6}");
    }
    Ok(cidrs)
}

/// Returns the value of `--node-name`, or else the hostname, in lower case. The name may be at most `max_len` bytes
/// long.
pub(super) fn node_name(value: Option<String>, max_len: usize) -> Result<String> {
    let (name, origin) = match value {
        Some(name) => (name, "--node-name"),
        None => (nix::unistd::gethostname()?.to_string_lossy().into_owned(), "the host's name"),
    };
    let name = name.to_lowercase();
    if name.len() > max_len {
        bail!("{origin} {name}: must have at most {max_len} characters; choose another with --node-name");
    }
    let validation_errors = names::subdomain(&name);
    if !validation_errors.is_empty() {
        bail!(
            "{origin} {name:?}: must consist of letters, digits, '-' and '.', with a letter or digit at both ends and next to each '.'; choose another with --node-name"
        );
    }
    Ok(name)
}

/// Returns the addresses from `--node-ip` (`IPv4` or `IPv4,IPv6`), or else the source address of the default route.
pub(super) fn own_addresses(node_ip: Option<String>) -> Result<(Ipv4Addr, Option<Ipv6Addr>)> {
    let Some(node_ip) = node_ip else {
        let address =
            default_route_address().context("this machine has no default route; set its address with --node-ip")?;
        return Ok((address, None));
    };
    let (ipv4, ipv6) = node_ip.split_once(',').map_or((node_ip.as_str(), None), |(v4, v6)| (v4, Some(v6)));
    let context =
        || format!("--node-ip {node_ip}: must be an IPv4 address, or two addresses (IPv4,IPv6) for dual-stack");
    let ipv6 = ipv6.map(|ip| ip.trim().parse().with_context(context)).transpose()?;
    Ok((ipv4.trim().parse().with_context(context)?, ipv6))
}

pub(super) fn validate_vip(vip: Option<IpAddr>, node_ip: Ipv4Addr) -> Result<Option<IpAddr>> {
    match vip {
        Some(ip) if ip == IpAddr::V4(node_ip) => {
            bail!("--vip {ip}: is this server's own address; choose an unused one")
        }
        Some(ip) if ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() => {
            bail!("--vip {ip}: other machines cannot reach this address; choose an unused one in the servers' network")
        }
        vip => Ok(vip),
    }
}

/// Parses `--upstream-dns`. Returns `None` if the flag is not set, and an empty list for `none`.
pub(super) fn parse_upstream_dns(values: &[String]) -> Result<Option<Vec<IpAddr>>> {
    if values.is_empty() {
        return Ok(None);
    }
    let servers = values.iter().filter(|value| *value != "none");
    let parse =
        |value: &String| value.parse().with_context(|| format!("--upstream-dns {value}: must be an address or none"));
    servers.map(parse).collect::<Result<_>>().map(Some)
}
