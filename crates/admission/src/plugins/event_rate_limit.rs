//! EventRateLimit: rejects events above a configured rate with 429, so that a component that repeats the same event
//! does not fill the store. Disabled by default; needs a configuration.

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use jiff::Timestamp;
use kybern_api::error::{Reason, Status};
use kybern_json::Value;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;

/// Default for the maximum number of token buckets that each limit keeps.
const DEFAULT_CACHE_SIZE: usize = 4096;
const API_VERSION: &str = "eventratelimit.admission.k8s.io/v1alpha1";

/// The scope of a limit: one token bucket for the whole server, or one for each namespace, each user, or each pair of
/// event source and involved object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
enum LimitType {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

/// The configuration of a limit.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EventLimit {
    r#type: LimitType,
    qps: u32,
    burst: u32,
    #[serde(default)]
    cache_size: usize,
}

/// Parses the plugin's `Configuration` object and returns the limits in it.
///
/// # Errors
/// The path of the invalid field and the reason.
pub fn parse_event_limits(configuration: &Value) -> Result<Vec<EventLimit>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Configuration {
        api_version: String,
        kind: String,
        limits: Vec<EventLimit>,
    }
    let parsed = Configuration::deserialize(configuration).map_err(|e| e.to_string())?;
    if parsed.api_version != API_VERSION || parsed.kind != "Configuration" {
        return Err(format!("must be a Configuration with apiVersion {API_VERSION}"));
    }
    if parsed.limits.is_empty() {
        return Err("limits: at least one is required".into());
    }
    for (i, limit) in parsed.limits.iter().enumerate() {
        if limit.qps == 0 || limit.burst == 0 {
            return Err(format!("limits[{i}]: qps and burst must be greater than 0"));
        }
    }
    Ok(parsed.limits)
}

/// A token bucket. Each event takes one token.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    tokens: f64,
    refilled_at: Timestamp,
}

#[derive(Debug)]
struct Limiter {
    limit: EventLimit,
    buckets: Mutex<HashMap<String, Bucket>>,
}

impl Limiter {
    /// Returns the bucket after adding the tokens that have accrued up to `now`.
    fn refill(&self, bucket: Bucket, now: Timestamp) -> Bucket {
        let elapsed = now.duration_since(bucket.refilled_at).as_secs_f64().max(0.0);
        let tokens = (bucket.tokens + elapsed * f64::from(self.limit.qps)).min(f64::from(self.limit.burst));
        Bucket { tokens, refilled_at: now.max(bucket.refilled_at) }
    }

    fn try_take(&self, key: &str, now: Timestamp) -> bool {
        let capacity = f64::from(self.limit.burst);
        let max_buckets = if self.limit.cache_size == 0 { DEFAULT_CACHE_SIZE } else { self.limit.cache_size };
        let mut buckets = self.buckets.lock();
        if buckets.len() >= max_buckets && !buckets.contains_key(key) {
            // Full buckets can be evicted without losing anything, because a new bucket starts out full.
            buckets.retain(|_, b| self.refill(*b, now).tokens < capacity);
            if buckets.len() >= max_buckets
                && let Some(oldest) = buckets.iter().min_by_key(|(_, b)| b.refilled_at).map(|(k, _)| k.clone())
            {
                buckets.remove(&oldest);
            }
        }
        let bucket = buckets.entry(key.to_owned()).or_insert(Bucket { tokens: capacity, refilled_at: now });
        *bucket = self.refill(*bucket, now);
        let has_token = bucket.tokens >= 1.0;
        if has_token {
            bucket.tokens -= 1.0;
        }
        has_token
    }

    fn bucket_key(&self, req: &Request<'_>, event: &Value) -> String {
        match self.limit.r#type {
            LimitType::Server => String::new(),
            LimitType::Namespace => req.namespace.to_owned(),
            LimitType::User => req.user.name.clone(),
            LimitType::SourceAndObject => {
                // Events from the core API and from `events.k8s.io` name their source in different fields, so both sets
                // of fields are listed.
                let pointers = [
                    "/source/component",
                    "/source/host",
                    "/reportingComponent",
                    "/reportingInstance",
                    "/involvedObject/kind",
                    "/involvedObject/namespace",
                    "/involvedObject/name",
                    "/involvedObject/uid",
                    "/involvedObject/apiVersion",
                ];
                pointers.map(|pointer| text(event, pointer)).join("/")
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct EventRateLimit(Vec<Limiter>);

impl EventRateLimit {
    pub(crate) fn new(limits: &[EventLimit]) -> Self {
        Self(limits.iter().map(|limit| Limiter { limit: limit.clone(), buckets: Mutex::default() }).collect())
    }
}

impl Plugin for EventRateLimit {
    fn name(&self) -> &'static str {
        "EventRateLimit"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_counted = matches!(req.operation, Operation::Create | Operation::Update) && req.subresource.is_empty();
        let Some(event) = obj.filter(|_| is_counted && !req.dry_run && req.def.kind == "Event") else { return Ok(()) };
        // Every event counts towards all limits, even if one of them rejects it.
        let violations: Vec<String> = self
            .0
            .iter()
            .filter_map(|limiter| {
                let key = limiter.bucket_key(req, event);
                let message = || format!("limit reached on type {:?} for key {key}", limiter.limit.r#type);
                (!limiter.try_take(&key, ctx.now)).then(message)
            })
            .collect();
        match violations.as_slice() {
            [] => Ok(()),
            [violation] => Err(Status::new(Reason::TooManyRequests, violation.clone())),
            all => Err(Status::new(Reason::TooManyRequests, format!("[{}]", all.join(", ")))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn at_millis(milliseconds: i64) -> Timestamp {
        Timestamp::from_millisecond(1_800_000_000_000 + milliseconds).expect("a time")
    }

    fn limiter(qps: u32, burst: u32, cache_size: usize) -> Limiter {
        Limiter { limit: EventLimit { r#type: LimitType::User, qps, burst, cache_size }, buckets: Mutex::default() }
    }

    #[test]
    fn burst_is_allowed_and_then_the_rate_applies() {
        let rate_limiter = limiter(2, 3, 0);
        let tokens_taken_at = |millis: i64| (0..10).filter(|_| rate_limiter.try_take("a", at_millis(millis))).count();
        assert_eq!(
            [
                tokens_taken_at(0),
                tokens_taken_at(400),
                tokens_taken_at(700),
                tokens_taken_at(1600),
                tokens_taken_at(100_000)
            ],
            [3, 0, 1, 2, 3]
        );
        assert_eq!(tokens_taken_at(50_000), 0, "a clock that jumps backwards adds no tokens");
        assert!(rate_limiter.try_take("b", at_millis(0)), "another key has its own bucket");
    }

    #[test]
    fn number_of_buckets_is_bounded_and_recent_keys_stay_limited() {
        let rate_limiter = limiter(1, 1, 3);
        assert!(rate_limiter.try_take("busy", at_millis(0)));
        for i in 0..100 {
            rate_limiter.try_take(&format!("k{i}"), at_millis(2000 + i));
            assert!(rate_limiter.buckets.lock().len() <= 3);
        }
        assert!(rate_limiter.try_take("k", at_millis(2200)) && !rate_limiter.try_take("k", at_millis(2201)));
    }

    #[test]
    fn valid_limits_are_parsed_and_invalid_limits_are_rejected() {
        let parse = |limits: Value| {
            parse_event_limits(&json!({"apiVersion": API_VERSION, "kind": "Configuration", "limits": limits}))
        };
        let valid = json!([
            {"type": "Server", "qps": 1, "burst": 2},
            {"type": "Namespace", "qps": 1, "burst": 2, "cacheSize": 9},
        ]);
        assert_eq!(parse(valid).map(|l| l.len()), Ok(2));
        for invalid in [
            json!([]),
            json!([{"type": "Server", "qps": 0, "burst": 1}]),
            json!([{"type": "Server", "qps": 1, "burst": 0}]),
            json!([{"type": "Other", "qps": 1, "burst": 1}]),
            json!([{"type": "Server", "qps": -1, "burst": 1}]),
            json!([{"type": "Server", "qps": 1, "burst": 1, "more": 1}]),
        ] {
            assert!(parse(invalid.clone()).is_err(), "{invalid}");
        }
        assert!(parse_event_limits(&json!({"apiVersion": "v1", "kind": "Configuration", "limits": []})).is_err());
    }
}
