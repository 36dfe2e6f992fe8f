//! Checks that certificates and certificate requests are well formed, whoever signs them.

use super::request::has_valid_signature;
use crate::error::{Error, Result};
use x509_parser::oid_registry::{
    OID_PKCS1_SHA256WITHRSA, OID_PKCS1_SHA384WITHRSA, OID_PKCS1_SHA512WITHRSA, OID_SIG_ECDSA_WITH_SHA256,
    OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ED25519,
};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

/// Checks that the first PEM block is a certificate request that is signed by its own key.
///
/// # Errors
/// If the request cannot be parsed or its signature is wrong. A signature whose algorithm Kybern cannot verify is left
/// to the signer.
pub fn check_request_pem(text: &[u8]) -> Result<()> {
    let malformed = |reason: &dyn std::fmt::Display| Error::malformed("certificate request", reason);
    let block = Pem::iter_from_buffer(text).next().ok_or_else(|| malformed(&"it contains no PEM block"))?;
    let block = block.map_err(|e| malformed(&e))?;
    let (rest, request) = X509CertificationRequest::from_der(&block.contents).map_err(|e| malformed(&e))?;
    if !rest.is_empty() {
        return Err(malformed(&"it has trailing bytes"));
    }
    if is_verifiable(&request) && !has_valid_signature(&request) {
        return Err(malformed(&"its signature is not valid"));
    }
    Ok(())
}

/// Returns true if the request's key and signature algorithm are among those that `has_valid_signature` supports.
fn is_verifiable(request: &X509CertificationRequest<'_>) -> bool {
    let (key, algorithm) = (&request.certification_request_info.subject_pki, &request.signature_algorithm.algorithm);
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            (2048..=8192).contains(&rsa.key_size())
                && [OID_PKCS1_SHA256WITHRSA, OID_PKCS1_SHA384WITHRSA, OID_PKCS1_SHA512WITHRSA].contains(algorithm)
        }
        Ok(PublicKey::EC(point)) => {
            point.key_size() >= 256 && [OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384].contains(algorithm)
        }
        _ => *algorithm == OID_SIG_ED25519,
    }
}

/// Checks that every PEM block is a certificate. Text between the blocks is ignored.
///
/// # Errors
/// If a block has another label or cannot be parsed.
pub fn check_certificates_pem(text: &[u8]) -> Result<()> {
    for block in Pem::iter_from_buffer(text) {
        let block = block.map_err(|e| Error::malformed("certificate PEM", e))?;
        if block.label != "CERTIFICATE" {
            return Err(Error::malformed("certificate PEM", "only CERTIFICATE PEM blocks are allowed"));
        }
        X509Certificate::from_der(&block.contents).map_err(|e| Error::malformed("certificate", e))?;
    }
    Ok(())
}
