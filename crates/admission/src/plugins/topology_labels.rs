//! PodTopologyLabels: copies a node's zone and region labels to the pods that are bound to it, so that their containers
//! can read the labels through the downward API.

use crate::json_fields::{object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::Value;

const LABELS: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

#[derive(Debug)]
pub(crate) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(obj) = obj.filter(|_| req.is_for("", "pods") && req.operation == Operation::Create) else {
            return Ok(());
        };
        let node_name = match req.subresource {
            "" => text(obj, "/spec/nodeName"),
            // The plugin labels the scheduler's Binding, whose labels are then copied to the pod.
            "binding" if matches!(text(obj, "/target/kind"), "Node" | "") => text(obj, "/target/name"),
            _ => return Ok(()),
        };
        if node_name.is_empty() {
            return Ok(());
        }
        let Some(node) = ctx.objects.get("", "nodes", "", node_name) else { return Ok(()) };
        for (key, value) in node.metadata.labels.iter().filter(|(key, _)| LABELS.contains(&key.as_str())) {
            let Some(meta) = obj.get_mut("metadata") else { return Ok(()) };
            let Some(labels) = object_mut(meta, "labels") else { return Ok(()) };
            labels.entry(key.as_str()).or_insert_with(|| value.as_str().into());
        }
        Ok(())
    }
}
