//! Restricts which Secrets a pod may use: none for a mirror pod, and only those that its service account lists if the
//! account has the `enforce-mountable-secrets` annotation.

use super::AccountView;
use crate::json_fields::{list, text};
use crate::plugin::Request;
use kybern_api::error::Status;
use kybern_json::Value;

/// If a service account sets this annotation to true, its pods may only use the Secrets that the account lists.
const ENFORCE_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// Checks every reference to a Secret in a pod, including ephemeral containers (CVE-2023-2728) and `envFrom`
/// (CVE-2024-3177).
pub(super) fn check_secret_references(
    req: &Request<'_>,
    pod: &Value,
    account_name: &str,
    account: &AccountView,
) -> Result<(), Status> {
    if !account
        .metadata
        .annotations
        .get(ENFORCE_ANNOTATION)
        .is_some_and(|v| matches!(v.as_str(), "1" | "t" | "T" | "true" | "TRUE" | "True"))
    {
        return Ok(());
    }
    let is_listed = |secrets: &Option<Vec<Value>>, secret: &str| {
        secrets.iter().flatten().any(|entry| text(entry, "/name") == secret)
    };
    let is_unlisted = |secret: &str| !secret.is_empty() && !is_listed(&account.secrets, secret);
    let deny = |subject: String, secret: &str, noun: &str| {
        let phrase = "is not allowed because service account";
        Err(req.forbidden(&format!("{subject}=\"{secret}\" {phrase} {account_name} does not reference that {noun}")))
    };
    for volume in list(pod, "/spec/volumes") {
        let secret = text(volume, "/secret/secretName");
        if is_unlisted(secret) {
            return deny("volume with secret.secretName".into(), secret, "secret");
        }
    }
    let container_lists = [
        ("initContainers", "init container"),
        ("containers", "container"),
        ("ephemeralContainers", "ephemeral container"),
    ];
    for (field, noun) in container_lists {
        for container in list(pod, &format!("/spec/{field}")) {
            if let Some((reference, secret)) = find_unlisted_secret(container, is_unlisted) {
                let container_name = text(container, "/name");
                let subject = format!("{noun} {container_name} with {reference} referencing secret.secretName");
                return deny(subject, secret, "secret");
            }
        }
    }
    for (i, reference) in list(pod, "/spec/imagePullSecrets").iter().enumerate() {
        let secret = text(reference, "/name");
        if !is_listed(&account.image_pull_secrets, secret) {
            return deny(format!("imagePullSecrets[{i}].name"), secret, "imagePullSecret");
        }
    }
    Ok(())
}

/// Returns true if a new pod refers to a Secret.
pub(super) fn references_any_secret(pod: &Value) -> bool {
    let is_set = |value: &Value| !value.is_null();
    let uses_secret = |volume: &Value| {
        let mut sources = volume.as_object().into_iter().flat_map(|fields| fields.values());
        sources
            .any(|source| ["secretName", "secretRef", "nodePublishSecretRef"].iter().any(|key| is_set(&source[*key])))
            || list(volume, "/projected/sources").iter().any(|source| is_set(&source["secret"]))
    };
    let mut containers = list(pod, "/spec/initContainers").iter().chain(list(pod, "/spec/containers"));
    !list(pod, "/spec/imagePullSecrets").is_empty()
        || list(pod, "/spec/volumes").iter().any(uses_secret)
        || containers.any(|container| find_unlisted_secret(container, |name| !name.is_empty()).is_some())
}

/// Finds the first unlisted Secret in a container's environment. Returns a description of the reference, and the name
/// of the Secret.
fn find_unlisted_secret(container: &Value, is_unlisted: impl Fn(&str) -> bool) -> Option<(String, &str)> {
    for variable in list(container, "/env") {
        let secret = text(variable, "/valueFrom/secretKeyRef/name");
        if is_unlisted(secret) {
            return Some((format!("envVar {}", text(variable, "/name")), secret));
        }
    }
    for source in list(container, "/envFrom") {
        let secret = text(source, "/secretRef/name");
        if is_unlisted(secret) {
            return Some(("envFrom".into(), secret));
        }
    }
    None
}
