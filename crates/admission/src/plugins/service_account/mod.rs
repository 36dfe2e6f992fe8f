//! ServiceAccount: assigns a service account to every pod and, unless automounting is disabled, mounts the account's
//! token. An annotation on the service account can restrict the pod's Secrets to those that the account lists.

mod secrets;

use crate::json_fields::{list, list_mut, object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use crate::view_cache::ViewCache;
use kybern_api::error::Status;
use kybern_api::static_pods::is_mirror_pod;
use kybern_json::{Map, Value, json};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Lifetime of the token. Kubernetes uses this unusual value to distinguish automatically added token volumes from
/// user-defined ones.
const TOKEN_LIFETIME_SECONDS: u32 = 3607;
/// The service account that a controller creates in every namespace, a moment after the namespace itself.
const DEFAULT_ACCOUNT: &str = "default";

#[derive(Debug, Default)]
pub(crate) struct ServiceAccount {
    account_views: ViewCache<AccountView>,
}

#[derive(Debug, Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct AccountView {
    metadata: AccountMeta,
    automount_service_account_token: Option<bool>,
    secrets: Option<Vec<Value>>,
    image_pull_secrets: Option<Vec<Value>>,
}

#[derive(Debug, Deserialize, Default)]
#[serde(default)]
struct AccountMeta {
    annotations: BTreeMap<String, String>,
}

impl Plugin for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|_| req.is_main_resource("", "pods", &[Operation::Create])) else { return Ok(()) };
        if is_mirror_pod(pod) {
            return Ok(());
        }
        let Some(spec) = object_mut(pod, "spec") else { return Ok(()) };
        let specified_name = spec.get("serviceAccountName").and_then(Value::as_str).unwrap_or_default();
        let name = if specified_name.is_empty() { DEFAULT_ACCOUNT.to_owned() } else { specified_name.to_owned() };
        let account = self.find_account(req, &name, ctx)?;
        spec.insert("serviceAccountName".into(), name.clone().into());
        // `serviceAccount` is a deprecated alias for `serviceAccountName`.
        spec.insert("serviceAccount".into(), name.into());
        let automount = spec.get("automountServiceAccountToken").and_then(Value::as_bool);
        if automount.or(account.automount_service_account_token).unwrap_or(true) {
            mount_token(spec, ctx);
        }
        if spec.get("imagePullSecrets").and_then(Value::as_array).is_none_or(Vec::is_empty)
            && let Some(secrets) = account.image_pull_secrets.as_ref().filter(|secrets| !secrets.is_empty())
        {
            spec.insert("imagePullSecrets".into(), secrets.clone().into());
        }
        Ok(())
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_ephemeral_update =
            req.is_for("", "pods") && req.subresource == "ephemeralcontainers" && req.operation == Operation::Update;
        let applies = is_ephemeral_update || req.is_main_resource("", "pods", &[Operation::Create]);
        let Some(pod) = obj.filter(|_| applies) else { return Ok(()) };
        let name = text(pod, "/spec/serviceAccountName");
        if is_ephemeral_update && name.is_empty() {
            return Ok(());
        }
        if is_ephemeral_update || !is_mirror_pod(pod) {
            let account = self.find_account(req, name, ctx)?;
            return secrets::check_secret_references(req, pod, name, &account);
        }
        if !name.is_empty() {
            return Err(req.forbidden("a mirror pod may not reference service accounts"));
        }
        if secrets::references_any_secret(pod) {
            return Err(req.forbidden("a mirror pod may not reference secrets"));
        }
        let projects_token = |volume: &Value| {
            list(volume, "/projected/sources").iter().any(|source| source.get("serviceAccountToken").is_some())
        };
        if list(pod, "/spec/volumes").iter().any(projects_token) {
            return Err(req.forbidden("a mirror pod may not use ServiceAccountToken volume projections"));
        }
        Ok(())
    }
}

impl ServiceAccount {
    fn find_account(
        &self,
        req: &Request<'_>,
        name: &str,
        ctx: &AdmissionContext<'_>,
    ) -> Result<Arc<AccountView>, Status> {
        let lookup_error = |reason: &str| {
            req.forbidden(&format!("error looking up service account {}/{name}: {reason}", req.namespace))
        };
        let Some(account) = ctx.objects.get("", "serviceaccounts", req.namespace, name) else {
            if name == DEFAULT_ACCOUNT {
                (ctx.await_object)();
            }
            return Err(lookup_error(&format!("serviceaccount \"{name}\" not found")));
        };
        self.account_views.get_or_decode(&account).map_err(|e| lookup_error(&e.to_string()))
    }
}

/// Mounts a projected volume with the token, the CA certificate and the namespace into every container that has no
/// mount at `MOUNT_PATH` yet.
fn mount_token(spec: &mut Map, ctx: &AdmissionContext<'_>) {
    let existing_name = spec
        .get("volumes")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .map(|volume| text(volume, "/name"))
        .find(|name| name.starts_with(VOLUME_PREFIX))
        .map(str::to_owned);
    let volume_name = existing_name.clone().unwrap_or_else(|| format!("{VOLUME_PREFIX}{}", ctx.ids.name_suffix()));
    let mut is_mounted = false;
    for list_name in ["initContainers", "containers"] {
        for container in spec.get_mut(list_name).and_then(Value::as_array_mut).into_iter().flatten() {
            is_mounted |= add_token_mount(container, &volume_name);
        }
    }
    if is_mounted
        && existing_name.is_none()
        && let Some(volumes) = list_mut(spec, "volumes")
    {
        volumes.push(token_volume(&volume_name));
    }
}

/// Mounts the volume at `MOUNT_PATH`. Returns false if the container already has a mount there.
fn add_token_mount(container: &mut Value, volume_name: &str) -> bool {
    let Some(mounts) = container.as_object_mut().and_then(|c| list_mut(c, "volumeMounts")) else { return false };
    if mounts.iter().any(|mount| text(mount, "/mountPath") == MOUNT_PATH) {
        return false;
    }
    mounts.push(json!({ "name": volume_name, "readOnly": true, "mountPath": MOUNT_PATH }));
    true
}

fn token_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                { "serviceAccountToken": { "expirationSeconds": TOKEN_LIFETIME_SECONDS, "path": "token" } },
                { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
                { "downwardAPI": { "items": [
                    { "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } },
                ] } },
            ],
        },
    })
}
