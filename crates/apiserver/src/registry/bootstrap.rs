//! Objects that the system requires. The first server creates them, and all servers maintain them.

use crate::error::Error;
use kybern_api::error::{Reason, Status};
use kybern_api::kinds;
use kybern_client::transport::{Resource, Target, Transport, Write};
use kybern_json::{Value, json};

/// The system's namespaces.
const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Creates the system's namespaces and priority classes unless they exist.
///
/// # Errors
/// When the store cannot be written.
pub(crate) async fn create_system_objects(client: &dyn Transport) -> Result<(), Error> {
    for body in namespaces() {
        create_if_missing(client, &Resource::new("", "v1", "namespaces"), "", body).await?;
    }
    for body in priority_classes() {
        create_if_missing(client, &Resource::new("scheduling.k8s.io", "v1", "priorityclasses"), "", body).await?;
    }
    Ok(())
}

/// Returns the system's namespaces.
pub(super) fn namespaces() -> impl Iterator<Item = Value> {
    NAMESPACES.iter().map(|name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))
}

/// Returns the system's priority classes.
pub(super) fn priority_classes() -> impl Iterator<Item = Value> {
    kinds::SYSTEM_PRIORITIES.into_iter().map(|(name, value)| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": value,
            "description": format!("For pods that the system cannot run without ({name})."),
        })
    })
}

/// Creates an object unless it exists.
///
/// # Errors
/// When the store cannot be written.
pub(crate) async fn create_if_missing(
    client: &dyn Transport,
    resource: &Resource,
    namespace: &str,
    body: Value,
) -> Result<(), Error> {
    let target = Target {
        resource: resource.clone(),
        namespace: namespace.to_owned(),
        name: String::new(),
        subresource: String::new(),
        query: Vec::new(),
        term: 0,
    };
    match client.write(&target, Write::Create(body.to_string().into())).await {
        Err(e) if e.reason != Reason::AlreadyExists => Err(bootstrap_error(resource, &body, e)),
        _ => Ok(()),
    }
}

pub(crate) fn bootstrap_error(resource: &Resource, body: &Value, source: Status) -> Error {
    let name = body["metadata"]["name"].as_str().unwrap_or_default();
    Error::Bootstrap { object_name: format!("{}/{name}", resource.plural), source }
}
