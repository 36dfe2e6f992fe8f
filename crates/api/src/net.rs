//! IP families, single-stack and dual-stack CIDRs, and the names used by ServiceCIDR and IPAddress objects.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The API group of ServiceCIDRs and IPAddresses.
pub const GROUP: &str = "networking.k8s.io";
/// The resource whose objects define the address ranges for Services.
pub const SERVICE_CIDRS: &str = "servicecidrs";
/// The resource whose objects record the allocated addresses.
pub const IP_ADDRESSES: &str = "ipaddresses";
/// The name of the ServiceCIDR that is created from the configuration.
pub const DEFAULT_SERVICE_CIDR: &str = "kubernetes";
/// The finalizer that protects a ServiceCIDR while addresses in it are allocated.
pub const SERVICE_CIDR_FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The label that holds the family of an IPAddress.
pub const IP_FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";
/// The label that says which component manages an IPAddress.
pub const MANAGED_BY_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
/// The value of `MANAGED_BY_LABEL` on IPAddresses that were allocated for Services.
pub const IP_ALLOCATOR: &str = "ipallocator.k8s.io";

/// An address family, named `IPv4` or `IPv6` as in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    /// IPv4
    V4,
    /// IPv6
    V6,
}

impl IpFamily {
    /// Both families, with the preferred one (IPv4) first.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the family of an address.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns `IPv4` or `IPv6`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    /// Returns the family called `name`: `IPv4` or `IPv6`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|f| f.as_str() == name)
    }

    /// Returns the other family.
    pub fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }
}

/// The address ranges for a cluster's pods or Services: an IPv4 range and, in a dual-stack cluster, an IPv6 range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterCidrs {
    /// The IPv4 range.
    pub v4: Ipv4Net,
    /// The IPv6 range of a dual-stack cluster.
    pub v6: Option<Ipv6Net>,
}

impl ClusterCidrs {
    /// Returns the ranges, IPv4 first.
    pub fn ranges(self) -> impl Iterator<Item = IpNet> {
        [Some(IpNet::V4(self.v4)), self.v6.map(IpNet::V6)].into_iter().flatten()
    }

    /// Returns, for each range, the address that is `offset` above its network address.
    pub fn addresses_at(self, offset: u32) -> impl Iterator<Item = IpAddr> {
        self.ranges().map(move |range| address_at(range, offset))
    }

    /// Returns the range for `family`, if the cluster has one.
    pub fn range(self, family: IpFamily) -> Option<IpNet> {
        self.ranges().find(|r| IpFamily::of(r.addr()) == family)
    }
}

/// Returns the address that is `offset` above the range's network address.
pub fn address_at(range: IpNet, offset: u32) -> IpAddr {
    match range {
        IpNet::V4(net) => Ipv4Addr::from(u32::from(net.network()).saturating_add(offset)).into(),
        IpNet::V6(net) => Ipv6Addr::from(u128::from(net.network()).saturating_add(offset.into())).into(),
    }
}

impl From<Ipv4Net> for ClusterCidrs {
    fn from(v4: Ipv4Net) -> Self {
        Self { v4, v6: None }
    }
}

/// Parses the command-line form: `10.42.0.0/16` or `10.42.0.0/16,fd42::/56`.
impl FromStr for ClusterCidrs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, second) = text.split_once(',').map_or((text, None), |(a, b)| (a, Some(b)));
        let v4: Ipv4Net = first.trim().parse().map_err(|_| format!("{first:?} is not an IPv4 range"))?;
        let v6 = second.map(|t| t.trim().parse::<Ipv6Net>().map_err(|_| format!("{t:?} is not an IPv6 range")));
        Ok(Self { v4: v4.trunc(), v6: v6.transpose()?.map(|n| n.trunc()) })
    }
}

impl fmt::Display for ClusterCidrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.v4)?;
        self.v6.map_or(Ok(()), |v6| write!(f, ",{v6}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidrs_are_one_ipv4_range_and_an_optional_ipv6_range() {
        for text in ["10.42.0.0/16", "10.42.0.0/16,fd42::/56"] {
            assert_eq!(text.parse::<ClusterCidrs>().map(|s| s.to_string()).as_deref(), Ok(text));
        }
        for text in ["", "fd42::/56", "10.42.0.0/16,10.43.0.0/16", "10.42.0.0/16,fd42::/56,fd43::/56", "10.42.0.0"] {
            assert!(text.parse::<ClusterCidrs>().is_err(), "{text}");
        }
    }
}
