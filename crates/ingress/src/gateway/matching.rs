//! Tests a request against one match of a rule.
//!
//! Matches rank by path (exact, then regular expression, then prefix; longer ones first), then by having a method, then
//! by the number of headers, then by the number of query parameters.

use crate::path::normalize;
use crate::proxy::ErrorResponse;
use crate::request::ClientRequest;
use crate::routes::{MAX_REGEX_COST, PathMatcher};
use http::StatusCode;
use kybern_api::ingress::literal_start;
use kybern_gateway::Route;
use kybern_gateway::spec::{Match, Method, ValueMatch};
use smol_str::SmolStr;

#[derive(Debug)]
pub(super) struct RequestMatcher {
    /// The greatest rank wins.
    pub(super) rank: [u16; 5],
    path: PathMatcher,
    method: Option<SmolStr>,
    headers: Box<[(SmolStr, PathMatcher)]>,
    query: Box<[(SmolStr, PathMatcher)]>,
}

impl RequestMatcher {
    pub(super) fn new(spec: &Match, route: &Route<'_>) -> Self {
        // An invalid expression matches everything that it may have meant; see `Route::invalid`.
        let regex = |pattern: &str| match route.regexes.get(pattern) {
            Some(regex) => PathMatcher::Regex(regex.clone()),
            None => PathMatcher::Start(literal_start(pattern.trim_start_matches('^')).unwrap_or(pattern).into()),
        };
        let named = |test: &ValueMatch| {
            (
                test.name.clone(),
                if test.is_regex() { regex(&test.value) } else { PathMatcher::Exact(test.value.to_string()) },
            )
        };
        let text = normalize(&spec.path.value);
        let prefix = text.trim_end_matches('/');
        let (path, class, length) = match spec.path.r#type.as_str() {
            "Exact" => (PathMatcher::Exact(text.to_string()), 2, 0),
            // A gRPC match that names a service precedes one that names only a method.
            "RegularExpression" if route.object.header.kind.name == "GRPCRoute" => (regex(&spec.path.value), 0, 1),
            "RegularExpression" => (regex(&spec.path.value), 1, text.len()),
            _ => (PathMatcher::Prefix(prefix.into()), 0, prefix.len()),
        };
        let method = if let Some(Method::Http(method)) = &spec.method { Some(method.clone()) } else { None };
        let is_first = |(index, test): &(usize, &ValueMatch)| {
            !spec.headers[..*index].iter().any(|other| other.name.eq_ignore_ascii_case(&test.name))
        };
        let headers: Box<[_]> = spec.headers.iter().enumerate().filter(is_first).map(|(_, test)| named(test)).collect();
        let rank =
            [class, length, usize::from(method.is_some()), headers.len(), spec.query_params.len()].map(|n| n as u16);
        Self { rank, path, method, headers, query: spec.query_params.iter().map(named).collect() }
    }

    /// Fails once the request has used up its budget for searches, which `cost` counts.
    pub(super) fn matches(
        &self,
        request: &ClientRequest<'_>,
        decoded_path: &str,
        cost: &mut usize,
    ) -> Result<bool, ErrorResponse> {
        let mut test = |matcher: &PathMatcher, value: Option<&str>, lookup_cost: usize| {
            *cost += lookup_cost
                + if let (PathMatcher::Regex(regex), Some(value)) = (matcher, value) { regex.cost(value) } else { 0 };
            *cost <= MAX_REGEX_COST && value.is_some_and(|value| matcher.matches(value))
        };
        let query = request.head.uri.query().unwrap_or_default().as_bytes();
        let header = |name: &str| match name.eq_ignore_ascii_case("host") {
            true => Some(request.authority()),
            false => std::str::from_utf8(request.head.headers.get(name)?.as_bytes()).ok(),
        };
        let parameter = |name: &str| form_urlencoded::parse(query).find(|(key, _)| key == name).map(|(_, value)| value);
        let is_match = test(&self.path, Some(decoded_path), 0)
            && self.method.as_ref().is_none_or(|method| method == request.head.method.as_str())
            && self.headers.iter().all(|(name, matcher)| test(matcher, header(name), 0))
            && self.query.iter().all(|(name, matcher)| test(matcher, parameter(name).as_deref(), query.len()));
        if *cost > MAX_REGEX_COST {
            return Err(ErrorResponse::new(StatusCode::URI_TOO_LONG, "the request is too long for the host's routes"));
        }
        Ok(is_match)
    }
}
