//! Handles one request: finds its route, checks it, and forwards it or returns an error response.

use crate::body::SharedBody;
use crate::forward::{Upstream, UpstreamRequest};
use crate::headers::{self, ClientInfo};
use crate::http1::UpstreamBody;
use crate::metrics::{Metrics, RouteLabels, RouteSeries};
use crate::path;
use crate::rewrite;
use crate::routes::{RouteMatch, Table, Target};
use crate::tls::Certificates;
use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION};
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use kybern_api::ingress::PathRegex;
use smol_str::SmolStr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

pub use crate::headers::ClientConnection;

/// The body of a response: either a backend's body or a short message from the proxy.
pub(crate) type ResponseBody = Either<UpstreamBody, Full<Bytes>>;

pub(crate) fn streamed_body(body: UpstreamBody) -> ResponseBody {
    Either::Left(body)
}

/// An error response from the proxy itself.
#[derive(Debug, Clone)]
pub(crate) struct ErrorResponse {
    status: StatusCode,
    text: &'static str,
}

impl ErrorResponse {
    pub(crate) fn new(status: StatusCode, text: &'static str) -> Self {
        Self { status, text }
    }
    pub(crate) fn too_large() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large")
    }
    pub(crate) fn unsendable(error: &http::Error) -> Self {
        tracing::debug!("cannot forward a request: {error}");
        Self::new(StatusCode::BAD_REQUEST, "the request cannot be forwarded")
    }
}

impl From<ErrorResponse> for Response<ResponseBody> {
    fn from(error: ErrorResponse) -> Self {
        let text = format!("{}: {}\n", error.status, error.text);
        let mut response = Response::new(Either::Right(Full::from(text)));
        *response.status_mut() = error.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        response
    }
}

/// The proxy. Its routing table can be replaced while requests are in progress.
#[derive(Debug)]
pub struct Proxy {
    table: ArcSwap<Table>,
    metrics: Arc<Metrics>,
    certificates: Arc<Certificates>,
    upstream: Upstream,
    /// The HTTPS port to which plain HTTP requests are redirected.
    tls_port: u16,
}

/// The host that a request asks for.
struct RequestHost {
    /// The host and port as the client sent them. `None` for an HTTP/1.0 request without a host.
    raw: Option<HeaderValue>,
    /// The host in lower case, without the port.
    host: String,
}

impl Proxy {
    /// Creates a proxy without routes. Upgraded connections end when `cancel` is cancelled.
    pub fn new(
        certificates: Arc<Certificates>,
        tls_port: u16,
        metrics: Arc<Metrics>,
        cancel: CancellationToken,
    ) -> Self {
        Self { table: ArcSwap::default(), metrics, certificates, upstream: Upstream::new(cancel), tls_port }
    }
    /// Replaces the routes.
    pub fn set_routes(&self, table: Table) {
        let old_table = self.table.swap(Arc::new(table));
        self.metrics.remove_stale_routes(old_table.route_labels(), &self.table.load().route_labels().collect());
    }

    /// Returns the current routes.
    pub(crate) fn routes(&self) -> Arc<Table> {
        self.table.load_full()
    }
    /// Returns the namespace that owns a host.
    pub(crate) fn namespace_of(&self, host: &str) -> Option<SmolStr> {
        self.table.load().namespace_of(&host.to_ascii_lowercase()).cloned()
    }

    /// Handles a request.
    pub(crate) async fn serve(&self, request: Request<Incoming>, client_info: &ClientInfo) -> Response<ResponseBody> {
        let started_at = tokio::time::Instant::now();
        let access_log = tracing::enabled!(target: "access", tracing::Level::DEBUG).then(|| {
            let host = request.headers().get(HOST).and_then(|h| h.to_str().ok()).unwrap_or_default();
            (request.method().clone(), request.uri().clone(), host.to_owned())
        });
        let table = self.table.load_full();
        let mut target = None;
        let response =
            self.route_and_forward(request, client_info, &table, &mut target).await.unwrap_or_else(Into::into);
        let (status, took) = (response.status().as_u16(), started_at.elapsed());
        match target {
            Some(target) => self.metrics.observe(&target.route, &target.series, status, took),
            None => self.metrics.observe(&RouteLabels::default(), &RouteSeries::default(), status, took),
        }
        if let Some((method, uri, host)) = access_log {
            let client = client_info.connection.client;
            tracing::debug!(target: "access", %client, %method, host, %uri, status, ?took);
        }
        response
    }

    /// Handles a request and sets `matched_target` to the target of its route, even if the request fails.
    async fn route_and_forward<'a>(
        &self,
        mut request: Request<Incoming>,
        client_info: &ClientInfo,
        table: &'a Table,
        matched_target: &mut Option<&'a Target>,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let requested_host = request_host(&request)?;
        if request.method() == Method::CONNECT {
            return Err(ErrorResponse::new(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
        }
        if headers::has_unsupported_coding(request.headers()) {
            return Err(ErrorResponse::new(StatusCode::NOT_IMPLEMENTED, "the transfer coding is not supported"));
        }
        let decoded_path = path::normalize(request.uri().path());
        check_unambiguous(&decoded_path)?;
        let (target, path_regex) = match table.find(&requested_host.host, &decoded_path) {
            RouteMatch::Target(target, path_regex) => (target, path_regex),
            RouteMatch::NoService => {
                return Err(ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "the backend is not a Service"));
            }
            RouteMatch::PathTooLong => {
                return Err(ErrorResponse::new(StatusCode::URI_TOO_LONG, "the path is too long"));
            }
            RouteMatch::NotFound => {
                return Err(ErrorResponse::new(StatusCode::NOT_FOUND, "no Ingress serves this host and path"));
            }
        };
        *matched_target = Some(target);
        check_access(target, client_info)?;
        if !client_info.connection.tls
            && target.settings.ssl_redirect
            && self.certificates.find(&requested_host.host).is_some()
        {
            return self.redirect_to_https(&requested_host, request.uri());
        }
        check_content_length(&request, target)?;
        let path = upstream_path(request.uri(), &decoded_path, target, path_regex)?;
        let upgrade = headers::requested_upgrade(request.version(), request.headers());
        let upgrade = upgrade.map(|protocol| (protocol, hyper::upgrade::on(&mut request)));
        let (head, body) = request.into_parts();
        let body = SharedBody::new(body, target.settings.max_body_size);
        self.upstream
            .send(UpstreamRequest { target, head, host: requested_host.raw, path, body, client_info, upgrade })
            .await
    }

    fn redirect_to_https(
        &self,
        requested_host: &RequestHost,
        uri: &Uri,
    ) -> Result<Response<ResponseBody>, ErrorResponse> {
        let port = if self.tls_port == 443 { String::new() } else { format!(":{}", self.tls_port) };
        let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let location = HeaderValue::try_from(format!("https://{}{port}{path}", requested_host.host));
        let location = location.map_err(|e| ErrorResponse::unsendable(&e.into()))?;
        let mut response: Response<ResponseBody> =
            ErrorResponse::new(StatusCode::PERMANENT_REDIRECT, "use HTTPS").into();
        response.headers_mut().insert(LOCATION, location);
        Ok(response)
    }
}

/// Returns the requested host, from the request's URI or else from its `Host` header. Several `Host` headers are an
/// error.
fn request_host(request: &Request<Incoming>) -> Result<RequestHost, ErrorResponse> {
    let bad_request = |text| ErrorResponse::new(StatusCode::BAD_REQUEST, text);
    let mut host_headers = request.headers().get_all(HOST).into_iter();
    let header = host_headers.next();
    if host_headers.next().is_some() {
        return Err(bad_request("the request has several Host headers"));
    }
    let authority = match (request.uri().authority(), header) {
        (Some(authority), _) => authority.clone(),
        (None, Some(header)) => {
            Authority::try_from(header.as_bytes()).map_err(|_| bad_request("the Host header is malformed"))?
        }
        (None, None) if request.version() == Version::HTTP_10 => {
            return Ok(RequestHost { raw: None, host: String::new() });
        }
        (None, None) => return Err(bad_request("the request has no Host header")),
    };
    if authority.as_str().contains('@') {
        return Err(bad_request("the Host header is malformed"));
    }
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let raw = match request.uri().authority() {
        // An authority is a valid header value, so this cannot fail.
        Some(_) => HeaderValue::from_str(authority.as_str()).ok(),
        None => header.cloned(),
    };
    Ok(RequestHost { raw, host })
}

fn check_unambiguous(decoded_path: &str) -> Result<(), ErrorResponse> {
    match path::is_ambiguous(decoded_path) {
        true => Err(ErrorResponse::new(StatusCode::BAD_REQUEST, "the path is ambiguous")),
        false => Ok(()),
    }
}

/// Rejects a request that must not reach its target.
fn check_access(target: &Target, client_info: &ClientInfo) -> Result<(), ErrorResponse> {
    // Browsers reuse a connection for all hosts that its certificate covers. After a 421 they open a new one.
    if client_info.tls_namespace.as_ref().is_some_and(|namespace| *namespace != target.namespace) {
        return Err(ErrorResponse::new(StatusCode::MISDIRECTED_REQUEST, "this connection is for another host"));
    }
    if target.settings.denies_all {
        let text = "the Ingress has an access rule that cannot be applied; see its events";
        return Err(ErrorResponse::new(StatusCode::FORBIDDEN, text));
    }
    Ok(())
}

/// Rejects a request if its Content-Length exceeds the limit, without reading the body.
fn check_content_length(request: &Request<Incoming>, target: &Target) -> Result<(), ErrorResponse> {
    let length =
        request.headers().get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()).and_then(|v| v.parse::<u64>().ok());
    match (length, target.settings.max_body_size) {
        (Some(length), Some(limit)) if length > limit => Err(ErrorResponse::too_large()),
        _ => Ok(()),
    }
}

/// Returns the path and query for the backend: unchanged, unless the path is rewritten.
fn upstream_path(
    uri: &Uri,
    decoded_path: &str,
    target: &Target,
    path_regex: Option<&PathRegex>,
) -> Result<PathAndQuery, ErrorResponse> {
    let original = || uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    let Some(rewrite_target) = &target.settings.rewrite_target else { return Ok(original()) };
    let mut path = rewrite::rewrite_path(rewrite_target, path_regex, decoded_path);
    // A capture group can turn a part of a segment into a dot segment: `/static..` becomes `/public/..`.
    check_unambiguous(&path::normalize(path.split('?').next().unwrap_or_default()))?;
    if let Some(query) = uri.query() {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(query);
    }
    PathAndQuery::try_from(path).map_err(|e| ErrorResponse::unsendable(&e.into()))
}
