//! nftables' names for the two address families.

use kybern_api::net::IpFamily;

/// The keywords that differ between the families.
pub(crate) trait NftFamily {
    /// Returns the family of a table, which is also the name of the IP header.
    fn table_family(self) -> &'static str;
    /// Returns the type of an address in a set.
    fn address_type(self) -> &'static str;
    /// Returns the loopback addresses, which never occur in packets from other machines.
    fn loopback(self) -> &'static str;
}

impl NftFamily for IpFamily {
    fn table_family(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }
    fn address_type(self) -> &'static str {
        match self {
            Self::V4 => "ipv4_addr",
            Self::V6 => "ipv6_addr",
        }
    }
    fn loopback(self) -> &'static str {
        match self {
            Self::V4 => "127.0.0.0/8",
            Self::V6 => "::1",
        }
    }
}
