//! Checks that certificates and certificate requests are well formed, whoever signs them.

use super::request::verify_signature;
use crate::error::{Error, Result};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest};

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
    if verify_signature(&request) == Some(false) {
        return Err(malformed(&"its signature is not valid"));
    }
    Ok(())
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
