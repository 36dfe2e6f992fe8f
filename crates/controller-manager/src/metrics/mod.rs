//! The sources of metrics for autoscaling.
//!
//! A plan function states which metrics it needs in a [`MetricsRequest`], and computes its plan from the resulting
//! [`Metrics`]. [`MetricsApi`] fetches them in the background and caches them, so the plan function never waits for a
//! request. [`NoMetrics`] stands in when there is no source, and returns Kubernetes' error messages.

mod api;
mod custom;
mod resource;

pub use api::MetricsApi;
use jiff::Timestamp;
use kybern_api::meta::selector::Selector;
use smol_str::SmolStr;
use std::sync::Arc;
use std::time::Duration;

/// The API group of the metrics that describe pods and other objects.
pub(crate) const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
/// The API group of the metrics that describe something outside the cluster.
pub(crate) const EXTERNAL_GROUP: &str = "external.metrics.k8s.io";

/// A measurement of one pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    /// Name of the pod.
    pub pod: SmolStr,
    /// The value in milli-units.
    pub value: i64,
    /// Time of the measurement.
    pub timestamp: Timestamp,
    /// Duration of the measurement.
    pub window: Duration,
}

/// The value of one series of a custom or external metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricValue {
    /// Name of the object that the value describes. Empty for an external metric.
    pub object: SmolStr,
    /// The value in milli-units.
    pub value: i64,
}

/// The subject that a custom or external metric describes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// Each pod that matches this label selector.
    Pods(String),
    /// One object in the namespace.
    Object {
        /// The object's resource with its group, such as `ingresses.networking.k8s.io`.
        resource: String,
        /// The object's name.
        name: String,
    },
    /// The namespace itself.
    Namespace,
    /// Something outside the cluster.
    External,
}

/// A query for a custom or external metric.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MetricQuery {
    /// The subject that the metric describes.
    pub subject: Subject,
    /// Name of the metric.
    pub name: String,
    /// The label selector for the metric's series. Empty for all series.
    pub selector: String,
}

/// The metrics that one evaluation of an autoscaler needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct MetricsRequest {
    /// The autoscaler's namespace.
    pub namespace: String,
    /// True if the pods' CPU or memory usage is needed.
    pub needs_resources: bool,
    /// The custom and external metrics.
    pub queries: Vec<MetricQuery>,
}

/// A source of current metrics.
pub trait MetricsClient: Send + Sync + 'static {
    /// Returns the metrics if they have arrived. Otherwise starts to fetch them; the caller must retry soon.
    fn cached(&self, request: &MetricsRequest) -> Option<Arc<dyn Metrics>>;
}

/// The responses to a [`MetricsRequest`].
pub trait Metrics: Send + Sync + 'static {
    /// Returns how much of a resource each selected pod uses. If `container` is set, only that container counts.
    ///
    /// # Errors
    /// Returns the reason why there are no metrics.
    fn resource_metric(&self, pods: &Selector, resource: &str, container: Option<&str>) -> Result<Vec<Sample>, String>;
    /// Returns the values of a custom or external metric: exactly one for an object or a namespace, otherwise at least
    /// one.
    ///
    /// # Errors
    /// Returns the reason why there are no metrics.
    fn values(&self, query: &MetricQuery) -> Result<Vec<MetricValue>, String>;
}

/// A source that has no metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoMetrics;

impl MetricsClient for NoMetrics {
    fn cached(&self, _: &MetricsRequest) -> Option<Arc<dyn Metrics>> {
        Some(Arc::new(Self))
    }
}

impl Metrics for NoMetrics {
    fn resource_metric(&self, _: &Selector, _: &str, _: Option<&str>) -> Result<Vec<Sample>, String> {
        Err("unable to fetch metrics from resource metrics API: the server could not find the requested resource (get pods.metrics.k8s.io)".into())
    }
    fn values(&self, query: &MetricQuery) -> Result<Vec<MetricValue>, String> {
        Err(custom::unregistered_error(query))
    }
}
