//! Sends a request to one of its Service's endpoints, and retries with another endpoint if that is safe.

use crate::backend::{Protocol, cookie_value};
use crate::body::SharedBody;
use crate::headers::{self, ClientInfo};
use crate::http2::Http2Pool;
use crate::proxy::{ErrorResponse, ResponseBody, streamed_body};
use crate::routes::Target;
use http::header::{HOST, SET_COOKIE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, request};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kybern_client::http::{Connector, insecure_tls_config};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Timeout for connecting to an endpoint. It is short because pods are on the cluster network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection to an endpoint stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of idle connections per endpoint.
const MAX_IDLE_CONNECTIONS: usize = 32;
/// Bounds on the number of attempts per request. If there is only one endpoint, it is tried twice, because the first
/// attempt may hit an idle connection that has just been closed.
const ATTEMPTS: std::ops::RangeInclusive<usize> = 2..=3;

/// The connections to endpoints.
#[derive(Debug)]
pub(crate) struct Upstream {
    http1: Client<HttpConnector, SharedBody>,
    https: Client<Connector, SharedBody>,
    http2: Http2Pool,
    tunnels: TaskTracker,
    cancel: CancellationToken,
}

/// A request that can be sent to any endpoint.
pub(crate) struct UpstreamRequest<'a> {
    pub(crate) target: &'a Target,
    pub(crate) head: request::Parts,
    /// The host as the client sent it. It is forwarded in `Host` and `X-Forwarded-Host`.
    pub(crate) host: Option<HeaderValue>,
    pub(crate) path: PathAndQuery,
    pub(crate) body: SharedBody,
    pub(crate) client_info: &'a ClientInfo,
    /// If the client asked for an upgrade: the requested protocol, and the future that yields the client's connection.
    pub(crate) upgrade: Option<(HeaderValue, hyper::upgrade::OnUpgrade)>,
}

impl Upstream {
    /// Creates the connection pools. Upgraded connections end when `cancel` is cancelled.
    pub(crate) fn new(cancel: CancellationToken) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS);
        let https = builder.build(Connector::new(insecure_tls_config(&[b"http/1.1"])));
        let (http1, http2) = (builder.build(connector), Http2Pool::new(CONNECT_TIMEOUT, cancel.clone()));
        Self { http1, https, http2, tunnels: TaskTracker::new(), cancel }
    }

    /// Sends a request and returns the backend's response.
    ///
    /// # Errors
    /// If the request cannot be forwarded. The error is the response to send to the client.
    pub(crate) async fn send(
        &self,
        mut upstream_request: UpstreamRequest<'_>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let target = upstream_request.target;
        let endpoints = target.backend.endpoints();
        let endpoint_count = endpoints.addresses.len();
        let session_cookie_name = target.settings.sticky_sessions.then(|| cookie_name(target));
        let session_cookie =
            session_cookie_name.as_ref().and_then(|name| headers::cookie(&upstream_request.head.headers, name));
        let sticky_index =
            session_cookie.and_then(|value| endpoints.addresses.iter().position(|a| self::cookie_value(a) == value));
        let first_index = sticky_index.unwrap_or_else(|| target.backend.next_endpoint_index(endpoint_count));
        let protocol = target.settings.protocol.unwrap_or(endpoints.protocol);
        let upgrade_protocol = upstream_request.upgrade.as_ref().map(|(protocol, _)| protocol.clone());
        headers::prepare_request(
            &mut upstream_request.head,
            upstream_request.host.as_ref(),
            upstream_request.client_info,
            upgrade_protocol.as_ref(),
        );
        let mut error_response =
            ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoint");
        let attempts = if endpoint_count == 0 { 0 } else { endpoint_count.clamp(*ATTEMPTS.start(), *ATTEMPTS.end()) };
        for attempt in 0..attempts {
            let endpoint = endpoints.addresses[(first_index + attempt) % endpoint_count];
            match self.send_to_endpoint(&upstream_request, endpoint, protocol).await {
                Ok(mut response) => {
                    let has_valid_cookie = sticky_index.is_some() && attempt == 0;
                    if let Some(name) = session_cookie_name.filter(|_| !has_valid_cookie) {
                        set_session_cookie(
                            &mut response,
                            &name,
                            &endpoint,
                            upstream_request.client_info.connection.tls,
                        );
                    }
                    return Ok(self.response_for_client(response, upstream_request.upgrade));
                }
                Err(failure) => {
                    let can_retry = failure.unsent || upstream_request.head.method.is_idempotent();
                    error_response = failure.error_response;
                    if failure.is_fatal || !can_retry || !upstream_request.body.is_replayable() {
                        break;
                    }
                }
            }
        }
        Err(error_response)
    }

    async fn send_to_endpoint(
        &self,
        upstream_request: &UpstreamRequest<'_>,
        endpoint: SocketAddr,
        protocol: Protocol,
    ) -> Result<Response<Incoming>, AttemptError> {
        let request = upstream_request
            .build_for_endpoint(endpoint, protocol)
            .map_err(|e| AttemptError::fatal(ErrorResponse::unsendable(&e)))?;
        let response_future = async {
            match protocol {
                Protocol::Http1 => {
                    self.http1.request(request).await.map_err(|e| AttemptError::retryable(&e, e.is_connect()))
                }
                Protocol::Https => {
                    self.https.request(request).await.map_err(|e| AttemptError::retryable(&e, e.is_connect()))
                }
                Protocol::H2c | Protocol::H2 => {
                    let result = self.http2.send(endpoint, protocol.is_tls(), request).await;
                    result.map_err(|e| AttemptError::retryable(&e, e.is_unsent()))
                }
            }
        };
        match with_idle_timeout(response_future, upstream_request.target.settings.timeout, &upstream_request.body).await
        {
            Some(Err(_)) if upstream_request.body.is_too_large() => {
                Err(AttemptError::fatal(ErrorResponse::too_large()))
            }
            Some(result) => result,
            None => Err(AttemptError::fatal(ErrorResponse::new(
                StatusCode::GATEWAY_TIMEOUT,
                "the backend did not respond in time",
            ))),
        }
    }

    /// Returns the response for the client. After an upgrade, starts a tunnel between the client and the backend.
    fn response_for_client(
        &self,
        mut response: Response<Incoming>,
        upgrade: Option<(HeaderValue, hyper::upgrade::OnUpgrade)>,
    ) -> Response<ResponseBody> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            headers::strip_hop_by_hop(response.headers_mut());
            *response.version_mut() = Version::default();
            return response.map(streamed_body);
        }
        let Some((_, client)) = upgrade else {
            return ErrorResponse::new(StatusCode::BAD_GATEWAY, "the backend switched protocols unexpectedly").into();
        };
        let backend = hyper::upgrade::on(&mut response);
        let tunnel = async move {
            let (client, backend) = tokio::try_join!(client, backend)?;
            let (mut client, mut backend) = (TokioIo::new(client), TokioIo::new(backend));
            tokio::io::copy_bidirectional(&mut client, &mut backend).await.map_err(Into::into)
        };
        let cancel = self.cancel.clone();
        self.tunnels.spawn(async move {
            let result: Option<Result<_, Box<dyn std::error::Error + Send + Sync>>> =
                cancel.run_until_cancelled(tunnel).await;
            if let Some(Err(e)) = result {
                tracing::debug!("an upgraded connection failed: {e}");
            }
        });
        response.map(streamed_body)
    }
}

impl UpstreamRequest<'_> {
    fn build_for_endpoint(&self, endpoint: SocketAddr, protocol: Protocol) -> Result<Request<SharedBody>, http::Error> {
        let (is_http2, scheme) = (protocol.is_http2(), if protocol.is_tls() { Scheme::HTTPS } else { Scheme::HTTP });
        // In HTTP/2, the URI's authority is the host that the client requested, not the endpoint's address.
        let authority = match self.host.as_ref().filter(|_| is_http2) {
            Some(host) => Authority::try_from(host.as_bytes())?,
            None => Authority::try_from(endpoint.to_string())?,
        };
        let version = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(self.path.clone()).build()?;
        let mut request =
            Request::builder().method(self.head.method.clone()).uri(uri).version(version).body(self.body.clone())?;
        *request.headers_mut() = self.head.headers.clone();
        if is_http2 {
            request.headers_mut().remove(HOST);
        }
        Ok(request)
    }
}

/// A failed attempt.
struct AttemptError {
    error_response: ErrorResponse,
    /// True if nothing reached the backend.
    unsent: bool,
    /// True if another endpoint would fail too, so that a retry is pointless.
    is_fatal: bool,
}

impl AttemptError {
    fn fatal(error_response: ErrorResponse) -> Self {
        Self { error_response, unsent: false, is_fatal: true }
    }
    fn retryable(error: &(dyn std::error::Error + 'static), unsent: bool) -> Self {
        tracing::debug!(unsent, error, "a request failed");
        let error_response = ErrorResponse::new(StatusCode::BAD_GATEWAY, "the backend cannot be reached");
        Self { error_response, unsent, is_fatal: false }
    }
}

/// Awaits `response_future`. Returns `None` if `idle_timeout` passes without a response and without progress in
/// sending the body.
async fn with_idle_timeout<T>(
    response_future: impl Future<Output = T>,
    idle_timeout: Duration,
    body: &SharedBody,
) -> Option<T> {
    let mut response_future = pin!(response_future);
    loop {
        tokio::select! {
            result = &mut response_future => return Some(result),
            () = tokio::time::sleep(idle_timeout) => if !body.take_progress() {
                return None;
            },
        }
    }
}

/// Returns the name of a target's session cookie. Each Service in an Ingress gets a different name.
fn cookie_name(target: &Target) -> String {
    let key = format!("{} {:?}", target.route.ingress, target.service);
    format!("kybern-{}", hex::encode(&Sha256::digest(key)[..4]))
}

fn set_session_cookie(response: &mut Response<Incoming>, name: &str, endpoint: &SocketAddr, tls: bool) {
    let secure = if tls { "; Secure" } else { "" };
    let text = format!("{name}={}; Path=/; HttpOnly; SameSite=Lax{secure}", cookie_value(endpoint));
    // The value consists of valid characters, so this cannot fail.
    if let Ok(value) = HeaderValue::from_str(&text) {
        response.headers_mut().append(SET_COOKIE, value);
    }
}
