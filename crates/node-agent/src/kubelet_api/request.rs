//! Authenticates and authorizes requests to the kubelet's API, and passes them to the handlers that also serve the API
//! server's node proxy.

use super::access::AccessChecker;
use crate::stream::{CHECKPOINT_PATH, ResponseBytes, StreamHandlers};
use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use kybern_api::attributes::UserInfo;
use kybern_api::error::{Reason, Status};
use kybern_stream::mux::ChannelError;
use kybern_wire::node::open::StreamTarget;
use kybern_wire::node::{Http, Logs, Opened};
use std::sync::Arc;

/// The path prefix of container logs.
const CONTAINER_LOGS: &str = "/containerLogs/";
/// Maps path prefixes to subresources of `nodes`, in the order in which the kubelet checks them. Permission for any one
/// of a path's subresources is enough.
static SUBRESOURCES: [(&str, &[&str]); 10] = [
    ("/configz", &["configz", "proxy"]),
    ("/flagz", &["configz", "proxy"]),
    ("/statusz", &["statusz"]),
    ("/healthz", &["healthz", "proxy"]),
    ("/pods", &["pods", "proxy"]),
    ("/runningpods", &["pods", "proxy"]),
    ("/stats", &["stats"]),
    ("/metrics", &["metrics"]),
    ("/logs", &["log"]),
    ("/checkpoint", &["checkpoint"]),
];

/// An HTTP response with a streaming body.
pub(super) type Reply = Response<UnsyncBoxBody<Bytes, ChannelError>>;

/// Handles requests to the kubelet's API.
pub(super) struct RequestHandler {
    /// Authenticates and authorizes requests.
    pub(super) access: AccessChecker,
    /// The handlers for logs, metrics and the other paths. They also serve the API server's node proxy.
    pub(super) handlers: Arc<StreamHandlers>,
}

impl RequestHandler {
    /// Returns the response to a request. `chain` is the certificate chain that the client presented.
    pub(super) async fn respond(&self, request: &Parts, chain: &[Vec<u8>]) -> Reply {
        let Some(user) = self.access.authenticate(chain, bearer_token(&request.headers)).await else {
            return text_reply(StatusCode::UNAUTHORIZED, "Unauthorized");
        };
        if let Some(denial) = self.check_permission(&user, &request.method, request.uri.path()).await {
            return denial;
        }
        if request.method != Method::GET && !request.uri.path().starts_with(CHECKPOINT_PATH) {
            return text_reply(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed");
        }
        let result = match parse_target(&request.method, &request.uri) {
            Ok(target) => self.handlers.clone().serve_local_request(with_accept(target, &request.headers)).await,
            Err(status) => Err(status),
        };
        match result {
            Ok((opened, bytes)) => stream_reply(opened, bytes),
            Err(status) => {
                let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                text_reply(code, status.message)
            }
        }
    }

    /// Returns the kubelet's error response if the user lacks permission, or None if the request is allowed.
    async fn check_permission(&self, user: &UserInfo, method: &Method, path: &str) -> Option<Reply> {
        let (name, verb, subresources) = (&user.name, api_verb(method), find_subresources(path));
        for subresource in subresources {
            match self.access.authorize(user, &verb, subresource).await {
                Ok(true) => return None,
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%error, user = %name, "cannot authorize a request to the kubelet's API");
                    let text = format!(
                        "Authorization error (user={name}, verb={verb}, resource=nodes, subresource={subresource})"
                    );
                    return Some(text_reply(StatusCode::INTERNAL_SERVER_ERROR, text));
                }
            }
        }
        let subresource_list = subresources.join(" ");
        let text =
            format!("Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{subresource_list}])\n");
        Some(text_reply(StatusCode::FORBIDDEN, text))
    }
}

/// Passes the client's Accept header on to the handler.
fn with_accept(mut target: StreamTarget, headers: &HeaderMap) -> StreamTarget {
    if let (StreamTarget::Http(request), Some(accept)) = (&mut target, headers.get("accept")) {
        request.accept = accept.to_str().unwrap_or_default().into();
    }
    target
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// Returns the API verb for an HTTP method.
fn api_verb(method: &Method) -> String {
    match *method {
        Method::POST => "create".into(),
        Method::PUT => "update".into(),
        _ => method.as_str().to_ascii_lowercase(),
    }
}

fn find_subresources(path: &str) -> &'static [&'static str] {
    let is_at_or_below = |prefix: &str| {
        let rest = path.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    match SUBRESOURCES.iter().find(|(prefix, _)| is_at_or_below(prefix)) {
        Some((_, subresources)) => subresources,
        None => &["proxy"],
    }
}

/// Translates a URI to a request for the handlers in `StreamHandlers`.
fn parse_target(method: &Method, uri: &Uri) -> Result<StreamTarget, Status> {
    if let Some(container) = uri.path().strip_prefix(CONTAINER_LOGS) {
        return parse_log_request(container, uri.query().unwrap_or_default()).map(StreamTarget::Logs);
    }
    let path = uri.path_and_query().map(|path| path.as_str().to_owned()).unwrap_or_default();
    Ok(StreamTarget::Http(Http { method: method.to_string(), path, ..Http::default() }))
}

/// Parses `NAMESPACE/POD/CONTAINER` and the query parameters of a log request.
fn parse_log_request(path: &str, query: &str) -> Result<Logs, Status> {
    let parts: Vec<&str> = path.split('/').collect();
    let [namespace, pod, container] = parts[..] else {
        let text = format!("the path must be {CONTAINER_LOGS}NAMESPACE/POD/CONTAINER");
        return Err(Status::new(Reason::NotFound, text));
    };
    let mut logs = Logs {
        namespace: namespace.into(),
        pod: pod.into(),
        container: container.into(),
        stream: "All".into(),
        ..Logs::default()
    };
    let mut tail = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let value = value.into_owned();
        match &*name {
            "follow" => logs.follow = parse_bool(&value),
            "previous" => logs.previous = parse_bool(&value),
            "timestamps" => logs.timestamps = parse_bool(&value),
            "sinceSeconds" => logs.since_seconds = Some(parse_number(&name, &value, 1)?),
            "sinceTime" => logs.since_time = Some(value),
            "tailLines" => logs.tail_lines = Some(parse_number(&name, &value, 0)?),
            // `tail` is the older name for `tailLines`, and takes precedence over it.
            "tail" => tail = Some(value).filter(|value| !value.is_empty()),
            "limitBytes" => logs.limit_bytes = Some(parse_number(&name, &value, 1)?),
            "stream" if ["All", "Stdout", "Stderr"].contains(&value.as_str()) => logs.stream = value,
            "stream" => {
                return Err(Status::bad_request(format!("stream: must be All, Stdout or Stderr, not {value:?}")));
            }
            _ => {}
        }
    }
    if let Some(tail) = tail {
        logs.tail_lines = if tail == "all" { None } else { Some(parse_number("tail", &tail, 0)?) };
    }
    Ok(logs)
}

/// Parses a boolean query parameter as the Kubernetes API does: everything but `false` and `0` is true.
fn parse_bool(value: &str) -> bool {
    !value.eq_ignore_ascii_case("false") && value != "0"
}

fn parse_number(name: &str, value: &str, min: i64) -> Result<i64, Status> {
    let number = value.parse::<i64>().ok().filter(|number| *number >= min);
    number.ok_or_else(|| Status::bad_request(format!("{name}: must be a number of at least {min}, not {value:?}")))
}

pub(super) fn text_reply(code: StatusCode, text: impl Into<Bytes>) -> Reply {
    let text: Bytes = text.into();
    let mut reply = Response::new(Full::new(text).map_err(|never| match never {}).boxed_unsync());
    *reply.status_mut() = code;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    reply
}

/// Converts a handler's response to an HTTP response.
fn stream_reply(opened: Opened, bytes: ResponseBytes) -> Reply {
    if let Some(location) = opened.location.and_then(|location| HeaderValue::try_from(location).ok()) {
        let mut reply = text_reply(StatusCode::MOVED_PERMANENTLY, "");
        reply.headers_mut().insert(LOCATION, location);
        return reply;
    }
    let mut reply = Response::new(StreamBody::new(bytes.map_ok(Frame::data)).boxed_unsync());
    let code = u16::try_from(opened.code).ok().and_then(|code| StatusCode::from_u16(code).ok());
    *reply.status_mut() = code.unwrap_or(StatusCode::OK);
    if let Ok(content_type) = HeaderValue::try_from(opened.content_type) {
        reply.headers_mut().insert(CONTENT_TYPE, content_type);
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_map_to_the_kubelets_subresources() {
        for (path, subresources) in [
            ("/metrics", "metrics"),
            ("/metrics/cadvisor", "metrics"),
            ("/metricsx", "proxy"),
            ("/stats/summary", "stats"),
            ("/logs/", "log"),
            ("/healthz", "healthz proxy"),
            ("/configz", "configz proxy"),
            ("/healthz/syncloop", "healthz proxy"),
            ("/pods/", "pods proxy"),
            ("/runningpods/", "pods proxy"),
            ("/containerLogs/ns/p/c", "proxy"),
            ("/", "proxy"),
        ] {
            assert_eq!(find_subresources(path).join(" "), subresources, "{path}");
        }
    }

    #[test]
    fn log_parameters_are_validated() {
        let parse = |query| parse_log_request("ns/p/c", query).map_err(|status| status.message);
        let logs = parse("follow=true&previous=0&tailLines=5&sinceSeconds=9&stream=Stderr").expect("valid");
        assert_eq!((logs.namespace.as_str(), logs.pod.as_str(), logs.container.as_str()), ("ns", "p", "c"));
        assert_eq!((logs.follow, logs.previous, logs.stream.as_str()), (true, false, "Stderr"));
        assert_eq!((logs.tail_lines, logs.since_seconds), (Some(5), Some(9)));
        for (query, lines) in [("tail=3&tailLines=5", Some(3)), ("tail=all&tailLines=5", None), ("tail=", None)] {
            assert_eq!(parse(query).expect("valid").tail_lines, lines, "{query}");
        }
        for invalid in ["tailLines=-1", "tailLines=all", "tail=x", "limitBytes=0", "sinceSeconds=x", "stream=stdin"] {
            let name = invalid.split('=').next().unwrap_or_default();
            assert!(parse(invalid).is_err_and(|message| message.starts_with(name)), "{invalid}");
        }
        assert_eq!(parse_log_request("ns/p", "").map_err(|status| status.code), Err(404));
    }

    #[test]
    fn only_bearer_tokens_are_read() {
        let token = |value: &'static str| {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
            bearer_token(&headers).map(str::to_owned)
        };
        assert_eq!(token("bearer a.b"), Some("a.b".into()));
        assert_eq!((token("Basic YTpi"), token("Bearer"), token("Bearer ")), (None, None, None));
    }
}
