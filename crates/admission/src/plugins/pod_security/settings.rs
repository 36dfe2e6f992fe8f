//! The cluster-wide settings for the PodSecurity plugin, read from a PodSecurityConfiguration as in Kubernetes.

use super::policy::Policy;
use crate::json_fields::text;
use crate::plugin::Request;
use kybern_json::Value;
use serde::Deserialize;
use std::collections::BTreeMap;

const API_VERSION_PREFIX: &str = "pod-security.admission.config.k8s.io/";

/// The default levels for namespaces without Pod Security labels, and the exemptions from the checks.
#[derive(Debug, Clone, Default)]
pub struct PodSecuritySettings {
    pub(super) defaults: Policy,
    exemptions: Exemptions,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Exemptions {
    usernames: Vec<String>,
    runtime_classes: Vec<String>,
    namespaces: Vec<String>,
}

/// Parses a `PodSecurityConfiguration`.
///
/// # Errors
/// The path of the invalid field and the reason.
pub fn parse_pod_security_settings(configuration: &Value) -> Result<PodSecuritySettings, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Configuration {
        api_version: String,
        kind: String,
        #[serde(default)]
        defaults: BTreeMap<String, String>,
        #[serde(default)]
        exemptions: Exemptions,
    }
    let parsed = Configuration::deserialize(configuration).map_err(|e| e.to_string())?;
    let version = parsed.api_version.strip_prefix(API_VERSION_PREFIX).unwrap_or_default();
    // All three API versions have the same fields.
    if !["v1", "v1beta1", "v1alpha1"].contains(&version) || parsed.kind != "PodSecurityConfiguration" {
        return Err(format!("must be a PodSecurityConfiguration with apiVersion {API_VERSION_PREFIX}v1"));
    }
    let defaults = Policy::from_defaults(&parsed.defaults).map_err(|error| format!("defaults.{error}"))?;
    Ok(PodSecuritySettings { defaults, exemptions: parsed.exemptions })
}

impl PodSecuritySettings {
    /// Returns the reason why a pod (or a pod template) is exempt, or `None` if it is checked.
    pub(super) fn exemption_reason(&self, req: &Request<'_>, pod: &Value) -> Option<&'static str> {
        let is_listed = |list: &[String], name: &str| list.iter().any(|exempt| exempt == name);
        if self.exempts_namespace(req.namespace) {
            Some("namespace")
        } else if is_listed(&self.exemptions.usernames, &req.user.name) {
            Some("user")
        } else if is_listed(&self.exemptions.runtime_classes, text(pod, "/spec/runtimeClassName")) {
            Some("runtimeClass")
        } else {
            None
        }
    }

    pub(super) fn exempts_namespace(&self, name: &str) -> bool {
        self.exemptions.namespaces.iter().any(|exempt| exempt == name)
    }
}
