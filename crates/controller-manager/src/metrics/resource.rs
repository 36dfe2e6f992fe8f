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
fn pod_usage(pod: &PodMetrics, resource: &str, container: Option<&str>) -> Option<i64> {
    let mut containers = pod.containers.iter().filter(|c| container.is_none_or(|name| c.name == name));
    let first = containers.next()?.milli(resource)?;
    containers.try_fold(first, |sum, c| Some(sum.saturating_add(c.milli(resource)?)))
}

/// Returns the usage of the selected pods.
pub(super) fn samples(
    all_pod_metrics: &[PodMetrics],
    pod_selector: &Selector,
    resource: &str,
    container: Option<&str>,
) -> Result<Vec<Sample>, String> {
    let pods: Vec<&PodMetrics> = all_pod_metrics.iter().filter(|p| pod_selector.matches(&*p.metadata)).collect();
    if pods.is_empty() {
        return Err("no metrics returned from resource metrics API".into());
    }
    let sample = |pod: &PodMetrics| {
        let value = pod_usage(pod, resource, container)?;
        Some(Sample { pod: pod.metadata.name.clone(), value, timestamp: pod.timestamp, window: WINDOW })
    };
    Ok(pods.into_iter().filter_map(sample).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_client::codec::parse_object;
    use kybern_json::json;

    /// Returns the CPU samples for one pod with these containers.
    fn usage(containers: Value, container: Option<&str>) -> Vec<i64> {
        let metadata = json!({"name": "p", "labels": {"app": "web"}});
        let pod = json!({"metadata": metadata, "timestamp": "2030-01-01T00:00:00Z", "containers": containers});
        let list = List { revision: 0, items: vec![parse_object(pod.to_string().as_bytes()).expect("an object")] };
        let pods = parse_pod_metrics(&list).expect("metrics");
        let selector = Selector::parse("app=web").expect("a selector");
        samples(&pods, &selector, "cpu", container).expect("samples").iter().map(|sample| sample.value).collect()
    }

    #[test]
    fn extreme_usage_does_not_overflow() {
        let containers = json!([{"name": "a", "usage": {"cpu": "9P"}}, {"name": "b", "usage": {"cpu": "9P"}}]);
        assert_eq!(usage(containers, None), [i64::MAX]);
    }

    #[test]
    fn a_pod_has_no_sample_if_a_container_has_no_metrics() {
        let containers = json!([{"name": "a", "usage": {"cpu": "1"}}, {"name": "b"}]);
        assert_eq!(usage(containers.clone(), Some("a")), [1000]);
        for container in [None, Some("b"), Some("absent")] {
            assert!(usage(containers.clone(), container).is_empty(), "{container:?}");
        }
        assert!(usage(json!([]), None).is_empty());
    }
}
