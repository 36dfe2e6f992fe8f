//! The checks of the kinds in `certificates.k8s.io` that need cryptography or the authorizer, which `kybern-api` does
//! not have.

use crate::access::external_calls::ExternalCalls;
use crate::registry::writer::ObjectWriter;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kybern_admission::is_allowed_for_signer;
use kybern_api::error::Status;
use kybern_api::kind::{Causes, Context};
use kybern_api::tree;
use kybern_api::validate::Field;
use kybern_authn::pki;
use kybern_json::Value;

const GROUP: &str = "certificates.k8s.io";

impl ObjectWriter<'_> {
    /// Checks that a user who answers a PodCertificateRequest has the verb `sign` on its signer.
    pub(super) async fn check_signer_access(&self, obj: &Value, old: &Value) -> Result<(), Status> {
        let (def, user) = (self.resource.def(), &self.auth.attributes.user);
        // Validation allows no change to the status without a new condition.
        if def.group != GROUP || def.plural != "podcertificaterequests" || new_condition(obj, old).is_none() {
            return Ok(());
        }
        let signer = tree::text(old, "spec.signerName");
        let may_sign =
            |calls: &ExternalCalls<'_>| is_allowed_for_signer(user, "sign", signer, |access| calls.is_allowed(access));
        if self.server.access.resolve_decision(may_sign).await {
            return Ok(());
        }
        // Another server may just have written the user's role.
        self.server.storage.cache_barrier().await?;
        if self.server.access.resolve_decision(may_sign).await {
            return Ok(());
        }
        let mut causes = Causes::new();
        let message = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", user.name);
        Field::root(obj).field("spec").field("signerName").forbidden(&message, &mut causes);
        Err(Status::invalid(&def.group, &def.kind, tree::text(obj, "metadata.name"), causes))
    }
}

/// Returns the type of the condition that an update gives a pending PodCertificateRequest.
fn new_condition<'a>(request: &'a Value, old: &Value) -> Option<&'a str> {
    let condition = tree::list(request, "status.conditions").first()?;
    tree::list(old, "status.conditions").is_empty().then(|| tree::text(condition, "type"))
}

/// Validates the keys and certificates that a write adds. Does nothing for kinds of other groups.
pub(super) fn validate(ctx: &Context<'_>, obj: &Value, old: Option<&Value>, out: &mut Causes) {
    if ctx.def.is_custom() || ctx.def.group != GROUP {
        return;
    }
    let root = Field::root(obj);
    let spec = root.field("spec");
    match (&*ctx.def.plural, old) {
        ("certificatesigningrequests", _) => validate_signing_request(&root, old, out),
        ("clustertrustbundles", _) if old.is_none_or(|old| old.get("spec") != obj.get("spec")) => {
            pki::validate_trust_bundle(&spec.field("trustBundle"), out);
        }
        ("podcertificaterequests", None) => pki::validate_stub_request(&spec.field("stubPKCS10Request"), out),
        ("podcertificaterequests", Some(old)) if new_condition(obj, old) == Some("Issued") => {
            pki::validate_issued_status(&spec, &root.field("status"), ctx.now, out);
        }
        _ => {}
    }
}

/// Validates the request in a new CertificateSigningRequest, and a certificate that an update adds.
fn validate_signing_request(root: &Field<'_, '_>, old: Option<&Value>, out: &mut Causes) {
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
