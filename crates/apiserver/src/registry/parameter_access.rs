//! Checks access to the parameters of admission policies. The server reads parameters with its own permissions, so a
//! user may write a policy or binding only if that user may read the parameters it refers to.

use super::kinds::Kinds;
use super::metadata;
use super::writer::ObjectWriter;
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::environment::Lister;
use kybern_api::error::{Cause, Status};
use kybern_api::tree::{self, text};
use kybern_extensions::webhook::GROUP;
use kybern_json::Value;

/// The access that a policy or a binding needs.
struct RequiredAccess {
    access: Attributes,
    field: &'static str,
    message: String,
}

impl ObjectWriter<'_> {
    /// Rejects a policy or binding that newly refers to parameters which the user may not read.
    pub(super) async fn check_parameter_access(&self, obj: &Value, old: Option<&Value>) -> Result<(), Status> {
        if self.missing_parameter_access(obj, old).await.is_none() {
            return Ok(());
        }
        // Another server may just have written the binding's policy or the user's role.
        self.server.storage.cache_barrier().await?;
        let Some(RequiredAccess { field, message, .. }) = self.missing_parameter_access(obj, old).await else {
            return Ok(());
        };
        let (reason, message) = ("FieldValueForbidden".into(), format!("Forbidden: {message}"));
        let causes = vec![Cause { reason, message, field: field.into() }];
        let def = self.resource.def();
        Err(Status::invalid(&def.group, &def.kind, metadata::text(obj, "name"), causes))
    }

    /// Returns the access to parameters that the user needs and does not have.
    async fn missing_parameter_access(&self, obj: &Value, old: Option<&Value>) -> Option<RequiredAccess> {
        let (def, user) = (self.resource.def(), &self.auth.attributes.user);
        if def.group != GROUP {
            return None;
        }
        let required = match &*def.plural {
            "validatingadmissionpolicies" | "mutatingadmissionpolicies" => {
                required_for_policy(&self.server.storage.kinds, user, obj, old)
            }
            "validatingadmissionpolicybindings" => {
                required_for_binding(&self.server.storage.kinds, "validatingadmissionpolicies", user, obj, old)
            }
            "mutatingadmissionpolicybindings" => {
                required_for_binding(&self.server.storage.kinds, "mutatingadmissionpolicies", user, obj, old)
            }
            _ => None,
        };
        let required = required?;
        let is_allowed = self.server.access.resolve_decision(|calls| calls.is_allowed(&required.access)).await;
        (!is_allowed).then_some(required)
    }
}

fn required_for_policy(kinds: &Kinds, user: &UserInfo, obj: &Value, old: Option<&Value>) -> Option<RequiredAccess> {
    let param_kind = tree::at(obj, "spec.paramKind").filter(|param_kind| param_kind.is_object())?;
    if old.is_some_and(|old| tree::at(old, "spec.paramKind") == Some(param_kind)) {
        return None;
    }
    let access = Attributes {
        name: "*".into(),
        namespace: "*".into(),
        ..access_attributes(kinds, user, "get", Some(param_kind))
    };
    let message = format!(
        "user {:?} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        user.name,
        text(param_kind, "kind"),
        text(param_kind, "apiVersion")
    );
    Some(RequiredAccess { access, field: "spec.paramKind", message })
}

fn required_for_binding(
    kinds: &Kinds,
    policy_plural: &str,
    user: &UserInfo,
    obj: &Value,
    old: Option<&Value>,
) -> Option<RequiredAccess> {
    let reference = tree::at(obj, "spec.paramRef").filter(|reference| reference.is_object())?;
    let policy_name = text(obj, "spec.policyName");
    let has_same_reference =
        |old: &Value| tree::at(old, "spec.paramRef") == Some(reference) && text(old, "spec.policyName") == policy_name;
    if old.is_some_and(has_same_reference) {
        return None;
    }
    let policy = kinds.get(GROUP, policy_plural, "", policy_name).and_then(|policy| policy.tree().ok());
    let param_kind = policy.as_ref().and_then(|policy| tree::at(policy, "spec.paramKind"));
    let name = text(reference, "name");
    let verb = if name.is_empty() { "list" } else { "get" };
    let access = Attributes {
        name: name.to_owned(),
        namespace: text(reference, "namespace").to_owned(),
        ..access_attributes(kinds, user, verb, param_kind)
    };
    let message =
        format!("user {:?} does not have {verb:?} permission on the object referenced by paramRef", user.name);
    Some(RequiredAccess { access, field: "spec.paramRef", message })
}

/// Returns the attributes for access to the objects of a kind. An unknown group, version or resource becomes `*`.
fn access_attributes(kinds: &Kinds, user: &UserInfo, verb: &str, kind: Option<&Value>) -> Attributes {
    let wildcard = || "*".to_owned();
    let (group, version, resource) = match kind.map(|kind| (text(kind, "apiVersion"), text(kind, "kind"))) {
        None => (wildcard(), wildcard(), wildcard()),
        Some((api_version, kind)) => {
            let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
            let found = kinds.find_by_kind(api_version, kind);
            let resource = found.map_or_else(wildcard, |found| found.def().plural.to_string());
            (group.to_owned(), version.to_owned(), resource)
        }
    };
    Attributes { user: user.clone().into(), verb: verb.to_owned(), group, version, resource, ..Attributes::default() }
}
