//! Fetches metrics in the background when a plan needs them, and caches them.
//!
//! Nothing is measured unless an autoscaler needs it. If the autoscaler's plan finds no fresh metrics in the cache, it
//! requests them and runs again a moment later. Each request has its own task, so a slow metrics server delays only the
//! autoscalers that use it. The API server limits the duration and the size of each response.

use super::resource::{self, PodMetrics};
use super::{MetricQuery, MetricValue, Metrics, MetricsClient, MetricsRequest, NoMetrics, Sample, custom};
use futures::future::join_all;
use jiff::Timestamp;
use kybern_api::environment::Clock;
use kybern_api::meta::selector::Selector;
use kybern_client::transport::{AggregatedResources, Transport};
use kybern_supervise::catch_panic;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum age of cached metrics. It is shorter than the interval at which an autoscaler is evaluated, so that each
/// evaluation gets fresh metrics.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Maximum number of queries that are in progress for one autoscaler.
const MAX_CONCURRENT_QUERIES: usize = 8;
/// The error for a metric whose request panicked.
const NO_RESPONSE: &str = "the request for metrics ended without a response";

/// The responses to one [`MetricsRequest`]. They are cached together, so that a fast response cannot expire while the
/// autoscaler waits for a slow one.
#[derive(Default)]
struct Responses {
    pods: Option<Result<Vec<PodMetrics>, String>>,
    values: HashMap<MetricQuery, Result<Vec<MetricValue>, String>>,
}

impl Responses {
    async fn fetch(transport: &dyn Transport, discovery: &AggregatedResources, request: &MetricsRequest) -> Self {
        let mut responses = Self::default();
        for queries in request.queries.chunks(MAX_CONCURRENT_QUERIES) {
            let mut fetches = Vec::new();
            for query in queries {
                fetches.push(custom::fetch(transport, discovery, &request.namespace, query));
            }
            let results = join_all(fetches).await;
            responses.values.extend(queries.iter().cloned().zip(results));
        }
        if request.needs_resources {
            responses.pods = Some(resource::fetch(transport, &request.namespace).await);
        }
        responses
    }
}

impl Metrics for Responses {
    fn resource_metric(&self, pods: &Selector, name: &str, container: Option<&str>) -> Result<Vec<Sample>, String> {
        match &self.pods {
            Some(Ok(pod_metrics)) => resource::samples(pod_metrics, pods, name, container),
            Some(Err(message)) => Err(message.clone()),
            None => Err(NO_RESPONSE.into()),
        }
    }

    fn values(&self, query: &MetricQuery) -> Result<Vec<MetricValue>, String> {
        self.values.get(query).cloned().unwrap_or_else(|| Err(NO_RESPONSE.into()))
    }
}

enum CacheEntry {
    Fetching,
    /// The responses, and when the last one arrived.
    Fetched(Timestamp, Arc<dyn Metrics>),
}

impl CacheEntry {
    fn has_expired(&self, now: Timestamp) -> bool {
        let Self::Fetched(at, _) = self else { return false };
        Duration::try_from(now.duration_since(*at)).unwrap_or(Duration::MAX) >= MAX_AGE
    }
}

/// A client for the resource, custom and external metrics APIs.
pub struct MetricsApi {
    transport: Arc<dyn Transport>,
    discovery: watch::Receiver<Arc<AggregatedResources>>,
    clock: Arc<dyn Clock>,
    /// Autoscalers with the same request share an entry, such as all those in a namespace that use only CPU and memory.
    cache: Arc<Mutex<HashMap<MetricsRequest, CacheEntry>>>,
}

impl MetricsApi {
    /// Creates a client. The identity of `transport` needs the autoscaler's role. `discovery` determines the version of
    /// the custom metrics API.
    pub fn new(
        transport: Arc<dyn Transport>,
        discovery: watch::Receiver<Arc<AggregatedResources>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { transport, discovery, clock, cache: Arc::default() }
    }

    /// Requests the metrics in a separate task.
    fn spawn_fetch(&self, request: MetricsRequest) {
        let (transport, clock, cache) = (self.transport.clone(), self.clock.clone(), self.cache.clone());
        let discovery = self.discovery.borrow().clone();
        tokio::spawn(async move {
            let fetch = Responses::fetch(transport.as_ref(), &discovery, &request);
            // A panic must also store a response. Otherwise these metrics would never be requested again.
            let responses = catch_panic("pod-metrics", fetch).await.unwrap_or_default();
            cache.lock().insert(request, CacheEntry::Fetched(clock.now(), Arc::new(responses)));
        });
    }
}

impl MetricsClient for MetricsApi {
    fn cached(&self, request: &MetricsRequest) -> Option<Arc<dyn Metrics>> {
        if !request.needs_resources && request.queries.is_empty() {
            return Some(Arc::new(NoMetrics));
        }
        let mut cache = self.cache.lock();
        let now = self.clock.now();
        cache.retain(|_, entry| !entry.has_expired(now));
        match cache.get(request) {
            Some(CacheEntry::Fetched(_, responses)) => Some(Arc::clone(responses)),
            Some(CacheEntry::Fetching) => None,
            None => {
                cache.insert(request.clone(), CacheEntry::Fetching);
                self.spawn_fetch(request.clone());
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Subject;
    use bytes::Bytes;
    use futures::stream::BoxStream;
    use kybern_api::environment::FixedClock;
    use kybern_api::error::Status;
    use kybern_api::object::Object;
    use kybern_client::codec::parse_object;
    use kybern_client::transport::{List, Resource, Selection, Target, WatchEvent, Write};

    /// Serves external metrics and records their names. It never responds for the metric `slow`.
    #[derive(Default)]
    struct MetricsServer(Mutex<Vec<String>>);

    #[async_trait::async_trait]
    impl Transport for MetricsServer {
        async fn get(&self, _: &Resource, _: &str, _: &str) -> Result<Object, Status> {
            Err(Status::internal("unexpected get"))
        }
        async fn list(&self, resource: &Resource, _: &Selection) -> Result<List, Status> {
            self.0.lock().push(resource.plural.clone());
            if resource.plural == "slow" {
                std::future::pending::<()>().await;
            }
            Ok(List { revision: 0, items: vec![parse_object(br#"{"value":"2"}"#)?] })
        }
        async fn watch(
            &self,
            _: &Resource,
            _: &Selection,
            _: u64,
        ) -> Result<BoxStream<'static, Result<WatchEvent, Status>>, Status> {
            Err(Status::internal("unexpected watch"))
        }
        async fn write(&self, _: &Target, _: Write) -> Result<Bytes, Status> {
            Err(Status::internal("unexpected write"))
        }
    }

    fn request(metric: &str) -> MetricsRequest {
        let query = MetricQuery { subject: Subject::External, name: metric.into(), selector: String::new() };
        MetricsRequest { namespace: "shop".into(), needs_resources: false, queries: vec![query] }
    }

    #[tokio::test]
    async fn a_slow_metric_is_requested_once_and_delays_no_other_request() {
        let server = Arc::new(MetricsServer::default());
        let clock = Arc::new(FixedClock::new(Timestamp::UNIX_EPOCH));
        let api = MetricsApi::new(server.clone(), watch::channel(Arc::default()).1, clock.clone());
        let (slow, fast) = (request("slow"), request("fast"));
        for _ in 0..2 {
            let metrics = loop {
                assert!(api.cached(&slow).is_none());
                if let Some(metrics) = api.cached(&fast) {
                    break metrics;
                }
                tokio::task::yield_now().await;
            };
            assert_eq!(metrics.values(&fast.queries[0]).expect("a value")[0].value, 2000);
            clock.advance(MAX_AGE);
        }
        let mut requested = server.0.lock().clone();
        requested.sort();
        assert_eq!(requested, ["fast", "fast", "slow"]);
    }
}
