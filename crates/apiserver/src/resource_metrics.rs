//! The metrics API: the current resource usage of nodes and pods. The server fetches the usage over the streams that
//! the nodes keep open to it.
//!
//! A request queries the nodes, and their responses are cached for a few seconds. Nodes that do not respond are left
//! out, as in metrics-server. Only the history of the nodes (`history=true`) is collected in advance.

use crate::aggregation::services::ApiServices;
use crate::cache::selector::Selector;
use crate::error::{no_such_path, not_allowed};
use crate::nodes::summaries::{ResourceUsage, Summary};
use crate::registry::kinds::{Kind, Resource};
use crate::request::authorized::AuthorizedRequest;
use crate::request::info::Verb;
use crate::response::{ListPage, VerbOutput};
use crate::state::ServerState;
use crate::storage::Storage;
use futures::StreamExt;
use kybern_api::error::Status;
use kybern_api::kind::KindDef;
use kybern_api::kinds::metrics::{BETA_VERSION, GROUP};
use kybern_api::meta::time;
use kybern_api::object::{Object, ObjectMeta};
use kybern_json::{Value, json};
use serde::Deserialize;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The `window` that is reported to clients: the period over which usage was measured.
const WINDOW: &str = "10s";
/// Maximum number of nodes queried concurrently for one request.
const MAX_CONCURRENT: usize = 64;

/// True for NodeMetrics and PodMetrics, which are not stored.
pub(crate) fn is_resource_metrics(resource: &Resource) -> bool {
    resource.def().group == GROUP
}

/// True for a metrics kind if the user's own metrics server has replaced the built-in API. This covers `v1` even if that
/// server lacks it, because clients would prefer `v1` and so bypass the server.
pub(crate) fn is_replaced(def: &KindDef, services: &ApiServices) -> bool {
    def.group == GROUP && services.find(GROUP, BETA_VERSION).is_some()
}

/// Handles a request for the usage of nodes or pods.
pub(crate) async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: &AuthorizedRequest,
) -> Result<VerbOutput, Status> {
    if is_replaced(resource.def(), &server.connections.aggregator.services(&server.storage.kinds)) {
        return Err(no_such_path());
    }
    let wants_history = resource.def().plural == "nodes" && auth.query.flag("history");
    match auth.verb {
        Verb::Get | Verb::List if wants_history => node_history(server, auth),
        Verb::Get => get(server, resource, auth).await.map(|o| VerbOutput::Object(o, 200)),
        Verb::List => list(server, resource, auth).await.map(VerbOutput::List),
        verb => Err(not_allowed(&resource.def().group, &resource.def().plural, verb)),
    }
}

/// Samples the nodes' usage for the console's charts, unless the console or the metrics API is turned off.
pub(crate) async fn sample_nodes(server: Arc<ServerState>) {
    let is_served = server.storage.kinds.by_plural(GROUP, "nodes").is_some();
    if is_served && server.config.console.is_some() {
        let connections = &server.connections;
        connections.usage_history.sample_periodically(&connections.nodes, server.clock.as_ref()).await;
    }
}

/// Returns the last hour of a node's usage or, for a list, of the sum of all nodes.
fn node_history(server: &ServerState, auth: &AuthorizedRequest) -> Result<VerbOutput, Status> {
    // The request may have been authorized only for the nodes that its selectors match.
    if !auth.attributes.label_selector.is_empty() || !auth.attributes.field_selector.is_empty() {
        return Err(Status::bad_request("history=true cannot be combined with selectors"));
    }
    let (connections, node) = (&server.connections, (auth.verb == Verb::Get).then(|| auth.name()));
    let history = connections.usage_history.to_document(node, connections.nodes.connected_names().len());
    Ok(VerbOutput::Tree(history, 200))
}

/// Returns the kind whose objects are measured: Node or Pod.
fn measured_kind(storage: &Storage, resource: &Resource) -> Result<Arc<Kind>, Status> {
    storage.kinds.by_plural("", &resource.def().plural).ok_or_else(no_such_path)
}

/// Returns the usage of one node or pod.
async fn get(server: &ServerState, resource: &Resource, auth: &AuthorizedRequest) -> Result<Object, Status> {
    let (kind, def, attributes) = (measured_kind(&server.storage, resource)?, resource.def(), &auth.attributes);
    server.storage.cache_barrier().await?;
    let not_found = || Status::not_found(&def.group, &def.plural, &attributes.name);
    let keys = kind.cache.keys();
    let object = kind
        .cache
        .get(&keys.suffix_of(&keys.object_key(&attributes.namespace, &attributes.name)))
        .ok_or_else(not_found)?;
    collect_metrics(server, &kind, vec![object]).await.pop().ok_or_else(not_found)
}

/// Returns the usage of the selected nodes or pods.
async fn list(server: &ServerState, resource: &Resource, auth: &AuthorizedRequest) -> Result<ListPage, Status> {
    let (kind, attributes) = (measured_kind(&server.storage, resource)?, &auth.attributes);
    server.storage.cache_barrier().await?;
    let selector = Selector::parse(&kind.def, &attributes.label_selector, &attributes.field_selector)?;
    let snapshot = kind.cache.snapshot(server.storage.caches.applied_revision());
    let prefix = kind.cache.keys().namespace_prefix(Some(auth.namespace()));
    let items = collect_metrics(server, &kind, snapshot.matching_objects(&prefix, &selector).cloned().collect()).await;
    Ok(ListPage { revision: snapshot.revision, items, continue_token: None, remaining_item_count: None })
}

/// Returns the usage of these nodes or pods. Those for which no node has reported a stats summary are left out.
async fn collect_metrics(server: &ServerState, kind: &Kind, objects: Vec<Object>) -> Vec<Object> {
    let is_pods = kind.def.plural == "pods";
    let objects_with_nodes: Vec<(Object, String)> = objects
        .into_iter()
        .map(|object| {
            let node = if is_pods { node_of(&object) } else { object.metadata.name.to_string() };
            (object, node)
        })
        .filter(|(_, node)| !node.is_empty())
        .collect();
    let node_names: BTreeSet<String> = objects_with_nodes.iter().map(|(_, node)| node.clone()).collect();
    let summaries: HashMap<String, Arc<Summary>> = futures::stream::iter(node_names)
        .map(|node| async move {
            server.connections.node_summaries.summary(&server.connections.nodes, &node).await.map(|s| (node, s))
        })
        .buffer_unordered(MAX_CONCURRENT)
        .filter_map(std::future::ready)
        .collect()
        .await;
    let now = time::rfc3339(server.clock.now());
    let metrics_objects = objects_with_nodes.iter().filter_map(|(object, node)| {
        let summary = summaries.get(node)?;
        let meta = &object.metadata;
        let metrics = if is_pods { pod_metrics(meta, summary, &now)? } else { node_metrics(meta, summary, &now) };
        kybern_client::codec::parse_object(metrics.to_string().as_bytes()).ok()
    });
    metrics_objects.collect()
}

fn node_of(pod: &Object) -> String {
    #[derive(Deserialize)]
    struct PartialPod {
        #[serde(default)]
        spec: Spec,
    }
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Spec {
        node_name: String,
    }
    pod.deserialize().map(|v: PartialPod| v.spec.node_name).unwrap_or_default()
}

fn metadata(meta: &ObjectMeta, now: &str) -> Value {
    let labels: kybern_json::Map = meta.labels.iter().map(|(k, v)| (k.to_string(), v.as_str().into())).collect();
    let mut metadata = json!({ "name": meta.name, "creationTimestamp": now, "labels": labels });
    if !meta.namespace.is_empty() {
        metadata["namespace"] = meta.namespace.as_str().into();
    }
    metadata
}

fn usage_quantities(usage: &ResourceUsage) -> Value {
    json!({
        "cpu": format!("{}n", usage.cpu.usage_nano_cores),
        "memory": format!("{}Ki", usage.memory.working_set_bytes / 1024),
    })
}

fn node_metrics(meta: &ObjectMeta, summary: &Summary, now: &str) -> Value {
    json!({ "metadata": metadata(meta, now), "timestamp": now, "window": WINDOW, "usage": usage_quantities(&summary.node) })
}

/// Returns a pod's usage, or `None` if the node's summary does not list the pod.
fn pod_metrics(meta: &ObjectMeta, summary: &Summary, now: &str) -> Option<Value> {
    let pod = summary.pods.iter().find(|p| p.pod_ref.uid == meta.uid).or_else(|| {
        // A static pod has a different UID than its mirror pod, which the Node owns. For any other pod, an entry with
        // the same name belongs to its predecessor.
        meta.controller().filter(|owner| owner.kind == "Node")?;
        let name = (meta.namespace.as_str(), meta.name.as_str());
        summary.pods.iter().find(|p| (p.pod_ref.namespace.as_str(), p.pod_ref.name.as_str()) == name)
    })?;
    let containers: Vec<Value> =
        pod.containers.iter().map(|c| json!({ "name": c.name, "usage": usage_quantities(c) })).collect();
    Some(json!({ "metadata": metadata(meta, now), "timestamp": now, "window": WINDOW, "containers": containers }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_converted_to_node_and_pod_metrics() {
        let summary: Summary = kybern_json::from_value(json!({
            "node": { "nodeName": "n1", "cpu": { "usageNanoCores": 5 }, "memory": { "workingSetBytes": 4096 } },
            "pods": [{ "podRef": { "uid": "u" }, "containers": [
                { "name": "c", "cpu": { "usageNanoCores": 7 }, "memory": { "workingSetBytes": 2048 } }] }],
        }))
        .unwrap();
        let meta = |uid: &str| ObjectMeta {
            name: "x".into(),
            uid: uid.into(),
            namespace: "ns".into(),
            ..ObjectMeta::default()
        };
        let node = node_metrics(&meta(""), &summary, "T");
        assert_eq!(node["usage"], json!({ "cpu": "5n", "memory": "4Ki" }));
        let pod = pod_metrics(&meta("u"), &summary, "T").unwrap();
        assert_eq!(pod["containers"], json!([{ "name": "c", "usage": { "cpu": "7n", "memory": "2Ki" } }]));
        assert_eq!((&pod["metadata"]["namespace"], &pod["window"]), (&json!("ns"), &json!("10s")));
        assert!(pod_metrics(&meta("other"), &summary, "T").is_none());
    }

    #[test]
    fn a_mirror_pod_gets_the_usage_of_its_static_pod() {
        let pod = json!({ "podRef": { "namespace": "ns", "name": "x", "uid": "static" } });
        let summary: Summary = kybern_json::from_value(json!({ "pods": [pod] })).unwrap();
        let meta = ObjectMeta { name: "x".into(), uid: "new".into(), namespace: "ns".into(), ..ObjectMeta::default() };
        assert!(pod_metrics(&meta, &summary, "T").is_none(), "a pod that replaces another one");
        let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "n", "controller": true });
        let metadata = json!({ "namespace": "ns", "name": "x", "uid": "mirror", "ownerReferences": [owner] });
        let mirror =
            kybern_client::codec::parse_object(json!({ "metadata": metadata }).to_string().as_bytes()).unwrap();
        assert!(pod_metrics(&mirror.metadata, &summary, "T").is_some());
    }
}
