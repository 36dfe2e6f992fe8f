//! Ethernet frames that announce which machine has an address: gratuitous ARP (RFC 5227) and unsolicited neighbour
//! advertisements (RFC 4861).
//!
//! Nodes also use these frames as heartbeats. Even a network that filters other traffic has to let these frames
//! through, or addresses could not move between machines.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

type Mac = [u8; 6];

const BROADCAST: Mac = [0xff; 6];
const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
/// Hardware type Ethernet, protocol type IPv4, and the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
/// The IPv6 "next header" value for ICMPv6.
const ICMPV6: u8 = 58;
/// The hop limit that RFC 4861 requires for neighbour discovery.
const HOP_LIMIT: u8 = 255;
/// The ICMPv6 message type of a neighbour advertisement.
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
/// The flag that makes an advertisement replace existing neighbour cache entries.
const OVERRIDE_FLAG: u8 = 0x20;

/// The ARP operation of a gratuitous ARP frame. It also signals to the other nodes whether the sender is connected to
/// the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArpOperation {
    /// Sent while the node is connected to a server.
    Request,
    /// Sent while the node cannot reach any server.
    Reply,
}

/// A gratuitous ARP announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GratuitousArp {
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: Mac,
    pub(crate) operation: ArpOperation,
}

impl GratuitousArp {
    /// Returns the Ethernet frame.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (opcode, target_mac) = match self.operation {
            ArpOperation::Request => (1, [0; 6]),
            ArpOperation::Reply => (2, BROADCAST),
        };
        let ip = self.address.octets();
        [&BROADCAST[..], &self.mac, &ETHERTYPE_ARP, &ARP_HEADER, &[0, opcode], &self.mac, &ip, &target_mac, &ip]
            .concat()
    }

    /// Parses a frame. Returns None if it is not a gratuitous ARP announcement.
    pub(crate) fn parse(frame: &[u8]) -> Option<Self> {
        // The first 12 bytes are the destination and source MAC addresses.
        let rest = frame.get(12..)?.strip_prefix(&ETHERTYPE_ARP)?.strip_prefix(&ARP_HEADER)?;
        let operation = match rest.get(..2)? {
            [0, 1] => ArpOperation::Request,
            [0, 2] => ArpOperation::Reply,
            _ => return None,
        };
        let (mac, sender_ip) = (*rest.get(2..)?.first_chunk()?, *rest.get(8..)?.first_chunk::<4>()?);
        let target_ip = rest.get(18..22)?;
        let is_gratuitous = target_ip == sender_ip && sender_ip != [0; 4];
        is_gratuitous.then(|| Self { address: sender_ip.into(), mac, operation })
    }
}

/// Returns the frame that tells all machines on the local network that `address` is at `mac`.
pub(crate) fn announcement_frame(address: IpAddr, mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => GratuitousArp { address, mac, operation: ArpOperation::Request }.encode(),
        IpAddr::V6(address) => neighbor_advertisement(address, mac),
    }
}

fn neighbor_advertisement(address: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();
    let ip = address.octets();
    // The type and the length (in units of 8 bytes) of the "target link-layer address" option.
    let option_header = [2, 1];
    let mut message =
        [&[NEIGHBOR_ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0][..], &ip, &option_header, &mac].concat();
    let length = u8::try_from(message.len()).unwrap_or_default();
    let sum = checksum(&[&ip[..], &all_nodes, &[0, 0, 0, length, 0, 0, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let destination_mac = [0x33, 0x33, 0, 0, 0, 1];
    [
        &destination_mac[..],
        &mac,
        &ETHERTYPE_IPV6,
        &[0x60, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT],
        &ip,
        &all_nodes,
        &message,
    ]
    .concat()
}

/// Returns the Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks_exact(2).map(|w| u32::from(w[0]) << 8 | u32::from(w[1]));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 7];

    #[test]
    fn announcements_are_parsed_and_other_frames_are_ignored() {
        for operation in [ArpOperation::Request, ArpOperation::Reply] {
            let arp = GratuitousArp { address: [192, 0, 2, 7].into(), mac: MAC, operation };
            assert_eq!(GratuitousArp::parse(&arp.encode()), Some(arp));
            let padded = [arp.encode(), vec![0; 18]].concat();
            assert_eq!(GratuitousArp::parse(&padded), Some(arp), "Ethernet pads short frames");
            assert_eq!(GratuitousArp::parse(&arp.encode()[..41]), None);
        }
        let mut request =
            GratuitousArp { address: [192, 0, 2, 7].into(), mac: MAC, operation: ArpOperation::Request }.encode();
        request[41] = 8; // The last byte of the target IP address.
        assert_eq!(GratuitousArp::parse(&request), None, "a request for another address is not an announcement");
        let probe = GratuitousArp { address: Ipv4Addr::UNSPECIFIED, mac: MAC, operation: ArpOperation::Request };
        assert_eq!(GratuitousArp::parse(&probe.encode()), None);
        assert_eq!(GratuitousArp::parse(&[]), None);
    }

    #[test]
    fn an_advertisement_has_a_valid_checksum() {
        let frame = announcement_frame("2001:db8::1".parse().unwrap(), MAC);
        let (addresses, message) = (&frame[22..54], &frame[54..]);
        let with_pseudo_header = [addresses, &[0, 0, 0, 32, 0, 0, 0, ICMPV6], message].concat();
        assert_eq!((message.len(), checksum(&with_pseudo_header)), (32, 0));
    }
}
