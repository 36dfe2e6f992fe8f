//! Selects the certificate for the requested host. Certificates can be replaced while connections are open.

use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kybern_api::ingress::wildcard_for;
use kybern_api::object::Object;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use serde::Deserialize;
use smol_str::SmolStr;
use std::collections::HashMap;
use std::sync::Arc;

/// Reasons why a Secret's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Secret cannot be decoded.
    #[error("it cannot be read")]
    Decode(#[from] kybern_json::Error),
    /// The Secret lacks the entry with this name.
    #[error("it has no {0}")]
    Missing(&'static str),
    /// An entry's value is not base64.
    #[error("its {0} is not base64")]
    Base64(&'static str, #[source] base64::DecodeError),
    /// An entry's value is not PEM.
    #[error("its {0} is not PEM")]
    Pem(&'static str, #[source] PemError),
    /// The PEM data contains no certificate or private key.
    #[error("its {0} is empty")]
    Empty(&'static str),
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate")]
    KeyMismatch(#[source] rustls::Error),
}

const CERTIFICATE_ENTRY: &str = "tls.crt";
const PRIVATE_KEY_ENTRY: &str = "tls.key";

#[derive(Deserialize)]
struct Secret {
    #[serde(default)]
    data: HashMap<String, String>,
}

/// Parses the certificate chain and private key in a TLS Secret.
///
/// # Errors
/// If the Secret does not contain a usable certificate and a matching private key.
pub fn parse_certificate(secret: &Object, provider: &CryptoProvider) -> Result<CertifiedKey, Error> {
    let secret: Secret = secret.deserialize()?;
    let pem = |key: &'static str| {
        let text = secret.data.get(key).ok_or(Error::Missing(key))?;
        STANDARD.decode(text).map_err(|e| Error::Base64(key, e))
    };
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(&pem(CERTIFICATE_ENTRY)?)
        .collect::<Result<_, _>>()
        .map_err(|e| Error::Pem(CERTIFICATE_ENTRY, e))?;
    if chain.is_empty() {
        return Err(Error::Empty(CERTIFICATE_ENTRY));
    }
    let key = PrivateKeyDer::pem_slice_iter(&pem(PRIVATE_KEY_ENTRY)?)
        .next()
        .transpose()
        .map_err(|e| Error::Pem(PRIVATE_KEY_ENTRY, e))?;
    CertifiedKey::from_der(chain, key.ok_or(Error::Empty(PRIVATE_KEY_ENTRY))?, provider).map_err(Error::KeyMismatch)
}

/// Returns the entry `ca.crt` of a Secret, or nothing.
pub(crate) fn ca_bundle(secret: &Object) -> Vec<u8> {
    let entry = secret.deserialize::<Secret>().ok().and_then(|mut secret| secret.data.remove("ca.crt"));
    STANDARD.decode(entry.unwrap_or_default()).unwrap_or_default()
}

/// Returns the valid certificates in a PEM bundle as trust anchors.
pub(crate) fn parse_roots(pem: &[u8]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).map_while(Result::ok));
    roots
}

/// The certificates by host. A wildcard (`*.`) matches exactly one DNS label. A host whose entry is None has no
/// certificate, even if a wildcard matches it.
#[derive(Debug, Default)]
pub struct Certificates {
    by_host: ArcSwap<HashMap<SmolStr, Option<Arc<CertifiedKey>>>>,
}

impl Certificates {
    /// Replaces all certificates.
    pub fn set(&self, by_host: HashMap<SmolStr, Option<Arc<CertifiedKey>>>) {
        self.by_host.store(Arc::new(by_host));
    }
    /// Returns the certificate for a host.
    pub fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let by_host = self.by_host.load();
        by_host.get(host).or_else(|| by_host.get(&*wildcard_for(host)?))?.clone()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(&hello.server_name()?.to_ascii_lowercase())
    }
}

/// Returns the server's TLS configuration. It offers the default TLS versions of rustls, and both HTTP/2 and HTTP/1.1.
///
/// # Errors
/// If the provider does not support those TLS versions.
pub fn server_config(
    certificates: Arc<Certificates>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
