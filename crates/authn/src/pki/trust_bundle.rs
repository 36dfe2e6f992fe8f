//! The certificates in ClusterTrustBundles.

use super::certificate_pem;
use crate::error::{Error, Result};
use kybern_api::kind::Causes;
use kybern_api::validate::Field;
use std::collections::BTreeMap;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Returns each certificate in a PEM text as its own block, without headers or surrounding text.
///
/// # Errors
/// If a block is malformed.
pub fn certificate_blocks(text: &str) -> Result<Vec<String>> {
    let blocks = pem::parse_many(text).map_err(|e| Error::malformed("certificate PEM", e))?;
    let certificates = blocks.iter().filter(|block| block.tag() == "CERTIFICATE");
    Ok(certificates.map(|block| certificate_pem(block.contents())).collect())
}

/// Validates `spec.trustBundle`, which must hold one or more distinct CA certificates.
pub fn validate_trust_bundle(bundle: &Field<'_, '_>, out: &mut Causes) {
    for problem in bundle_problems(bundle.text()) {
        bundle.invalid_value(&"<value omitted>".into(), &problem, out);
    }
}

fn bundle_problems(text: &str) -> Vec<String> {
    let Ok(blocks) = pem::parse_many(text) else { return vec!["contains a malformed PEM block".to_owned()] };
    if blocks.is_empty() {
        return vec!["at least one trust anchor must be provided".to_owned()];
    }
    let (mut problems, mut indexes) = (Vec::new(), BTreeMap::<&[u8], Vec<String>>::new());
    for (index, block) in blocks.iter().enumerate() {
        problems.extend(check_anchor(block).err().map(|problem| format!("entry {index} {problem}")));
        indexes.entry(block.contents()).or_default().push(index.to_string());
    }
    if problems.is_empty() {
        let duplicates = indexes.values().filter(|list| list.len() > 1);
        problems.extend(duplicates.map(|list| format!("duplicate trust anchor (indices [{}])", list.join(" "))));
    }
    problems
}

fn check_anchor(block: &pem::Pem) -> std::result::Result<(), String> {
    if block.tag() != "CERTIFICATE" {
        return Err(format!("has bad block type: {}", block.tag().escape_debug()));
    }
    if block.headers().iter().next().is_some() {
        return Err("has PEM block headers".to_owned());
    }
    match X509Certificate::from_der(block.contents()) {
        Ok(([], certificate)) if certificate.is_ca() => Ok(()),
        Ok(([], _)) => Err("does not have the CA bit set".to_owned()),
        _ => Err("does not parse as X.509".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    fn self_signed(is_ca: IsCa) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn bundles_hold_only_distinct_ca_certificates() {
        let [first, second] = [(); 2].map(|()| self_signed(IsCa::Ca(BasicConstraints::Unconstrained)));
        let with_header = first.replacen('\n', "\nName: value\n\n", 1);
        for (text, expected) in [
            (format!("# first\n{first}# second\n{second}"), ""),
            ("text".to_owned(), "at least one trust anchor must be provided"),
            (format!("{first}{second}{first}"), "duplicate trust anchor (indices [0 2])"),
            (format!("{first}{}", self_signed(IsCa::NoCa)), "entry 1 does not have the CA bit set"),
            (KeyPair::generate().unwrap().serialize_pem(), "entry 0 has bad block type: PRIVATE KEY"),
            (with_header.clone(), "entry 0 has PEM block headers"),
            (certificate_pem(b"text"), "entry 0 does not parse as X.509"),
            (first.replacen('\n', "\n!", 1), "contains a malformed PEM block"),
        ] {
            assert_eq!(bundle_problems(&text).join("; "), expected);
        }
        assert_eq!(certificate_blocks(&format!("{with_header}text\n{second}")).unwrap(), [first, second]);
    }
}
