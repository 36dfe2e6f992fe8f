//! Parses the PKCS#10 request in a CertificateSigningRequest.

use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use kybern_reconcile::Error;
use std::net::IpAddr;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

/// The contents of a request. Its signature is not verified here: the signer does that before it issues a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateRequest {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
    pub(super) dns_names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    /// True if the request contains e-mail addresses, URIs or other alternative names, which nodes never have.
    pub(super) has_other_alt_names: bool,
}

impl CertificateRequest {
    /// Parses `spec.request` (PEM).
    pub(super) fn parse(pem: &[u8]) -> Result<Self, Error> {
        let invalid = |problem: &str| Error::Invalid(format!("the certificate request {problem}"));
        let (_, block) = x509_parser::pem::parse_x509_pem(pem).map_err(|_| invalid("is not PEM"))?;
        let (_, parsed) =
            X509CertificationRequest::from_der(&block.contents).map_err(|_| invalid("cannot be parsed"))?;
        let subject = &parsed.certification_request_info.subject;
        let text = |a: &x509_parser::x509::AttributeTypeAndValue<'_>| a.as_str().unwrap_or_default().to_owned();
        let mut request = Self {
            common_name: subject.iter_common_name().map(text).collect::<Vec<_>>().join(","),
            organizations: subject.iter_organization().map(text).collect(),
            ..Self::default()
        };
        for extension in parsed.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(names) = extension {
                names.general_names.iter().for_each(|name| request.add_name(name));
            }
        }
        Ok(request)
    }

    fn add_name(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(dns) => self.dns_names.push((*dns).to_owned()),
            GeneralName::IPAddress(bytes) => match parse_address(bytes) {
                Some(address) => self.addresses.push(address),
                None => self.has_other_alt_names = true,
            },
            _ => self.has_other_alt_names = true,
        }
    }

    /// Returns the node's name if the request's subject is a node identity (`system:node:NAME` in `system:nodes`).
    pub(super) fn node_name(&self) -> Option<&str> {
        let name = self.common_name.strip_prefix("system:node:").filter(|n| !n.is_empty())?;
        (self.organizations == ["system:nodes"]).then_some(name)
    }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Returns true if the usages are exactly "digital signature" and `purpose`, plus optionally "key encipherment" (for
/// RSA keys).
pub(super) fn has_exact_usages(spec: &CertificateSigningRequestSpec, purpose: &str) -> bool {
    let usages: Vec<&str> = spec.usages.iter().flatten().map(String::as_str).collect();
    let has = |u: &str| usages.contains(&u);
    let is_allowed = |u: &&str| ["digital signature", "key encipherment", purpose].contains(u);
    has("digital signature") && has(purpose) && usages.iter().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_with_a_p521_key_is_accepted() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).expect("a key");
        let request = rcgen::CertificateParams::default().serialize_request(&key).expect("a request");
        CertificateRequest::parse(request.pem().expect("PEM").as_bytes()).expect("a valid request");
    }
}
