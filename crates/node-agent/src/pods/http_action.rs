//! Sends the HTTP requests for probes and lifecycle hooks. Certificates are not verified, as in Kubernetes.

use super::handlers::{HandlerError, HandlerTarget, dial, join_host_port};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::HTTPGetAction;
use kybern_client::http::insecure_tls_config;
use rustls::pki_types::ServerName;
use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// The maximum number of same-host redirects to follow.
const MAX_REDIRECTS: usize = 10;
/// The number of bytes of a response's body that a warning quotes.
const MAX_QUOTED_BYTES: usize = 1024;
const USER_AGENT: &str = kybern_api::release::PROBE_USER_AGENT;
const TIMEOUT_MESSAGE: &str = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";

/// The URL of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProbeUrl {
    tls: bool,
    host: String,
    port: u16,
    path: String,
}

impl fmt::Display for ProbeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tls, host, port, path } = self;
        write!(f, "{}://{}{path}", if *tls { "https" } else { "http" }, join_host_port(host, *port))
    }
}

/// The outcome of one HTTP request.
#[derive(Debug, PartialEq, Eq)]
enum HttpOutcome {
    Success,
    Failure(u16),
    /// A redirect to the same host.
    Redirect(ProbeUrl),
    /// Any other response with a 3xx status code, with the start of its body.
    UnfollowedRedirect(Vec<u8>),
}

/// Sends a GET request to the container. Status codes from 200 to 399 count as success. Returns a warning for a
/// redirect that is not followed, such as one to another host.
///
/// # Errors
/// When the port is invalid, the request fails or times out, or the status code is not between 200 and 399.
pub async fn get(
    target: &HandlerTarget,
    action: &HTTPGetAction,
    timeout: Duration,
) -> Result<Option<String>, HandlerError> {
    match send(target, action, timeout).await? {
        HttpOutcome::Failure(status) => Err(format!("HTTP probe failed with statuscode: {status}").into()),
        HttpOutcome::UnfollowedRedirect(body) => {
            Ok(Some(format!("Probe terminated redirects, Response body: {}", String::from_utf8_lossy(&body))))
        }
        HttpOutcome::Success | HttpOutcome::Redirect(_) => Ok(None),
    }
}

/// Sends the GET request of a lifecycle hook. Unlike a probe, a hook succeeds with any status code.
///
/// # Errors
/// When the port is invalid, or the request fails or times out.
pub async fn call_hook(target: &HandlerTarget, action: &HTTPGetAction, timeout: Duration) -> Result<(), HandlerError> {
    send(target, action, timeout).await.map(drop)
}

async fn send(target: &HandlerTarget, action: &HTTPGetAction, timeout: Duration) -> Result<HttpOutcome, HandlerError> {
    let url = ProbeUrl {
        tls: action.scheme.as_deref() == Some("HTTPS"),
        host: action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(&target.ip).to_owned(),
        port: target.port(&action.port)?,
        path: absolute_path(action.path.as_deref().unwrap_or_default()),
    };
    let timeout_error = request_error(&url, TIMEOUT_MESSAGE);
    Ok(tokio::time::timeout(timeout, follow_redirects(url, action)).await.unwrap_or(Err(timeout_error))?)
}

/// Returns the error message for a request that got no response.
fn request_error(url: &ProbeUrl, reason: &str) -> String {
    format!("Get \"{url}\": {reason}")
}

async fn follow_redirects(mut url: ProbeUrl, action: &HTTPGetAction) -> Result<HttpOutcome, String> {
    for _ in 0..=MAX_REDIRECTS {
        match send_request(&url, action).await.map_err(|reason| request_error(&url, &reason))? {
            HttpOutcome::Redirect(next) => url = next,
            outcome => return Ok(outcome),
        }
    }
    Err(request_error(&url, &format!("stopped after {MAX_REDIRECTS} redirects")))
}

fn absolute_path(text: &str) -> String {
    if text.starts_with('/') { text.to_owned() } else { format!("/{text}") }
}

fn build_request(url: &ProbeUrl, action: &HTTPGetAction) -> Result<http::Request<Empty<bytes::Bytes>>, String> {
    let mut request = http::Request::get(&url.path);
    let headers = || action.http_headers.iter().flatten();
    for header in headers() {
        request = request.header(&header.name, &header.value);
    }
    let has_header = |name: &str| headers().any(|header| header.name.eq_ignore_ascii_case(name));
    if !has_header("host") {
        request = request.header("Host", join_host_port(&url.host, url.port));
    }
    if !has_header("user-agent") {
        request = request.header("User-Agent", USER_AGENT);
    }
    if !has_header("accept") {
        request = request.header("Accept", "*/*");
    }
    request.header("Connection", "close").body(Empty::new()).map_err(|e| e.to_string())
}

async fn send_request(url: &ProbeUrl, action: &HTTPGetAction) -> Result<HttpOutcome, String> {
    let request = build_request(url, action)?;
    let tcp = dial(&url.host, url.port).await?;
    if !url.tls {
        return send_over(tcp, request, url).await;
    }
    let name = ServerName::try_from(url.host.clone()).map_err(|e| e.to_string())?;
    let tls = TlsConnector::from(INSECURE_TLS_CONFIG.clone()).connect(name, tcp).await.map_err(|e| e.to_string())?;
    send_over(tls, request, url).await
}

async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: http::Request<Empty<bytes::Bytes>>,
    url: &ProbeUrl,
) -> Result<HttpOutcome, String> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|e| e.to_string())?;
    // The connection's task is aborted on drop, including when the probe times out.
    let _driver = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let response = sender.send_request(request).await;
    let response = response.map_err(|e| if e.is_incomplete_message() { "EOF".into() } else { e.to_string() })?;
    let mut outcome =
        classify_response(response.status().as_u16(), response.headers().get(http::header::LOCATION), url);
    let mut body = response.into_body();
    if let HttpOutcome::UnfollowedRedirect(quoted) = &mut outcome {
        while quoted.len() < MAX_QUOTED_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            quoted.extend(frame.into_data().unwrap_or_default());
        }
        quoted.truncate(MAX_QUOTED_BYTES);
    } else {
        // Reading part of the body avoids a connection reset that the server could report as an error.
        let _ = body.frame().await;
    }
    Ok(outcome)
}

fn classify_response(status: u16, location: Option<&http::HeaderValue>, url: &ProbeUrl) -> HttpOutcome {
    if !(200..400).contains(&status) {
        return HttpOutcome::Failure(status);
    }
    let is_redirect = matches!(status, 301 | 302 | 303 | 307 | 308);
    let location = location.filter(|_| is_redirect).and_then(|l| l.to_str().ok());
    match location.and_then(|l| resolve_location(l, url)) {
        Some(next) if next.host == url.host => HttpOutcome::Redirect(next),
        _ if status >= 300 => HttpOutcome::UnfollowedRedirect(Vec::new()),
        _ => HttpOutcome::Success,
    }
}

/// Returns the URL in a `Location` header. None if it is invalid.
fn resolve_location(location: &str, from: &ProbeUrl) -> Option<ProbeUrl> {
    let uri: http::Uri = location.parse().ok()?;
    let path = absolute_path(uri.path_and_query().map_or("/", |p| p.as_str()));
    let Some(authority) = uri.authority() else { return Some(ProbeUrl { path, ..from.clone() }) };
    let tls = uri.scheme_str() == Some("https");
    let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
    Some(ProbeUrl { tls, host: authority.host().trim_matches(['[', ']']).to_owned(), port, path })
}

/// Probes only check that the server responds; they do not verify its identity.
static INSECURE_TLS_CONFIG: LazyLock<Arc<rustls::ClientConfig>> = LazyLock::new(|| insecure_tls_config(&[]));

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn probe_url() -> ProbeUrl {
        ProbeUrl { tls: false, host: "10.0.0.1".into(), port: 80, path: "/".into() }
    }

    #[test]
    fn responses_are_classified() {
        let header = |l: &'static str| Some(http::HeaderValue::from_static(l));
        for (status, location, expected) in [
            (200, None, HttpOutcome::Success),
            (399, None, HttpOutcome::UnfollowedRedirect(Vec::new())),
            (400, None, HttpOutcome::Failure(400)),
            (503, header("/x"), HttpOutcome::Failure(503)),
            (302, None, HttpOutcome::UnfollowedRedirect(Vec::new())),
            (301, header("https://other/"), HttpOutcome::UnfollowedRedirect(Vec::new())),
            (302, header("/next?a=b"), HttpOutcome::Redirect(ProbeUrl { path: "/next?a=b".into(), ..probe_url() })),
            (301, header("https://10.0.0.1/"), HttpOutcome::Redirect(ProbeUrl { tls: true, port: 443, ..probe_url() })),
        ] {
            assert_eq!(classify_response(status, location.as_ref(), &probe_url()), expected, "{status} {location:?}");
        }
    }

    /// Starts a server that replies to each connection with the next response. Its task returns the received requests.
    async fn server(responses: Vec<&'static str>) -> (u16, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(async move {
            let mut requests = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 2048];
                let n = stream.read(&mut buffer).await.unwrap();
                requests.push(String::from_utf8_lossy(&buffer[..n]).into_owned());
                stream.write_all(format!("HTTP/1.1 {response}\r\nContent-Length: 0\r\n\r\n").as_bytes()).await.unwrap();
            }
            requests
        });
        (port, task)
    }

    fn target(port: u16) -> (HandlerTarget, HTTPGetAction) {
        let container = kybern_json::from_value(json!({"name": "c"})).unwrap();
        let action = json!({"port": port, "path": "p", "httpHeaders": [{"name": "X-A", "value": "b"}]});
        (HandlerTarget { id: "c".into(), ip: "127.0.0.1".into(), container }, kybern_json::from_value(action).unwrap())
    }

    #[tokio::test]
    async fn a_redirect_on_the_same_host_is_followed() {
        let (port, requests) = server(vec!["302 Found\r\nLocation: /next", "500 Sorry"]).await;
        let (target, action) = target(port);
        let error = get(&target, &action, Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.to_string(), "HTTP probe failed with statuscode: 500");
        let requests = requests.await.unwrap();
        assert!(requests[0].starts_with("GET /p HTTP/1.1\r\n") && requests[1].starts_with("GET /next HTTP/1.1\r\n"));
        let first = requests[0].to_ascii_lowercase();
        assert!(first.contains("x-a: b\r\n") && first.contains("user-agent: kube-probe/1.37\r\n"), "{first}");
    }

    #[tokio::test]
    async fn the_error_for_a_failed_request_contains_the_url() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (target, action) = target(port);
        let prefix = format!("Get \"http://127.0.0.1:{port}/p\"");
        let timeout_error = get(&target, &action, Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(timeout_error.to_string(), format!("{prefix}: {TIMEOUT_MESSAGE}"));
        // This port is bound but not listening, so connections are refused. Releasing it instead would let another test
        // reuse it.
        let closed_socket = tokio::net::TcpSocket::new_v4().unwrap();
        closed_socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = closed_socket.local_addr().unwrap().port();
        let (target, action) = self::target(port);
        let prefix = format!("Get \"http://127.0.0.1:{port}/p\"");
        let connect_error = get(&target, &action, Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(
            connect_error.to_string(),
            format!("{prefix}: dial tcp 127.0.0.1:{port}: connect: connection refused")
        );
    }

    #[test]
    fn ipv6_addresses_have_brackets_in_urls_and_headers() {
        let url = ProbeUrl { host: "fd42::5".into(), ..probe_url() };
        assert_eq!(url.to_string(), "http://[fd42::5]:80/");
        assert_eq!(build_request(&url, &HTTPGetAction::default()).unwrap().headers()["host"], "[fd42::5]:80");
        assert_eq!(resolve_location("http://[fd42::5]/", &url), Some(url));
    }

    #[tokio::test]
    async fn a_hook_succeeds_with_any_status_code() {
        let (port, _requests) = server(vec!["404 Not Found"]).await;
        let (target, action) = target(port);
        assert_eq!(call_hook(&target, &action, Duration::from_secs(5)).await, Ok(()));
    }
}
