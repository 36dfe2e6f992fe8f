//! The address and certificates of the client (the peer) on a connection.

use http::Extensions;
use jiff::Timestamp;
use std::net::IpAddr;
use std::sync::Arc;

/// The peer's certificate chain in DER, leaf first.
#[derive(Debug, Clone, Default)]
pub struct PeerCertificates(pub Arc<Vec<Vec<u8>>>);

/// The expiry time of the peer's certificate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CertificateExpiry(pub(crate) Timestamp);

/// The origin of a connection.
#[derive(Debug, Clone, Copy)]
pub struct PeerAddress {
    /// The peer's address.
    pub ip: IpAddr,
    /// True when the peer is on this machine.
    pub is_local: bool,
}

/// The certificates and the address of a connection's peer.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) chain: PeerCertificates,
    pub(crate) expiry: Option<CertificateExpiry>,
    pub(crate) address: Option<PeerAddress>,
}

impl Peer {
    /// Reads the peer from the extensions of a request.
    pub(crate) fn from_extensions(extensions: &Extensions) -> Self {
        Self {
            chain: extensions.get::<PeerCertificates>().cloned().unwrap_or_default(),
            expiry: extensions.get::<CertificateExpiry>().copied(),
            address: extensions.get::<PeerAddress>().copied(),
        }
    }

    /// Adds the peer to the extensions of a request, for code that receives nothing but the request.
    pub(crate) fn add_to(&self, extensions: &mut Extensions) {
        extensions.insert(self.chain.clone());
        if let Some(expiry) = self.expiry {
            extensions.insert(expiry);
        }
        if let Some(address) = self.address {
            extensions.insert(address);
        }
    }
}
