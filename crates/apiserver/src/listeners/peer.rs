//! The address and certificates of the client (the peer) on a connection.

use jiff::Timestamp;
use std::net::IpAddr;
use std::sync::Arc;

/// The peer's certificate chain in DER, leaf first. The listener adds it to the request's extensions.
#[derive(Debug, Clone, Default)]
pub struct PeerCertificates(pub Arc<Vec<Vec<u8>>>);

/// The expiry time of the peer's certificate. The listener adds it to the request's extensions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CertificateExpiry(pub(crate) Timestamp);

/// The origin of a connection. The listener adds it to the request's extensions.
#[derive(Debug, Clone, Copy)]
pub struct PeerAddress {
    /// The peer's address.
    pub ip: IpAddr,
    /// True when the peer is on this machine.
    pub is_local: bool,
}
