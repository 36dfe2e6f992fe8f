//! The sources of metrics for autoscaling.
//!
//! [`MetricsApi`] fetches metrics in the background and caches them, so the autoscaler's plan function never waits for
//! a request. [`NoMetrics`] stands in when there is no source, and returns Kubernetes' error messages.

mod api;

pub use api::MetricsApi;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kybern_api::meta::selector::Selector;
use smol_str::SmolStr;
use std::time::Duration;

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

/// A custom or external metric: its name and the selector for its series.
#[derive(Debug, Clone, Copy)]
pub struct MetricSelector<'a> {
    /// Name of the metric.
    pub name: &'a str,
    /// Selects the metric's series by their labels. If `None`, all series are selected.
    pub selector: Option<&'a LabelSelector>,
}

/// A source of current metrics.
pub trait MetricsClient: Send + Sync + 'static {
    /// Returns true if the metrics of this namespace's pods are available. Otherwise starts to fetch them; the caller
    /// must retry soon.
    fn ensure_cached(&self, _namespace: &str) -> bool {
        true
    }
    /// Returns how much of a resource each selected pod in a namespace uses. If `container` is set, only that container
    /// counts.
    ///
    /// # Errors
    /// Returns the reason why there are no metrics.
    fn resource_metric(
        &self,
        namespace: &str,
        pods: &Selector,
        resource: &str,
        container: Option<&str>,
    ) -> Result<Vec<Sample>, String>;
    /// Returns a custom metric for each of the selected pods.
    ///
    /// # Errors
    /// Returns the reason why there are no metrics.
    fn pods_metric(&self, namespace: &str, pods: &Selector, metric: MetricSelector<'_>) -> Result<Vec<Sample>, String>;
    /// Returns a custom metric that describes one object, in milli-units.
    ///
    /// # Errors
    /// Returns the reason why there is no metric.
    fn object_metric(
        &self,
        namespace: &str,
        object: &CrossVersionObjectReference,
        metric: MetricSelector<'_>,
    ) -> Result<i64, String>;
    /// Returns the value of each series of an external metric (one from outside the cluster), in milli-units.
    ///
    /// # Errors
    /// Returns the reason why there are no metrics.
    fn external_metric(&self, namespace: &str, metric: MetricSelector<'_>) -> Result<Vec<i64>, String>;
}

/// A source that has no metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoMetrics;

impl MetricsClient for NoMetrics {
    fn resource_metric(&self, _: &str, _: &Selector, _: &str, _: Option<&str>) -> Result<Vec<Sample>, String> {
        Err("unable to fetch metrics from resource metrics API: the server could not find the requested resource (get pods.metrics.k8s.io)".into())
    }
    fn pods_metric(&self, _: &str, _: &Selector, _: MetricSelector<'_>) -> Result<Vec<Sample>, String> {
        Err("unable to fetch metrics from custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered"
            .into())
    }
    fn object_metric(&self, _: &str, _: &CrossVersionObjectReference, _: MetricSelector<'_>) -> Result<i64, String> {
        Err("unable to fetch metrics from custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered"
            .into())
    }
    fn external_metric(&self, _: &str, _: MetricSelector<'_>) -> Result<Vec<i64>, String> {
        Err("unable to fetch metrics from external metrics API: no external metrics API (external.metrics.k8s.io) registered".into())
    }
}
