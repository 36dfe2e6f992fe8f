//! Validation of the key in a PodCertificateRequest, and of the certificate that a signer issues for it. The messages
//! are those of Kubernetes.

use super::request::has_valid_signature;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use kybern_api::kind::Causes;
use kybern_api::meta::time::parse_value;
use kybern_api::validate::Field;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer, GeneralName, SubjectPublicKeyInfo, X509Certificate, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

const REQUEST_BYTES_MAX: usize = 10 * 1024;
const CHAIN_BYTES_MAX: usize = 100 * 1024;
const LIFETIME_SECONDS_MIN: i64 = 3600;
/// The limit on the difference between `notBefore` and the server's time.
const CLOCK_SKEW_SECONDS: i64 = 5 * 60;
/// The minimum distance of `beginRefreshAt` from both ends of the validity period.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

/// Validates `spec.stubPKCS10Request`, which must be signed by its own key of a supported type.
pub fn validate_stub_request(stub: &Field<'_, '_>, out: &mut Causes) {
    let der = BASE64.decode(stub.text()).unwrap_or_default();
    if der.len() > REQUEST_BYTES_MAX {
        return stub.too_long(REQUEST_BYTES_MAX, out);
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return stub.invalid_without_value("must be a valid PKCS#10 CSR", out);
    };
    if let Some(problem) = key_problem(&request.certification_request_info.subject_pki) {
        stub.invalid_without_value(&problem, out);
    } else if !has_valid_signature(&request) {
        stub.invalid_without_value("invalid signature", out);
    }
}

fn key_problem(key: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let is_supported_curve = curve.is_some_and(|oid| [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&oid));
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => match rsa.key_size() {
            3072 | 4096 => None,
            bits => Some(format!("\"{bits}-bit modulus\": RSA keys must have modulus size 3072 or 4096")),
        },
        Ok(PublicKey::EC(_)) if is_supported_curve => None,
        Ok(PublicKey::EC(_)) => Some("elliptic public keys must use curve P256, P384, or P521".to_owned()),
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => None,
        _ => Some("unknown public key type; supported types are Ed25519, ECDSA, and RSA".to_owned()),
    }
}

/// Validates the status of a request that has just got the condition `Issued`.
pub fn validate_issued_status(spec: &Field<'_, '_>, status: &Field<'_, '_>, now: Timestamp, out: &mut Causes) {
    let chain = status.field("certificateChain").or_empty();
    if chain.text().len() > CHAIN_BYTES_MAX {
        return chain.too_long(CHAIN_BYTES_MAX, out);
    }
    let blocks = pem::parse_many(chain.text()).unwrap_or_default();
    let leaf = match parse_leaf(&blocks) {
        Ok(leaf) => leaf,
        // The value is left out, because a signer may have included a private key by mistake.
        Err(problem) => return chain.invalid_without_value(problem, out),
    };
    let alternative_names = leaf.subject_alternative_name().ok().flatten();
    let names = alternative_names.iter().flat_map(|extension| &extension.value.general_names);
    for (name, problem) in names.filter_map(name_problem) {
        chain.invalid_value(&name.into(), problem, out);
    }
    let stub = BASE64.decode(spec.field("stubPKCS10Request").text()).unwrap_or_default();
    let has_requested_key = X509CertificationRequest::from_der(&stub)
        .is_ok_and(|(_, request)| request.certification_request_info.subject_pki.raw == leaf.public_key().raw);
    if !has_requested_key {
        return chain.invalid("leaf certificate was not issued to the requested public key", out);
    }
    let validity = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    validate_times(status, validity, spec.field("maxExpirationSeconds").int().unwrap_or_default(), now, out);
}

/// Returns the first certificate of a chain, if all blocks are certificates.
fn parse_leaf(blocks: &[pem::Pem]) -> Result<X509Certificate<'_>, &'static str> {
    let (leaf, rest) = blocks.split_first().ok_or("issued certificate chain must contain at least one certificate")?;
    if blocks.iter().any(|block| block.tag() != "CERTIFICATE") {
        return Err("issued certificate chain must consist entirely of CERTIFICATE PEM blocks");
    }
    let Ok(([], leaf)) = X509Certificate::from_der(leaf.contents()) else {
        return Err("leaf certificate does not parse as valid X.509");
    };
    if !rest.iter().all(|block| matches!(X509Certificate::from_der(block.contents()), Ok(([], _)))) {
        return Err("intermediate certificate does not parse as valid X.509");
    }
    Ok(leaf)
}

/// Returns a malformed subject alternative name with its error message.
fn name_problem<'a>(name: &GeneralName<'a>) -> Option<(&'a str, &'static str)> {
    let is_address =
        |text: &str| text.rsplit_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    match *name {
        GeneralName::DNSName("") => Some(("", "leaf certificate should not contain empty DNSName")),
        GeneralName::DNSName(name) if name.contains("..") => {
            Some((name, "leaf certificate's DNSName should not contain '..'"))
        }
        GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
            Some((name, "leaf certificate's DNSName should not start or end with '.'"))
        }
        GeneralName::RFC822Name(address) if !is_address(address) => {
            Some((address, "leaf certificate should not contain invalid EmailAddress"))
        }
        _ => None,
    }
}

/// Checks the times in the status against the leaf's validity period. All numbers are seconds.
fn validate_times(status: &Field<'_, '_>, (start, end): (i64, i64), max: i64, now: Timestamp, out: &mut Causes) {
    let [chain, not_before, not_after, refresh] =
        ["certificateChain", "notBefore", "notAfter", "beginRefreshAt"].map(|key| status.field(key));
    let seconds = |field: &Field<'_, '_>| parse_value(Some(field.value));
    for missing in [not_before, not_after].iter().filter(|field| !field.is_set()) {
        missing.required("must be present and consistent with the issued certificate", out);
    }
    let Some(refresh_at) = seconds(&refresh) else {
        return refresh.required("must be present and in the range [notbefore+10min, notafter-10min]", out);
    };
    if !not_before.is_set() || !not_after.is_set() {
        return;
    }
    if seconds(&not_before) != Some(start) {
        not_before.invalid("must be set to the NotBefore time encoded in the leaf certificate", out);
    } else if (start - now.as_second()).abs() >= CLOCK_SKEW_SECONDS {
        not_before.invalid("must be set to within 5 minutes of kube-apiserver's current time", out);
    } else if seconds(&not_after) != Some(end) {
        not_after.invalid("must be set to the NotAfter time encoded in the leaf certificate", out);
    } else if end - start < LIFETIME_SECONDS_MIN {
        chain.invalid_without_value("leaf certificate lifetime must be >= 1 hour", out);
    } else if end - start > max {
        let message = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max})");
        chain.invalid_without_value(&message, out);
    } else if refresh_at < start + REFRESH_MARGIN_SECONDS {
        refresh.invalid("must be at least 10 minutes after status.notBefore", out);
    } else if refresh_at > end - REFRESH_MARGIN_SECONDS {
        refresh.invalid("must be at least 10 minutes before status.notAfter", out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{PodKey, certificate_pem};
    use kybern_api::meta::time::format_epoch_seconds;
    use kybern_json::{Value, json};
    use rcgen::{CertificateParams, KeyPair};

    fn stub_errors(der: &[u8]) -> String {
        let mut causes = Causes::new();
        validate_stub_request(&Field::root(&BASE64.encode(der).into()), &mut causes);
        causes.into_iter().map(|cause| cause.message).collect()
    }

    #[test]
    fn requests_prove_possession_of_a_supported_key() {
        for key_type in ["RSA3072", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
            let mut der = PodKey::generate(key_type).unwrap().stub_request;
            assert_eq!(stub_errors(&der), "", "{key_type}");
            *der.last_mut().unwrap() ^= 1;
            assert_eq!(stub_errors(&der), "Invalid value: invalid signature", "{key_type}");
        }
        let short_key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
        let request = CertificateParams::default().serialize_request(&short_key).unwrap();
        assert!(stub_errors(request.der()).contains("2048-bit modulus"));
        assert_eq!(stub_errors(b"text"), "Invalid value: must be a valid PKCS#10 CSR");
        assert!(stub_errors(&[0; REQUEST_BYTES_MAX + 1]).starts_with("Too long"));
    }

    fn issued(key: &PodKey, dns_name: &str, [start, refresh, end]: [i64; 3]) -> Value {
        let mut params = CertificateParams::new([dns_name.to_owned()]).unwrap();
        params.not_before = time::OffsetDateTime::from_unix_timestamp(start).unwrap();
        params.not_after = time::OffsetDateTime::from_unix_timestamp(end).unwrap();
        let chain = params.self_signed(&KeyPair::from_pem(&key.pem).unwrap()).unwrap().pem();
        let [start, refresh, end] = [start, refresh, end].map(format_epoch_seconds);
        json!({"certificateChain": chain, "notBefore": start, "beginRefreshAt": refresh, "notAfter": end})
    }

    #[test]
    fn issued_certificates_match_the_request_and_the_status() {
        let [key, other_key] = ["ED25519"; 2].map(|key_type| PodKey::generate(key_type).unwrap());
        let spec = json!({"stubPKCS10Request": BASE64.encode(&key.stub_request), "maxExpirationSeconds": 7200});
        let errors = |status: &Value| {
            let mut causes = Causes::new();
            validate_issued_status(&Field::root(&spec), &Field::root(status), Timestamp::UNIX_EPOCH, &mut causes);
            causes
        };
        let valid = issued(&key, "a", [0, 600, 3600]);
        assert!(errors(&valid).is_empty());
        let with = |field: &str, value: String| {
            let mut status = valid.clone();
            status[field] = value.into();
            status
        };
        let leaf = valid["certificateChain"].as_str().unwrap();
        for (status, expected) in [
            (issued(&other_key, "a", [0, 600, 3600]), "not issued to the requested public key"),
            (issued(&key, "a..b", [0, 600, 3600]), "should not contain '..'"),
            (issued(&key, "a", [300, 900, 3900]), "within 5 minutes"),
            (issued(&key, "a", [0, 600, 3599]), ">= 1 hour"),
            (issued(&key, "a", [0, 600, 7201]), "<= spec.maxExpirationSeconds (7200)"),
            (issued(&key, "a", [0, 599, 3600]), "after status.notBefore"),
            (issued(&key, "a", [0, 3001, 3600]), "before status.notAfter"),
            (with("notBefore", format_epoch_seconds(1)), "the NotBefore time"),
            (with("notAfter", format_epoch_seconds(1)), "the NotAfter time"),
            (with("notAfter", String::new()), "Required value"),
            (with("certificateChain", String::new()), "at least one certificate"),
            (with("certificateChain", format!("{leaf}{}", key.pem)), "entirely of CERTIFICATE"),
            (with("certificateChain", format!("{leaf}{}", certificate_pem(b"text"))), "intermediate certificate"),
        ] {
            let causes = errors(&status);
            assert!(matches!(&causes[..], [cause] if cause.message.contains(expected)), "{expected}: {causes:?}");
        }
    }
}
