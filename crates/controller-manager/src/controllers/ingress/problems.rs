//! Finds problems with an Ingress, and returns them as event reasons and messages.

use k8s_openapi::api::core::v1::{Secret, Service};
use kybern_api::ingress::{Backend, HostOwnership, Ingress, Port, Settings, compare_age};
use kybern_reconcile::Error;
use kybern_reconcile::view::{View, decode};
use rcgen::{KeyPair, PublicKeyData};
use std::cmp::Ordering;

type Problem = (&'static str, String);

/// Returns true if the Ingresses share a host, both have rules without a host, or both have only a default backend.
pub(super) fn share_host(a: &Ingress, b: &Ingress) -> bool {
    let has_hostless_rule = |i: &Ingress| i.rules.iter().any(|r| r.host.is_empty());
    let has_only_default = |i: &Ingress| i.rules.is_empty() && i.default_backend.is_some();
    (has_hostless_rule(a) && has_hostless_rule(b))
        || (has_only_default(a) && has_only_default(b))
        || a.hosts().any(|host| b.hosts().any(|other| host == other))
}

/// Returns all problems with an Ingress. `served_ingresses` may include `ingress` itself.
pub(super) fn find_problems<'a>(
    ingress: &Ingress,
    served_ingresses: impl Iterator<Item = &'a Ingress>,
    view: &View,
) -> Result<Vec<Problem>, Error> {
    let mut problems: Vec<Problem> = Vec::new();
    let mut older_ingresses: Vec<&Ingress> = served_ingresses
        .filter(|other| compare_age(other, ingress) == Ordering::Less && share_host(other, ingress))
        .collect();
    older_ingresses.sort_by(|a, b| compare_age(a, b));
    let mut ownership = HostOwnership::default();
    for other in older_ingresses {
        ownership.assign(other);
    }
    problems.extend(ownership.assign(ingress).conflicts.into_iter().map(|message| ("Conflict", message)));
    let (settings, errors) = Settings::from_annotations(&ingress.annotations);
    problems.extend(errors.into_iter().map(|message| ("InvalidAnnotation", message)));
    for path in ingress.rules.iter().flat_map(|rule| &rule.paths) {
        if let Err(e) = path.compile_regex(settings.rewrite_target.is_some()) {
            problems.push(("InvalidPath", format!("path {:?}: {e}", path.path)));
        }
        if path.backend.is_none() {
            problems.push(("UnsupportedBackend", format!("path {:?}: only Services can be backends", path.path)));
        }
    }
    let mut backends: Vec<&Backend> = ingress.backends().collect();
    backends.sort();
    backends.dedup();
    for backend in backends {
        problems.extend(check_service(backend, ingress, view)?);
    }
    for secret in ingress.secrets() {
        problems.extend(check_certificate(secret, ingress, view)?);
    }
    Ok(problems)
}

fn check_service(backend: &Backend, ingress: &Ingress, view: &View) -> Result<Option<Problem>, Error> {
    let name = &backend.service;
    let Some(service) = view.find::<Service>(&ingress.namespace, name)? else {
        return Ok(Some(("ServiceNotFound", format!("service {name:?} not found"))));
    };
    let spec = service.spec.unwrap_or_default();
    if spec.type_.as_deref() == Some("ExternalName") {
        return Ok(Some(("UnsupportedBackend", format!("service {name:?} has no endpoints: it is an ExternalName"))));
    }
    let mut ports = spec.ports.iter().flatten();
    let (has_port, port) = match &backend.port {
        Port::Name(port) => (ports.any(|p| p.name.as_deref() == Some(port)), format!("{port:?}")),
        Port::Number(port) => (ports.any(|p| p.port == i32::from(*port)), port.to_string()),
    };
    Ok((!has_port).then(|| ("ServiceNotFound", format!("service {name:?} has no port {port}"))))
}

fn check_certificate(name: &str, ingress: &Ingress, view: &View) -> Result<Option<Problem>, Error> {
    let Some(item) = view.get::<Secret>(&ingress.namespace, name) else {
        return Ok(Some(("SecretNotFound", format!("secret {name:?} not found"))));
    };
    let error = validate_certificate(&decode(item)?).err();
    Ok(error.map(|message| ("InvalidCertificate", format!("secret {name:?} has no valid certificate: {message}"))))
}

/// Checks that a Secret has a valid certificate and the matching key. The error describes the problem.
fn validate_certificate(secret: &Secret) -> Result<(), String> {
    let read_pem = |key: &str| {
        let found = secret.data.as_ref().and_then(|d| d.get(key)).ok_or_else(|| format!("it has no {key}"))?;
        std::str::from_utf8(&found.0).map_err(|_| format!("its {key} is not PEM"))
    };
    let (certificate, key) = (read_pem("tls.crt")?, read_pem("tls.key")?);
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).map_err(|_| "its tls.crt is not PEM")?;
    let certificate = pem.parse_x509().map_err(|e| format!("its tls.crt: {e}"))?;
    let key = KeyPair::from_pem(key).map_err(|e| format!("its tls.key: {e}"))?;
    if certificate.public_key().subject_public_key.data != key.der_bytes() {
        return Err("the certificate does not match the key".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use rcgen::CertificateParams;

    fn secret(entries: &[(&str, String)]) -> Secret {
        let data = entries.iter().map(|(k, v)| ((*k).to_owned(), ByteString(v.clone().into_bytes()))).collect();
        Secret { data: Some(data), ..Secret::default() }
    }

    #[test]
    fn a_certificate_must_match_its_key() {
        let (key, other_key) = (KeyPair::generate().expect("key"), KeyPair::generate().expect("key"));
        let params = CertificateParams::new(vec!["a.example.com".to_owned()]).expect("names");
        let pem = params.self_signed(&key).expect("signed").pem();
        let validate = |certificate: &str, key: &str| {
            validate_certificate(&secret(&[("tls.crt", certificate.to_owned()), ("tls.key", key.to_owned())]))
        };
        assert_eq!(validate(&pem, &key.serialize_pem()), Ok(()));
        let message = validate(&pem, &other_key.serialize_pem()).expect_err("another key");
        assert_eq!(message, "the certificate does not match the key");
        assert_eq!(validate("x", &key.serialize_pem()), Err("its tls.crt is not PEM".to_owned()));
        assert!(validate(&pem, "x").expect_err("no key").starts_with("its tls.key"));
        assert_eq!(validate_certificate(&secret(&[])), Err("it has no tls.crt".to_owned()));
    }
}
