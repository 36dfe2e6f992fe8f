//! The API server's metrics, which have the same names as in Kubernetes.

mod api_services;

use crate::flowcontrol::LevelCounts;
use crate::name_map::NameMap;
use crate::request::info::RequestInfo;
use crate::response::body::Body;
use crate::response::respond;
use api_services::ApiServiceMetrics;
use http::{HeaderMap, Response, StatusCode};
use jiff::SignedDuration;
use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder, text::encode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use smol_str::SmolStr;
use std::collections::HashSet;
use std::time::Duration;

/// The value of a request's label. Short values need no allocation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct LabelValue(SmolStr);

impl std::ops::Deref for LabelValue {
    type Target = str;

    fn deref(&self) -> &str {
        self.0.as_str()
    }
}

impl EncodeLabelValue for LabelValue {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> std::fmt::Result {
        EncodeLabelValue::encode(&self.0.as_str(), encoder)
    }
}

/// The metric labels for a request. Their values come from fixed sets or are names of served resources, so that clients
/// cannot create arbitrary time series.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestLabels {
    verb: &'static str,
    pub(crate) group: LabelValue,
    pub(crate) version: LabelValue,
    pub(crate) resource: LabelValue,
    pub(crate) subresource: LabelValue,
    scope: &'static str,
}

impl RequestLabels {
    /// Returns the labels for a request.
    pub fn of(info: &RequestInfo) -> Self {
        let attributes = &info.attributes;
        let scope = match (attributes.name.is_empty(), attributes.namespace.is_empty()) {
            _ if !attributes.is_resource() => "",
            (false, _) => "resource",
            (true, false) => "namespace",
            (true, true) => "cluster",
        };
        Self {
            verb: info.verb.metric_label(),
            group: LabelValue(SmolStr::new(&attributes.group)),
            version: LabelValue(SmolStr::new(&attributes.version)),
            resource: LabelValue(SmolStr::new(&attributes.resource)),
            subresource: LabelValue(SmolStr::new(&attributes.subresource)),
            scope,
        }
    }

    /// Returns only the verb label, for a request to an unknown resource.
    pub(crate) fn verb_only(&self) -> Self {
        Self { verb: self.verb, ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    verb: &'static str,
    group: LabelValue,
    version: LabelValue,
    resource: LabelValue,
    subresource: LabelValue,
    scope: &'static str,
    code: u16,
}

impl ResponseLabels {
    fn new(request: RequestLabels, code: u16) -> Self {
        let RequestLabels { verb, group, version, resource, subresource, scope } = request;
        Self { verb, group, version, resource, subresource, scope, code }
    }
}

/// Bucket bounds for request durations in seconds: a subset of those that Kubernetes uses.
const DURATION_BUCKETS: [f64; 15] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 15.0, 30.0, 60.0];

const HOUR: f64 = 3600.0;
const DAY: f64 = 24.0 * HOUR;
/// Bucket bounds for the remaining lifetime of certificates in seconds, as in Kubernetes.
const LIFETIME_BUCKETS: [f64; 14] = [
    0.0,
    0.5 * HOUR,
    HOUR,
    2.0 * HOUR,
    6.0 * HOUR,
    12.0 * HOUR,
    DAY,
    2.0 * DAY,
    4.0 * DAY,
    7.0 * DAY,
    30.0 * DAY,
    90.0 * DAY,
    180.0 * DAY,
    360.0 * DAY,
];

fn duration_histogram() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// The time series in which a completed request is recorded.
struct RequestSeries {
    count: Counter,
    duration: Histogram,
    sli_duration: Histogram,
}

impl RequestSeries {
    fn observe(&self, duration: Duration, wait_time: Duration) {
        self.duration.observe(duration.as_secs_f64());
        self.sli_duration.observe(duration.saturating_sub(wait_time).as_secs_f64());
        self.count.inc();
    }
}

/// The server's metrics.
pub struct Metrics {
    registry: Registry,
    requests: Family<ResponseLabels, Counter>,
    durations: Family<RequestLabels, Histogram, fn() -> Histogram>,
    sli_durations: Family<RequestLabels, Histogram, fn() -> Histogram>,
    /// The time series from the three metric families above, keyed by labels and response code, so that a request needs
    /// only one lookup.
    request_series: RwLock<NameMap<(RequestLabels, u16), RequestSeries>>,
    terminations: Family<ResponseLabels, Counter>,
    certificate_lifetimes: Histogram,
    api_services: ApiServiceMetrics,
    inflight: Gauge,
    levels: PriorityLevelMetrics,
    checks: HealthCheckMetrics,
}

/// The metric label that identifies a priority level.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LevelLabel {
    priority_level: String,
}

/// The state of the priority levels at the last scrape.
#[derive(Debug, Default)]
struct PriorityLevelMetrics {
    nominal: Family<LevelLabel, Gauge>,
    executing: Family<LevelLabel, Gauge>,
    waiting: Family<LevelLabel, Gauge>,
    /// The names of the levels that the last scrape reported.
    last_levels: Mutex<HashSet<String>>,
}

impl PriorityLevelMetrics {
    fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let mut register_gauge = |name: &str, help: &str, family: &Family<LevelLabel, Gauge>| {
            registry.register(format!("apiserver_flowcontrol_{name}"), help, family.clone());
        };
        register_gauge("nominal_limit_seats", "Nominal number of seats, by priority level.", &metrics.nominal);
        register_gauge("current_executing_requests", "Executing requests, by priority level.", &metrics.executing);
        register_gauge("current_inqueue_requests", "Queued requests, by priority level.", &metrics.waiting);
        metrics
    }
    fn set(&self, counts: Vec<LevelCounts>) {
        let mut last_levels = self.last_levels.lock();
        let current: HashSet<String> = counts.iter().map(|level_counts| level_counts.level.clone()).collect();
        for deleted in last_levels.difference(&current) {
            let label = LevelLabel { priority_level: deleted.clone() };
            for family in [&self.nominal, &self.executing, &self.waiting] {
                family.remove(&label);
            }
        }
        *last_levels = current;
        for LevelCounts { level, nominal_seats, running, waiting } in counts {
            let label = LevelLabel { priority_level: level };
            for (family, count) in
                [(&self.nominal, nominal_seats), (&self.executing, running), (&self.waiting, waiting)]
            {
                family.get_or_create(&label).set(i64::try_from(count).unwrap_or(i64::MAX));
            }
        }
    }
}

/// The metric labels that identify a health check.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CheckLabel {
    name: &'static str,
    r#type: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    name: &'static str,
    r#type: &'static str,
    status: &'static str,
}

/// The results of the health checks, which run on each scrape of `/metrics/slis`.
struct HealthCheckMetrics {
    registry: Registry,
    last_results: Family<CheckLabel, Gauge>,
    total: Family<OutcomeLabel, Counter>,
}

impl Default for HealthCheckMetrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let (last_results, total) =
            (Family::<CheckLabel, Gauge>::default(), Family::<OutcomeLabel, Counter>::default());
        registry.register("kubernetes_healthcheck", "Result of a health check: 1 for success.", last_results.clone());
        registry.register("kubernetes_healthchecks", "Number of health checks by result.", total.clone());
        Self { registry, last_results, total }
    }
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").field("inflight", &self.inflight.get()).finish_non_exhaustive()
    }
}

/// A guard that counts a request as in flight until the guard is dropped.
#[derive(Debug)]
pub struct InFlightGuard<'a>(&'a Gauge);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    /// Registers the API server's metrics in `registry`, which may already hold those of other components, such as the
    /// store.
    pub fn new(mut registry: Registry) -> Self {
        let requests = Family::<ResponseLabels, Counter>::default();
        let durations = Family::<RequestLabels, Histogram, fn() -> Histogram>::new_with_constructor(duration_histogram);
        let sli_durations =
            Family::<RequestLabels, Histogram, fn() -> Histogram>::new_with_constructor(duration_histogram);
        let terminations = Family::<ResponseLabels, Counter>::default();
        let certificate_lifetimes = Histogram::new(LIFETIME_BUCKETS);
        let inflight = Gauge::default();
        registry.register("apiserver_request", "Requests served, by target and HTTP code.", requests.clone());
        registry.register(
            "apiserver_request_duration_seconds",
            "Time from receiving a request until its response headers are ready.",
            durations.clone(),
        );
        let help = "Request duration without the time in queues and admission webhooks.";
        registry.register("apiserver_request_sli_duration_seconds", help, sli_durations.clone());
        let help = "Requests that the server ended early because of its load, or because they took too long.";
        registry.register("apiserver_request_terminations", help, terminations.clone());
        let help = "Remaining lifetime of the client certificates with which requests were authenticated.";
        registry.register("apiserver_client_certificate_expiration_seconds", help, certificate_lifetimes.clone());
        registry.register("apiserver_current_inflight_requests", "Requests in flight.", inflight.clone());
        let api_services = ApiServiceMetrics::register(&mut registry);
        let levels = PriorityLevelMetrics::register(&mut registry);
        let checks = HealthCheckMetrics::default();
        Self {
            registry,
            requests,
            durations,
            sli_durations,
            request_series: RwLock::default(),
            terminations,
            certificate_lifetimes,
            api_services,
            inflight,
            levels,
            checks,
        }
    }

    /// Records the start of a request.
    pub fn start_request(&self) -> InFlightGuard<'_> {
        self.inflight.inc();
        InFlightGuard(&self.inflight)
    }

    /// Records a completed request. `wait_time` is the time that it spent in queues and admission webhooks.
    pub fn observe_request(&self, labels: RequestLabels, code: u16, duration: Duration, wait_time: Duration) {
        let key = (labels, code);
        if let Some(series) = self.request_series.read().get(&key) {
            series.observe(duration, wait_time);
            return;
        }
        let labels = &key.0;
        let series = RequestSeries {
            count: self.requests.get_or_create_owned(&ResponseLabels::new(labels.clone(), code)),
            duration: self.durations.get_or_create_owned(labels),
            sli_duration: self.sli_durations.get_or_create_owned(labels),
        };
        series.observe(duration, wait_time);
        self.request_series.write().insert(key, series);
    }

    /// Counts a request that the server ended early, with its response code.
    pub(crate) fn count_termination(&self, labels: RequestLabels, code: StatusCode) {
        self.terminations.get_or_create(&ResponseLabels::new(labels, code.as_u16())).inc();
    }

    /// Records the remaining lifetime of the certificate that authenticated a request.
    pub(crate) fn observe_certificate(&self, remaining: SignedDuration) {
        self.certificate_lifetimes.observe(remaining.as_secs_f64());
    }

    /// Records that an APIService has become unavailable.
    pub(crate) fn count_unavailable_api_service(&self, name: &str, reason: &'static str) {
        self.api_services.count_failure(name, reason);
    }

    /// Renders the metrics in the text format. `levels` is the state of the priority levels, from
    /// [`crate::flowcontrol::FlowController::counts`]. `api_services` holds each APIService's name and whether it is
    /// available.
    pub(crate) fn render(
        &self,
        levels: Vec<LevelCounts>,
        api_services: &[(String, bool)],
        headers: &HeaderMap,
    ) -> Response<Body> {
        self.levels.set(levels);
        self.api_services.set(api_services);
        render_registry(&self.registry, headers)
    }

    /// Records the result of a health check.
    pub(crate) fn observe_check(&self, r#type: &'static str, name: &'static str, is_healthy: bool) {
        self.checks.last_results.get_or_create(&CheckLabel { name, r#type }).set(is_healthy.into());
        let status = if is_healthy { "success" } else { "error" };
        self.checks.total.get_or_create(&OutcomeLabel { name, r#type, status }).inc();
    }

    /// Renders the results of the health checks in the text format.
    pub(crate) fn render_checks(&self, headers: &HeaderMap) -> Response<Body> {
        render_registry(&self.checks.registry, headers)
    }
}

/// Renders metrics in the format that the request's headers ask for.
fn render_registry(registry: &Registry, headers: &HeaderMap) -> Response<Body> {
    let mut text = String::new();
    if encode(&mut text, registry).is_err() {
        return respond::text_response(StatusCode::INTERNAL_SERVER_ERROR, "cannot render metrics");
    }
    let accept = headers.get(http::header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(kybern_metrics::prefers_openmetrics) {
        return respond::response(StatusCode::OK, kybern_metrics::OPENMETRICS_CONTENT_TYPE, Body::full(text));
    }
    respond::response(StatusCode::OK, kybern_metrics::CONTENT_TYPE, Body::full(kybern_metrics::from_openmetrics(&text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_and_later_requests_are_recorded_in_the_same_series() {
        let metrics = Metrics::new(Registry::default());
        for code in [200, 200, 404] {
            metrics.observe_request(RequestLabels::default(), code, Duration::from_secs(2), Duration::from_secs(1));
        }
        let count =
            |code| metrics.requests.get_or_create_owned(&ResponseLabels::new(RequestLabels::default(), code)).get();
        assert_eq!((count(200), count(404)), (2, 1));
        let mut text = String::new();
        encode(&mut text, &metrics.registry).expect("the metrics are encoded");
        let value = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            line.rsplit(' ').next()?.parse::<f64>().ok()
        };
        assert_eq!(value("apiserver_request_duration_seconds_sum"), Some(6.0));
        assert_eq!(value("apiserver_request_sli_duration_seconds_sum"), Some(3.0));
    }
}
