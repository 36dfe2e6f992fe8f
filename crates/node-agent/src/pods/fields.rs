//! The downward API, which exposes a pod's fields and resources to its containers.

use super::resources;
use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceFieldSelector};
use kybern_api::meta::quantity::Quantity;
use kybern_api::quote;
use std::collections::BTreeMap;
use std::str::FromStr;

/// Downward API values that come from the node instead of the Pod object.
#[derive(Debug, Clone, Default)]
pub struct DownwardApiContext {
    /// The pod's addresses.
    pub pod_ips: Vec<String>,
    /// The node's addresses.
    pub host_ips: Vec<String>,
    /// The CPU limit in millicores for containers that have none: the pod-level limit, or the node's allocatable CPU.
    pub cpu_milli: i64,
    /// The memory limit in bytes for containers that have none: the pod-level limit, or the node's allocatable memory.
    pub memory: i64,
    /// The ephemeral storage limit in bytes for containers that have none: the node's allocatable ephemeral storage.
    pub ephemeral_storage: i64,
}

/// Returns the value of the field that a `fieldRef` points to.
///
/// # Errors
/// When the field is not available to containers.
pub fn field_value(pod: &Pod, context: &DownwardApiContext, path: &str) -> Result<String> {
    let metadata = &pod.metadata;
    let spec = pod.spec.as_ref();
    if let Some((map, key)) = split_subscript(path) {
        let values = match map {
            "metadata.labels" => metadata.labels.as_ref(),
            "metadata.annotations" => metadata.annotations.as_ref(),
            _ => return Err(unsupported_path_error(path)),
        };
        return Ok(values.and_then(|v| v.get(key)).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => metadata.name.clone().unwrap_or_default(),
        "metadata.namespace" => metadata.namespace.clone().unwrap_or_default(),
        "metadata.uid" => metadata.uid.clone().unwrap_or_default(),
        "metadata.labels" => format_map(metadata.labels.as_ref()),
        "metadata.annotations" => format_map(metadata.annotations.as_ref()),
        "spec.nodeName" | "spec.host" => spec.and_then(|s| s.node_name.clone()).unwrap_or_default(),
        "spec.serviceAccountName" => spec.and_then(|s| s.service_account_name.clone()).unwrap_or_default(),
        "status.hostIP" => context.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => context.host_ips.join(","),
        "status.podIP" => context.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => context.pod_ips.join(","),
        _ => return Err(unsupported_path_error(path)),
    })
}

fn unsupported_path_error(path: &str) -> Error {
    Error::Setup(format!("unsupported fieldPath: {path}"))
}

/// Splits `metadata.labels['key']` into `metadata.labels` and `key`.
fn split_subscript(path: &str) -> Option<(&str, &str)> {
    let (map, rest) = path.split_once('[')?;
    let key = rest.strip_suffix(']')?.trim_matches(['\'', '"']);
    Some((map, key))
}

/// Formats a map as the downward API does: sorted lines of `key="value"`.
fn format_map(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> = map.into_iter().flatten().map(|(k, v)| format!("{k}={}", quote::go(v))).collect();
    lines.join("\n")
}

/// Returns a container's request or limit, divided by the divisor and rounded up.
///
/// # Errors
/// When the resource or the divisor is invalid.
pub fn resource_value(
    container: &Container,
    context: &DownwardApiContext,
    selector: &ResourceFieldSelector,
) -> Result<String> {
    let (section, name) = selector
        .resource
        .split_once('.')
        .ok_or_else(|| Error::Setup(format!("unsupported container resource: {}", selector.resource)))?;
    let amount = match section {
        "limits" => resources::limit(container, name),
        "requests" => resources::request(container, name),
        _ => return Err(Error::Setup(format!("unsupported container resource: {}", selector.resource))),
    };
    let amount = amount.unwrap_or_else(|| match (section, name) {
        ("limits", "cpu") => Quantity::from_milli(context.cpu_milli),
        ("limits", "memory") => Quantity::from_bytes(context.memory),
        ("limits", "ephemeral-storage") => Quantity::from_bytes(context.ephemeral_storage),
        _ => Quantity::ZERO,
    });
    let divisor_text = selector.divisor.as_ref().map(|d| d.0.as_str()).filter(|d| !d.is_empty() && *d != "0");
    let divisor = match divisor_text {
        Some(d) => Quantity::from_str(d).map_err(|e| Error::Setup(e.to_string()))?,
        None => Quantity::from_int(1),
    };
    let (amount, divisor) = match name {
        "cpu" => (amount.milli(), divisor.milli()),
        _ => (amount.value(), divisor.value()),
    };
    let divisor = divisor.max(1);
    let has_remainder = amount.rem_euclid(divisor) > 0;
    Ok(amount.div_euclid(divisor).saturating_add(i64::from(has_remainder)).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn fields_are_read_from_the_pod() {
        let pod: Pod = kybern_json::from_value(json!({
            "metadata": {"name": "p", "labels": {"b": "2", "a": "1"}}, "spec": {"containers": [], "nodeName": "n"},
        }))
        .unwrap();
        let context = DownwardApiContext { pod_ips: vec!["1.2.3.4".into()], ..Default::default() };
        let field = |path: &str| field_value(&pod, &context, path).unwrap();
        assert_eq!(field("metadata.labels"), "a=\"1\"\nb=\"2\"");
        assert_eq!(
            (field("metadata.labels['b']"), field("status.podIP"), field("spec.nodeName")),
            ("2".into(), "1.2.3.4".into(), "n".into())
        );
        assert!(field_value(&pod, &context, "spec.containers").is_err());
    }

    #[test]
    fn resources_are_divided_and_rounded_up() {
        let container: Container = kybern_json::from_value(json!({
            "name": "c", "resources": {"limits": {"cpu": "1500m", "memory": "100Mi"}},
        }))
        .unwrap();
        let context =
            DownwardApiContext { cpu_milli: 2000, memory: 1 << 30, ephemeral_storage: 5, ..Default::default() };
        let value = |resource: &str, divisor: &str| {
            let selector = kybern_json::from_value(json!({"resource": resource, "divisor": divisor})).unwrap();
            resource_value(&container, &context, &selector).unwrap()
        };
        assert_eq!(value("limits.cpu", "0"), "2");
        assert_eq!(value("limits.cpu", "1m"), "1500");
        assert_eq!(value("limits.memory", "1Mi"), "100");
        assert_eq!(value("limits.ephemeral-storage", "1"), "5");
        assert_eq!(value("requests.memory", "1"), (100 << 20).to_string());
    }

    #[test]
    fn values_are_quoted_as_in_go() {
        let map = BTreeMap::from([("a".to_owned(), "it's \"\\\n\u{1b}\u{a0}e\u{301}".to_owned())]);
        assert_eq!(format_map(Some(&map)), concat!(r#"a="it's \"\\\n\x1b\u00a0e"#, "\u{301}\""));
    }
}
