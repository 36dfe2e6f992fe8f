//! The query parameters for list and watch requests, validated as in Kubernetes.

use crate::request::query::{Query, invalid_option, parse_revision};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kybern_api::error::Status;
use kybern_api::kind::Causes;
use kybern_api::validate::Field;
use kybern_json::json;
use serde::{Deserialize, Serialize};

const OPTIONS_KIND: &str = "ListOptions";
const MATCH_PARAM: &str = "resourceVersionMatch";

/// The revision at which a list is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceVersionMatch {
    /// A revision that includes everything that was committed before the request.
    Latest,
    /// Any revision, such as the cached one.
    Any,
    /// At least this revision.
    NotOlderThan(u64),
    /// This revision.
    Exact(u64),
}

/// The query parameters for a list request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListOptions {
    /// The required revision.
    pub version_match: ResourceVersionMatch,
    /// Maximum number of items per page; 0 means no limit.
    pub limit: usize,
    /// First key of the page.
    pub start: Option<String>,
}

/// The decoded form of a continue token, which identifies the next page.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct ContinueToken {
    v: String,
    rv: i64,
    start: String,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";

/// Returns the continue token for a page that begins at `start`. Revision -1 continues at the newest revision, in which
/// case the pages are no longer consistent with each other.
pub fn encode_continue(revision: i64, start: &str) -> String {
    let token = ContinueToken { v: TOKEN_VERSION.into(), rv: revision, start: start.into() };
    URL_SAFE_NO_PAD.encode(kybern_json::to_vec(&token).unwrap_or_default())
}

fn decode_continue(text: &str, prefix: &str) -> Result<ContinueToken, Status> {
    let invalid_token =
        |reason: &str| Status::bad_request(format!("invalid continue token: continue key is not valid: {reason}"));
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|e| invalid_token(&e.to_string()))?;
    let token: ContinueToken = kybern_json::from_slice(&bytes).map_err(|e| invalid_token(&e.to_string()))?;
    if token.v != TOKEN_VERSION {
        return Err(invalid_token(&format!("server does not recognize this encoded version {}", token.v)));
    }
    if token.rv == 0 {
        return Err(invalid_token("incorrect encoded start resourceVersion (version meta.k8s.io/v1)"));
    }
    if token.start.is_empty() {
        return Err(invalid_token("encoded start key empty (version meta.k8s.io/v1)"));
    }
    if !token.start.starts_with(prefix) {
        return Err(invalid_token("it belongs to another resource or namespace"));
    }
    Ok(token)
}

/// Returns 422 with all causes, if there are any.
fn fail_if_any(causes: Causes) -> Result<(), Status> {
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("meta.k8s.io", OPTIONS_KIND, "", causes)) }
}

impl ListOptions {
    /// Parses and validates the parameters. `prefix` is the key prefix for the requested namespace. The start key in a
    /// continue token must have this prefix.
    ///
    /// # Errors
    /// 400 for a malformed value or token, 422 for parameters that contradict each other.
    pub fn parse(query: &Query, prefix: &str) -> Result<Self, Status> {
        check_list(query)?;
        let rv = query.get("resourceVersion");
        let limit = usize::try_from(query.integer("limit")?.unwrap_or(0)).unwrap_or(0);
        // With `resourceVersion=0`, Kubernetes serves the list from its cache and ignores the limit, even with a
        // continue token.
        let limit = if rv == Some("0") { 0 } else { limit };
        let Some(text) = query.get("continue") else {
            return Ok(Self {
                version_match: parse_version_match(rv, query.get(MATCH_PARAM), limit)?,
                limit,
                start: None,
            });
        };
        let token = decode_continue(text, prefix)?;
        if rv.is_some_and(|r| r != "0") {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        let version_match = u64::try_from(token.rv).map_or(ResourceVersionMatch::Latest, ResourceVersionMatch::Exact);
        Ok(Self { version_match, limit, start: Some(token.start) })
    }
}

/// Rejects list parameters that are mutually exclusive.
fn check_list(query: &Query) -> Result<(), Status> {
    let (rv, match_param) = (query.get("resourceVersion"), query.get(MATCH_PARAM));
    let (options, mut causes) = (json!({ MATCH_PARAM: match_param }), Causes::new());
    let root = Field::root(&options);
    let field = root.field(MATCH_PARAM);
    if match_param.is_some() && rv.is_none() {
        field.forbidden("resourceVersionMatch is forbidden unless resourceVersion is provided", &mut causes);
    }
    if match_param.is_some() && query.get("continue").is_some() {
        field.forbidden("resourceVersionMatch is forbidden when continue is provided", &mut causes);
    }
    field.optional_one_of(&["Exact", "NotOlderThan", ""], &mut causes);
    if match_param == Some("Exact") && rv == Some("0") {
        field.forbidden("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"", &mut causes);
    }
    if query.contains("sendInitialEvents") {
        root.field("sendInitialEvents").forbidden("sendInitialEvents is forbidden for list", &mut causes);
    }
    fail_if_any(causes)
}

fn parse_version_match(
    rv: Option<&str>,
    match_param: Option<&str>,
    limit: usize,
) -> Result<ResourceVersionMatch, Status> {
    Ok(match (rv, match_param) {
        (None, _) => ResourceVersionMatch::Latest,
        (Some("0"), _) => ResourceVersionMatch::Any,
        (Some(text), Some("Exact")) => ResourceVersionMatch::Exact(parse_revision(text)?),
        (Some(text), None) if limit > 0 => ResourceVersionMatch::Exact(parse_revision(text)?),
        (Some(text), _) => ResourceVersionMatch::NotOlderThan(parse_revision(text)?),
    })
}

/// The query parameters for a watch request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchOptions {
    /// The revision at which the watch begins.
    pub version_match: ResourceVersionMatch,
    /// True if the existing objects are sent first, as ADDED events.
    pub send_initial_events: bool,
    /// True if a bookmark is sent after the initial events.
    pub initial_events_end: bool,
    /// True when the client accepts bookmarks.
    pub bookmarks: bool,
    /// Seconds until the stream ends, if the client limits it.
    pub timeout: Option<u64>,
}

impl WatchOptions {
    /// Parses and validates the parameters.
    ///
    /// # Errors
    /// 422 for an invalid value, or for parameters that contradict each other.
    pub fn parse(query: &Query) -> Result<Self, Status> {
        let bookmarks = query.flag("allowWatchBookmarks");
        let timeout = query.integer("timeoutSeconds")?.and_then(|t| u64::try_from(t).ok()).filter(|t| *t > 0);
        let send_initial_param = query.optional_flag("sendInitialEvents");
        let rv = query.get("resourceVersion");
        check_watch(query)?;
        let parse_watch_revision = |text: &str| {
            parse_revision(text).map_err(|error| {
                invalid_option(
                    OPTIONS_KIND,
                    "resourceVersion",
                    "FieldValueInvalid",
                    format!("Invalid value: \"{text}\": {error}"),
                )
            })
        };
        let version_match = match (rv, send_initial_param) {
            (None, _) => ResourceVersionMatch::Latest,
            (Some("0"), _) => ResourceVersionMatch::Any,
            (Some(text), Some(true)) => ResourceVersionMatch::NotOlderThan(parse_watch_revision(text)?),
            (Some(text), _) => ResourceVersionMatch::Exact(parse_watch_revision(text)?),
        };
        let send_initial_events = send_initial_param
            .unwrap_or(matches!(version_match, ResourceVersionMatch::Latest | ResourceVersionMatch::Any));
        Ok(Self {
            version_match,
            send_initial_events,
            initial_events_end: send_initial_param == Some(true) && bookmarks,
            bookmarks,
            timeout,
        })
    }
}

fn check_watch(query: &Query) -> Result<(), Status> {
    let (match_param, has_send_initial) = (query.get(MATCH_PARAM), query.contains("sendInitialEvents"));
    let (options, mut causes) = (json!({ MATCH_PARAM: match_param }), Causes::new());
    let root = Field::root(&options);
    let field = root.field(MATCH_PARAM);
    if has_send_initial && match_param != Some("NotOlderThan") {
        field.forbidden("sendInitialEvents requires setting resourceVersionMatch to NotOlderThan", &mut causes);
    }
    if !has_send_initial && match_param.is_some() {
        let text = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
        field.forbidden(text, &mut causes);
    }
    field.optional_one_of(&["NotOlderThan"], &mut causes);
    if match_param.is_some() && query.get("continue").is_some() {
        field.forbidden("resourceVersionMatch is forbidden when continue is provided", &mut causes);
    }
    fail_if_any(causes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_parameters_select_the_resource_version() {
        let exact = Ok(ResourceVersionMatch::Exact(7));
        let cases = [
            ("", Ok(ResourceVersionMatch::Latest)),
            ("limit=5", Ok(ResourceVersionMatch::Latest)),
            ("resourceVersion=0", Ok(ResourceVersionMatch::Any)),
            ("resourceVersion=7", Ok(ResourceVersionMatch::NotOlderThan(7))),
            ("resourceVersion=7&limit=5", exact),
            ("resourceVersion=7&resourceVersionMatch=Exact", exact),
            ("resourceVersion=7&resourceVersionMatch=NotOlderThan&limit=5", Ok(ResourceVersionMatch::NotOlderThan(7))),
            ("resourceVersionMatch=Exact", Err(422)),
            ("resourceVersion=0&resourceVersionMatch=Exact", Err(422)),
            ("resourceVersion=7&resourceVersionMatch=Newest", Err(422)),
            ("resourceVersion=x", Err(400)),
            ("sendInitialEvents=true", Err(422)),
            ("limit=", Err(400)),
            ("continue=AAAA", Err(400)),
        ];
        for (text, expected) in cases {
            let result = ListOptions::parse(&Query::parse(Some(text)), "");
            assert_eq!(result.map(|o| o.version_match).map_err(|s| s.code), expected, "{text}");
        }
    }

    #[test]
    fn limit_is_ignored_for_resource_version_zero() {
        let limit = |text| ListOptions::parse(&Query::parse(Some(text)), "").map(|o| o.limit);
        assert_eq!(limit("limit=5&resourceVersion=0"), Ok(0));
        assert_eq!(limit("limit=5&resourceVersion=7"), Ok(5));
        let next_page = format!("continue={}&limit=5", encode_continue(7, "a"));
        assert_eq!((limit(&next_page), limit(&format!("{next_page}&resourceVersion=0"))), (Ok(5), Ok(0)));
    }

    #[test]
    fn all_conflicting_parameters_are_reported_together() {
        let cause_count = |status: Status| status.details.map_or(0, |details| details.causes.len());
        let list_query = "resourceVersionMatch=Newest&continue=x&sendInitialEvents=true";
        assert_eq!(ListOptions::parse(&Query::parse(Some(list_query)), "").map_err(cause_count), Err(4));
        let watch_query = "resourceVersionMatch=Exact&sendInitialEvents=true";
        assert_eq!(WatchOptions::parse(&Query::parse(Some(watch_query))).map_err(cause_count), Err(2));
    }

    #[test]
    fn continue_token_sets_start_and_revision_and_is_bound_to_its_namespace() {
        let text = format!("limit=2&continue={}", encode_continue(7, "a/b\0"));
        let options = ListOptions::parse(&Query::parse(Some(&text)), "a/").expect("a good token");
        assert_eq!(
            options,
            ListOptions { version_match: ResourceVersionMatch::Exact(7), limit: 2, start: Some("a/b\0".into()) }
        );
        assert_eq!(ListOptions::parse(&Query::parse(Some(&text)), "b/").expect_err("another prefix").code, 400);
        let token_and_revision = format!("{text}&resourceVersion=3");
        assert_eq!(
            ListOptions::parse(&Query::parse(Some(&token_and_revision)), "a/")
                .expect_err("a token and a revision")
                .code,
            400
        );
        let newest = format!("continue={}", encode_continue(-1, "a/b\0"));
        assert_eq!(
            ListOptions::parse(&Query::parse(Some(&newest)), "a/").map(|o| o.version_match),
            Ok(ResourceVersionMatch::Latest)
        );
    }
}
