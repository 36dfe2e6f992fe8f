//! The private keys of pod certificates.

use super::encode_pem;
use crate::error::{Error, Result};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};

/// A new private key, and the request that proves its possession.
pub struct PodKey {
    /// The key as a PKCS #8 PEM block.
    pub pem: String,
    /// A PKCS #10 request without a subject or extensions, in DER.
    pub stub_request: Vec<u8>,
}

impl PodKey {
    /// Generates a key for the `keyType` of a `podCertificate` volume source. An RSA key can take seconds.
    ///
    /// # Errors
    /// If the type is unknown.
    pub fn generate(key_type: &str) -> Result<Self> {
        let failed = |error| Error::key("a pod certificate")(error);
        let key = generate_key_pair(key_type).map_err(failed)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let stub_request = params.serialize_request(&key).map_err(failed)?.der().to_vec();
        Ok(Self { pem: encode_pem("PRIVATE KEY", key.serialized_der()), stub_request })
    }
}

fn generate_key_pair(key_type: &str) -> std::result::Result<KeyPair, rcgen::Error> {
    match key_type {
        "RSA3072" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072),
        "RSA4096" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096),
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
        "ECDSAP521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512),
        "ED25519" => {
            // rcgen would write version 2 of PKCS #8, which OpenSSL 3.0 cannot read.
            let document = Ed25519KeyPair::generate_pkcs8v1(&SystemRandom::new());
            KeyPair::try_from(document.map_err(|_| rcgen::Error::KeyGenerationUnavailable)?.as_ref().to_vec())
        }
        _ => Err(rcgen::Error::KeyGenerationUnavailable),
    }
}
