//! Metrics from the metrics API (`metrics.k8s.io`), requested when a plan needs them.
//!
//! Nothing is measured unless an autoscaler needs it. If the autoscaler's plan finds no fresh metrics in the cache, it
//! requests them and runs again a moment later.

use super::{MetricSelector, MetricsClient, NoMetrics, Sample};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use kybern_api::environment::Clock;
use kybern_api::meta::quantity::Quantity;
use kybern_api::meta::selector::Selector;
use kybern_api::meta::time;
use kybern_api::object::ObjectMeta;
use kybern_client::transport::{List, Resource, Selection, Transport};
use kybern_json::Value;
use kybern_supervise::catch_panic;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// Maximum age of cached metrics. It is shorter than the interval at which an autoscaler is evaluated, so that each
/// evaluation gets fresh metrics.
const MAX_AGE: Duration = Duration::from_secs(10);
/// The length of time that one measurement from the metrics API covers.
const WINDOW: Duration = Duration::from_secs(10);

/// The metrics of a pod, and its metadata, whose labels are matched against selectors.
struct PodMetrics {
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

/// The cached metrics of a namespace.
#[derive(Default)]
struct CachedMetrics {
    /// The last response, and when it arrived.
    response: Option<(Timestamp, Result<Vec<PodMetrics>, String>)>,
    is_fetching: bool,
}

/// A client for the metrics API.
pub struct MetricsApi {
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    cache_by_namespace: Arc<Mutex<HashMap<String, CachedMetrics>>>,
}

impl MetricsApi {
    /// Creates a client. The identity of `transport` must be allowed to list `pods.metrics.k8s.io`.
    pub fn new(transport: Arc<dyn Transport>, clock: Arc<dyn Clock>) -> Self {
        Self { transport, clock, cache_by_namespace: Arc::default() }
    }

    /// Requests the metrics of a namespace in a separate task.
    fn fetch(&self, namespace: &str) {
        let (transport, clock, cache_by_namespace) =
            (self.transport.clone(), self.clock.clone(), self.cache_by_namespace.clone());
        let namespace = namespace.to_owned();
        tokio::spawn(async move {
            let resource = Resource::new("metrics.k8s.io", "v1beta1", "pods");
            let selection = Selection { namespace: namespace.clone(), ..Selection::default() };
            let request = async {
                let response = transport.list(&resource, &selection).await;
                response
                    .map_err(|status| format!("unable to fetch metrics from resource metrics API: {}", status.message))
                    .and_then(|list| parse_pod_metrics(&list))
            };
            // A panic must also store a response. Otherwise the namespace's metrics would never be requested again.
            let pods = catch_panic("pod-metrics", request).await;
            let pods = pods.unwrap_or_else(|| Err("the request to the resource metrics API panicked".to_owned()));
            cache_by_namespace
                .lock()
                .insert(namespace, CachedMetrics { response: Some((clock.now(), pods)), is_fetching: false });
        });
    }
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

impl MetricsClient for MetricsApi {
    fn ensure_cached(&self, namespace: &str) -> bool {
        let now = self.clock.now();
        let mut cache_by_namespace = self.cache_by_namespace.lock();
        let is_fresh = |entry: &CachedMetrics| {
            entry
                .response
                .as_ref()
                .is_some_and(|(at, _)| Duration::try_from(now.duration_since(*at)).is_ok_and(|d| d < MAX_AGE))
        };
        cache_by_namespace.retain(|name, entry| name == namespace || entry.is_fetching || is_fresh(entry));
        let cached = cache_by_namespace.entry(namespace.to_owned()).or_default();
        if is_fresh(cached) {
            return true;
        }
        if !std::mem::replace(&mut cached.is_fetching, true) {
            self.fetch(namespace);
        }
        false
    }

    fn resource_metric(
        &self,
        namespace: &str,
        pod_selector: &Selector,
        resource: &str,
        container: Option<&str>,
    ) -> Result<Vec<Sample>, String> {
        let cache_by_namespace = self.cache_by_namespace.lock();
        let response = cache_by_namespace.get(namespace).and_then(|entry| entry.response.as_ref());
        let all_pod_metrics = response.map_or(Ok([].as_slice()), |(_, pods)| pods.as_deref()).map_err(String::clone)?;
        let mut samples = Vec::new();
        for pod in all_pod_metrics.iter().filter(|p| pod_selector.matches(&*p.metadata)) {
            if let Some(value) = pod_usage(pod, resource, container)? {
                samples.push(Sample {
                    pod: pod.metadata.name.clone(),
                    value,
                    timestamp: pod.timestamp,
                    window: WINDOW,
                });
            }
        }
        if samples.is_empty() {
            return Err("no metrics returned from resource metrics API".into());
        }
        Ok(samples)
    }
    fn pods_metric(&self, namespace: &str, pods: &Selector, metric: MetricSelector<'_>) -> Result<Vec<Sample>, String> {
        NoMetrics.pods_metric(namespace, pods, metric)
    }
    fn object_metric(
        &self,
        namespace: &str,
        object: &CrossVersionObjectReference,
        metric: MetricSelector<'_>,
    ) -> Result<i64, String> {
        NoMetrics.object_metric(namespace, object, metric)
    }
    fn external_metric(&self, namespace: &str, metric: MetricSelector<'_>) -> Result<Vec<i64>, String> {
        NoMetrics.external_metric(namespace, metric)
    }
}
