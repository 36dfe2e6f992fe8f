//! Reads the pods' CPU and memory usage from the resource metrics API (`metrics.k8s.io`).

use super::Sample;
use jiff::Timestamp;
use kybern_api::meta::quantity::Quantity;
use kybern_api::meta::selector::Selector;
use kybern_api::meta::time;
use kybern_api::object::ObjectMeta;
use kybern_client::transport::{List, Resource, Selection, Transport};
use kybern_json::Value;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The length of time that one measurement from the metrics API covers.
const WINDOW: Duration = Duration::from_secs(10);

/// The metrics of a pod, and its metadata, whose labels are matched against selectors.
pub(super) struct PodMetrics {
    metadata: Arc<ObjectMeta>,
    timestamp: Timestamp,
    containers: Vec<ContainerMetrics>,
}

#[derive(Deserialize)]
struct ContainerMetrics {
    name: String,
    #[serde(default)]
    usage: BTreeMap<String, Value>,
}

impl ContainerMetrics {
    fn milli(&self, resource: &str) -> Option<i64> {
        self.usage.get(resource).and_then(|v| Quantity::from_value(v).ok()).map(Quantity::milli)
    }
}

/// Requests the metrics of all pods in a namespace.
pub(super) async fn fetch(transport: &dyn Transport, namespace: &str) -> Result<Vec<PodMetrics>, String> {
    let resource = Resource::new("metrics.k8s.io", "v1beta1", "pods");
    let selection = Selection { namespace: namespace.to_owned(), ..Selection::default() };
    let response = transport.list(&resource, &selection).await;
    let list = response.map_err(|status| format!("unable to fetch metrics from resource metrics API: {status}"))?;
    parse_pod_metrics(&list)
}

fn parse_pod_metrics(list: &List) -> Result<Vec<PodMetrics>, String> {
    #[derive(Deserialize)]
    struct PodMetricsView {
        timestamp: String,
        #[serde(default)]
        containers: Vec<ContainerMetrics>,
    }
    let parse_pod = |object: &kybern_api::object::Object| {
        let view: PodMetricsView = object.deserialize().map_err(|e| e.to_string())?;
        let timestamp = time::parse(&view.timestamp).ok_or_else(|| format!("invalid timestamp: {}", view.timestamp))?;
        Ok(PodMetrics { metadata: object.metadata.clone(), timestamp, containers: view.containers })
    };
    let pods: Result<_, String> = list.items.iter().map(parse_pod).collect();
    pods.map_err(|e| format!("unable to read the metrics API's response: {e}"))
}

/// Returns how much of a resource a pod or one of its containers uses, in milli-units, or None if a container has no
/// metrics.
fn pod_usage(pod: &PodMetrics, resource: &str, container: Option<&str>) -> Result<Option<i64>, String> {
    let Some(name) = container else {
        return Ok(pod.containers.iter().map(|c| c.milli(resource)).sum());
    };
    let found = pod.containers.iter().find(|c| c.name == name).ok_or_else(|| {
        format!("container {name} not present in metrics for pod {}/{}", pod.metadata.namespace, pod.metadata.name)
    })?;
    Ok(found.milli(resource))
}

/// Returns the usage of the selected pods.
pub(super) fn samples(
    all_pod_metrics: &[PodMetrics],
    pod_selector: &Selector,
    resource: &str,
    container: Option<&str>,
) -> Result<Vec<Sample>, String> {
    let mut samples = Vec::new();
    for pod in all_pod_metrics.iter().filter(|p| pod_selector.matches(&*p.metadata)) {
        if let Some(value) = pod_usage(pod, resource, container)? {
            samples.push(Sample { pod: pod.metadata.name.clone(), value, timestamp: pod.timestamp, window: WINDOW });
        }
    }
    if samples.is_empty() {
        return Err("no metrics returned from resource metrics API".into());
    }
    Ok(samples)
}
