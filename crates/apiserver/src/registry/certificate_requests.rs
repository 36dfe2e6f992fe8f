//! The validation of CertificateSigningRequests that needs cryptography, which `kybern-api` does not have.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kybern_api::kind::{Causes, KindDef};
use kybern_api::tree;
use kybern_api::validate::Field;
use kybern_authn::pki;
use kybern_json::Value;

/// Validates the request in a new CertificateSigningRequest, and a certificate that an update adds. Does nothing for
/// other kinds.
pub(super) fn validate(def: &KindDef, obj: &Value, old: Option<&Value>, out: &mut Causes) {
    if def.is_custom() || def.group != "certificates.k8s.io" || def.plural != "certificatesigningrequests" {
        return;
    }
    let root = Field::root(obj);
    let (spec, status) = (root.field("spec"), root.field("status"));
    let (request, certificate) = (spec.field("request"), status.field("certificate"));
    let decode = |field: &Field<'_, '_>| BASE64.decode(field.text()).unwrap_or_default();
    match old {
        None => {
            if let Err(error) = pki::check_request_pem(&decode(&request)) {
                request.invalid(&error.to_string(), out);
            }
        }
        Some(old) if certificate.text() == tree::text(old, "status.certificate") => {}
        Some(_) => {
            if let Err(error) = pki::check_certificates_pem(&decode(&certificate)) {
                certificate.invalid_value(&"<certificate data>".into(), &error.to_string(), out);
            }
        }
    }
}
