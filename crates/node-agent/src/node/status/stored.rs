//! Compares the stored Node with what the agent has written. Others change it too: the node controller sets the
//! conditions to `Unknown` after an outage, a restore brings back an old version, and an administrator may recreate it.

use super::{NodeStatusUpdater, default_labels, nodes_resource};
use crate::error::Result;
use kybern_client::informer::Informer;
use kybern_client::store::{NamespacedName, Store};
use kybern_client::transport::MERGE_PATCH;
use kybern_client::write::ObjectPath;
use kybern_json::{Map, Value, json};

/// Waits until the Node called `name` exists with a UID other than `uid`.
pub(crate) async fn wait_for_recreation(nodes: &Informer, name: &str, uid: &str) {
    let key = NamespacedName::new("", name);
    let has_uid = |nodes: &Store| nodes.get(&key).map(|node| node.object.metadata.uid == uid);
    nodes.wait_until(|nodes| has_uid(nodes) == Some(false)).await;
}

impl NodeStatusUpdater {
    /// Returns the Node from the informer's cache.
    pub(super) fn stored_node(&self, nodes: &Informer) -> Option<Value> {
        nodes.get(&NamespacedName::new("", self.config.name.as_str()))?.object.tree().ok()
    }

    /// Puts back the agent's annotations if they are missing. Like the kubelet, also corrects the labels for the
    /// operating system and the architecture.
    pub(super) async fn restore_metadata(&self, node: &Value) -> Result<()> {
        let (stored, mut labels) = (&node["metadata"], Map::new());
        for (key, value) in default_labels(&self.config.name) {
            if key != "kubernetes.io/hostname" && stored["labels"][key] != value {
                labels.insert(key.to_owned(), json!(value));
            }
        }
        let mut annotations = self.annotations().as_object().cloned().unwrap_or_default();
        annotations.retain(|key, _| stored["annotations"][key.as_str()].is_null());
        if labels.is_empty() && annotations.is_empty() {
            return Ok(());
        }
        let nodes = nodes_resource();
        let path = ObjectPath { resource: &nodes, namespace: "", name: &self.config.name, subresource: "status" };
        let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
        self.writer.patch(path, MERGE_PATCH, &patch).await.map(drop).map_err(Into::into)
    }
}
