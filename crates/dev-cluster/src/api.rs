//! The requests that `kybern dev` sends to a cluster's API.

use crate::cluster::{Cluster, Host};
use anyhow::Result;
use kybern_client::http::HttpTransport;
use kybern_client::kubeconfig::Kubeconfig;
use kybern_client::transport::{Resource, STRATEGIC_MERGE_PATCH, Selection, Transport};
use kybern_client::write::{DeleteOptions, ObjectPath, Writer};
use kybern_json::json;
use std::sync::Arc;

const FIELD_MANAGER: &str = "kybern-dev";
const NOT_FOUND: u16 = 404;

/// Returns a client with the administrator's credentials.
pub fn connect(cluster: &Cluster) -> Result<Arc<dyn Transport>> {
    Ok(Arc::new(HttpTransport::new(Kubeconfig::load(&cluster.kubeconfig())?.http_config()?)?))
}

/// Deletes the Node of a host that is powered off, and its pods, so that their controllers replace them at once.
pub async fn delete_node(cluster: &Cluster, host: &Host) -> Result<()> {
    let writer = Writer::new(connect(cluster)?, FIELD_MANAGER, 0);
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    for (plural, field) in [("nodes", "metadata.name"), ("pods", "spec.nodeName")] {
        let resource = &Resource::new("", "v1", plural);
        for (namespace, name) in &list_names(&writer, resource, format!("{field}={}", host.name)).await? {
            match writer.delete(ObjectPath { resource, namespace, name, subresource: "" }, &options).await {
                Err(status) if status.code != NOT_FOUND => return Err(status.into()),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Reports that no pod is ready, while no agent is running that could do so.
pub async fn mark_pods_not_ready(cluster: &Cluster) -> Result<()> {
    let (writer, resource) = (Writer::new(connect(cluster)?, FIELD_MANAGER, 0), &Resource::new("", "v1", "pods"));
    let patch = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    for (namespace, name) in &list_names(&writer, resource, "status.phase=Running".into()).await? {
        let path = ObjectPath { resource, namespace, name, subresource: "status" };
        match writer.patch(path, STRATEGIC_MERGE_PATCH, &patch).await {
            Err(status) if status.code != NOT_FOUND => return Err(status.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the namespaces and names of the objects that match a field selector.
async fn list_names(writer: &Writer, resource: &Resource, fields: String) -> Result<Vec<(String, String)>> {
    let list = writer.transport().list(resource, &Selection { fields, ..Selection::default() }).await?;
    Ok(list.items.iter().map(|item| (item.metadata.namespace.to_string(), item.metadata.name.to_string())).collect())
}
