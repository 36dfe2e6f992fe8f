//! Sends a request to one of its Service's endpoints, and retries with another endpoint if that is safe.

use crate::backend::{Protocol, cookie_value};
use crate::body::SharedBody;
use crate::headers::{self, ClientInfo};
use crate::http1::{Http1Pool, UpstreamBody};
use crate::http2::Http2Pool;
use crate::proxy::{ErrorResponse, ResponseBody, streamed_body};
use crate::routes::Target;
use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, request};
use http_body::Body;
use hyper_util::rt::TokioIo;
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Timeout for connecting to an endpoint. It is short because pods are on the cluster network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds on the number of attempts per request. If there is only one endpoint, it is tried twice, because the first
/// attempt may hit an idle connection that has just been closed.
const ATTEMPTS: std::ops::RangeInclusive<usize> = 2..=3;

/// The connections to endpoints.
#[derive(Debug)]
pub(crate) struct Upstream {
    http1: Arc<Http1Pool>,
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
        let http1 = Http1Pool::new(CONNECT_TIMEOUT, cancel.clone());
        let http2 = Http2Pool::new(CONNECT_TIMEOUT, cancel.clone());
        Self { http1, http2, tunnels: TaskTracker::new(), cancel }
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
    ) -> Result<Response<UpstreamBody>, AttemptError> {
        let request = upstream_request
            .build_for_endpoint(endpoint, protocol)
            .map_err(|e| AttemptError::fatal(ErrorResponse::unsendable(&e)))?;
        let response_future = pin!(async {
            let result = if protocol.is_http2() {
                let result = self.http2.send(endpoint, protocol.is_tls(), request).await;
                result.map(|response| response.map(UpstreamBody::from))
            } else {
                self.http1.send(endpoint, protocol.is_tls(), request).await
            };
            result.map_err(|e| AttemptError::retryable(&e, e.is_unsent()))
        });
        match with_idle_timeout(response_future, upstream_request).await {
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
        mut response: Response<UpstreamBody>,
        upgrade: Option<(HeaderValue, hyper::upgrade::OnUpgrade)>,
    ) -> Response<ResponseBody> {
        if headers::has_unsupported_coding(response.headers()) {
            return ErrorResponse::new(StatusCode::BAD_GATEWAY, "the backend used an unsupported transfer coding")
                .into();
        }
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
        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.head.method.clone();
        // hyper consumes the headers, and a retry needs them again.
        *request.headers_mut() = self.head.headers.clone();
        if protocol.is_http2() {
            // In HTTP/2, the URI's authority is the host that the client requested, not the endpoint's address.
            let authority = match &self.host {
                Some(host) => Authority::try_from(host.as_bytes())?,
                None => Authority::try_from(endpoint.to_string())?,
            };
            let scheme = if protocol.is_tls() { Scheme::HTTPS } else { Scheme::HTTP };
            let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(self.path.clone());
            *request.uri_mut() = uri.build()?;
            *request.version_mut() = Version::HTTP_2;
            request.headers_mut().remove(HOST);
            return Ok(request);
        }
        // A new request's URI is `/`. An empty path also reads as `/`, but would be sent empty.
        if self.path.as_str() != "/" {
            *request.uri_mut() = Uri::from(self.path.clone());
        }
        // Without this header, hyper sends a GET or HEAD request without its body if the length is unknown.
        if !self.body.is_end_stream()
            && self.body.size_hint().exact().is_none()
            && !request.headers().contains_key(CONTENT_LENGTH)
        {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if self.host.is_none() {
            request.headers_mut().insert(HOST, HeaderValue::try_from(endpoint.to_string())?);
        }
        Ok(request)
    }
}

/// Reasons why a request to an endpoint fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The connection failed, so nothing was sent.
    #[error("cannot connect")]
    Connect(#[from] std::io::Error),
    /// The HTTP handshake failed, so nothing was sent.
    #[error("the HTTP handshake failed")]
    Handshake(#[source] hyper::Error),
    /// The connection failed, possibly after the request was sent.
    #[error("the connection failed")]
    Send(#[source] hyper::Error),
}

impl SendError {
    /// Returns true if the request was certainly not sent.
    fn is_unsent(&self) -> bool {
        match self {
            Self::Connect(_) | Self::Handshake(_) => true,
            Self::Send(e) => e.is_canceled(),
        }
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

/// Awaits `response_future`. Returns `None` if the route's timeout passes without a response and without progress in
/// sending the request's body.
async fn with_idle_timeout<T>(
    mut response_future: impl Future<Output = T> + Unpin,
    request: &UpstreamRequest<'_>,
) -> Option<T> {
    loop {
        if let Ok(result) = tokio::time::timeout(request.target.settings.timeout, &mut response_future).await {
            return Some(result);
        }
        if !request.body.take_progress() {
            return None;
        }
    }
}

/// Returns the name of a target's session cookie. Each Service in an Ingress gets a different name.
fn cookie_name(target: &Target) -> String {
    let key = format!("{} {:?}", target.route.ingress, target.service);
    format!("kybern-{}", hex::encode(&Sha256::digest(key)[..4]))
}

fn set_session_cookie(response: &mut Response<UpstreamBody>, name: &str, endpoint: &SocketAddr, tls: bool) {
    let secure = if tls { "; Secure" } else { "" };
    let text = format!("{name}={}; Path=/; HttpOnly; SameSite=Lax{secure}", cookie_value(endpoint));
    // The value consists of valid characters, so this cannot fail.
    if let Ok(value) = HeaderValue::from_str(&text) {
        response.headers_mut().append(SET_COOKIE, value);
    }
}
