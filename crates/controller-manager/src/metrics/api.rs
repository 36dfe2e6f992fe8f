//! Fetches metrics in the background when a plan needs them, and caches them.
//!
//! Nothing is measured unless an autoscaler needs it. If the autoscaler's plan finds no fresh metrics in the cache, it
//! requests them and runs again a moment later. Each request has its own task, so a slow metrics server delays only the
//! autoscalers that use it. The API server limits the size of each response. The tasks end when the client is dropped.

use super::resource::{self, PodMetrics};
use super::{MetricQuery, MetricValue, Metrics, MetricsClient, MetricsRequest, NoMetrics, Sample, custom};
use futures::StreamExt;
use kybern_api::meta::selector::Selector;
use kybern_client::transport::{AggregatedResources, Transport};
use kybern_supervise::catch_panic;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Maximum age of cached metrics. It is shorter than the interval at which an autoscaler is evaluated, so that each
/// evaluation gets fresh metrics.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Maximum number of queries that are in progress for one autoscaler.
const MAX_CONCURRENT_QUERIES: usize = 8;
/// Maximum duration of all queries for one autoscaler together, which limits the age of the first response. It exceeds
/// the API server's timeout for one request, whose error message is more specific.
const FETCH_TIMEOUT: Duration = Duration::from_secs(35);
/// The error for a metric whose request panicked or exceeded [`FETCH_TIMEOUT`].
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
        let namespace = request.namespace.as_str();
        let mut fetches = Vec::new();
        for query in &request.queries {
            fetches.push(async move { (query.clone(), custom::fetch(transport, discovery, namespace, query).await) });
        }
        let results = futures::stream::iter(fetches).buffer_unordered(MAX_CONCURRENT_QUERIES);
        let values = results.take_until(tokio::time::sleep(FETCH_TIMEOUT)).collect::<HashMap<_, _>>();
        let pods = async {
            if !request.needs_resources {
                return None;
            }
            tokio::time::timeout(FETCH_TIMEOUT, resource::fetch(transport, namespace)).await.ok()
        };
        let (pods, values) = tokio::join!(pods, values);
        Self { pods, values }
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
    Fetched(Arc<dyn Metrics>),
}

/// A client for the resource, custom and external metrics APIs.
pub struct MetricsApi {
    transport: Arc<dyn Transport>,
    discovery: watch::Receiver<Arc<AggregatedResources>>,
    /// Ends all tasks.
    cancel: CancellationToken,
    /// Autoscalers with the same request share an entry, such as all those in a namespace that use only CPU and memory.
    cache: Arc<Mutex<HashMap<MetricsRequest, CacheEntry>>>,
}

impl MetricsApi {
    /// Creates a client. The identity of `transport` needs the autoscaler's role. `discovery` determines the version of
    /// the custom metrics API.
    pub fn new(transport: Arc<dyn Transport>, discovery: watch::Receiver<Arc<AggregatedResources>>) -> Self {
        Self { transport, discovery, cancel: CancellationToken::new(), cache: Arc::default() }
    }

    /// Starts the task that requests the metrics, caches them, and removes them when they expire.
    fn spawn_fetch(&self, request: MetricsRequest) {
        let (transport, cache) = (self.transport.clone(), self.cache.clone());
        let discovery = self.discovery.borrow().clone();
        tokio::spawn(self.cancel.clone().run_until_cancelled_owned(async move {
            let fetch = Responses::fetch(transport.as_ref(), &discovery, &request);
            // A panic must also store a response. Otherwise these metrics would never be requested again.
            let responses = catch_panic("pod-metrics", fetch).await.unwrap_or_default();
            cache.lock().insert(request.clone(), CacheEntry::Fetched(Arc::new(responses)));
            tokio::time::sleep(MAX_AGE).await;
            cache.lock().remove(&request);
        }));
    }
}

impl Drop for MetricsApi {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

impl MetricsClient for MetricsApi {
    fn cached(&self, request: &MetricsRequest) -> Option<Arc<dyn Metrics>> {
        if !request.needs_resources && request.queries.is_empty() {
            return Some(Arc::new(NoMetrics));
        }
        let mut cache = self.cache.lock();
        match cache.get(request) {
            Some(CacheEntry::Fetched(responses)) => Some(Arc::clone(responses)),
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

    fn start() -> (Arc<MetricsServer>, MetricsApi) {
        let server = Arc::new(MetricsServer::default());
        let api = MetricsApi::new(server.clone(), watch::channel(Arc::default()).1);
        (server, api)
    }

    /// Lets the tasks run until they all wait. Time must be paused.
    async fn run_tasks() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_metric_is_requested_once_and_delays_no_other_request() {
        let (server, api) = start();
        let (slow, fast) = (request("slow"), request("fast"));
        for _ in 0..2 {
            assert!(api.cached(&slow).is_none() && api.cached(&fast).is_none());
            run_tasks().await;
            let metrics = api.cached(&fast).expect("the metrics");
            assert_eq!(metrics.values(&fast.queries[0]).expect("a value")[0].value, 2000);
            tokio::time::sleep(MAX_AGE).await;
        }
        let mut requested = server.0.lock().clone();
        requested.sort();
        assert_eq!(requested, ["fast", "fast", "slow"]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_queries_share_one_timeout_and_unused_responses_are_removed() {
        let (_, api) = start();
        let mut mixed = request("fast");
        mixed.queries.extend(vec![request("slow").queries.remove(0); 3 * MAX_CONCURRENT_QUERIES]);
        assert!(api.cached(&mixed).is_none());
        tokio::time::sleep(FETCH_TIMEOUT).await;
        run_tasks().await;
        let metrics = api.cached(&mixed).expect("the metrics");
        assert!(metrics.values(&mixed.queries[0]).is_ok());
        assert_eq!(metrics.values(&mixed.queries[1]).unwrap_err(), NO_RESPONSE);
        tokio::time::sleep(MAX_AGE).await;
        assert!(api.cache.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_client_ends_its_requests() {
        let (server, api) = start();
        assert!(api.cached(&request("slow")).is_none());
        run_tasks().await;
        drop(api);
        run_tasks().await;
        assert_eq!(Arc::strong_count(&server), 1);
    }
}
