//! Distributed claims: instead of listing the user's groups, a token refers to an endpoint from which they can be
//! fetched (OpenID Connect Core 1.0, section 5.6.2).

use super::claims;
use super::config::JwtAuthenticator;
use super::issuer::Issuer;
use crate::service_account::unverified_issuer;
use kybern_api::external::{ExpiringCache, HttpClient};
use kybern_json::{Map, Value};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Semaphore;

/// How long a fetched claim is cached, in seconds, as in kube-apiserver.
const CLAIM_TTL: i64 = 10;
/// How long a failure is cached for a token, in seconds.
const FAILURE_TTL: i64 = 1;
/// Maximum number of concurrent requests.
const MAX_CONCURRENT_REQUESTS: usize = 32;
/// Maximum number of cached issuers of distributed claims.
const MAX_ISSUERS: usize = 16;

/// The endpoint from which a distributed claim is fetched, and the access token for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct ClaimSource {
    endpoint: String,
    access_token: String,
}

/// Returns the source from which `claim` must be fetched, or `None` if the token contains the claim itself or names no
/// source for it.
pub(super) fn claim_source(claims: &Map, claim: &str) -> Result<Option<ClaimSource>, String> {
    let source_name =
        claims.get("_claim_names").and_then(|names| names.get(claim)).filter(|_| !claims.contains_key(claim));
    let Some(source_name) = source_name else { return Ok(None) };
    let source_json = source_name.as_str().and_then(|source_name| claims.get("_claim_sources")?.get(source_name));
    let source_json = source_json.ok_or_else(|| format!("the source of claim {claim} is missing in _claim_sources"))?;
    let source = ClaimSource::deserialize(source_json).map_err(|e| format!("the source of claim {claim}: {e}"))?;
    // A source without an endpoint embeds the claim (an aggregated claim). Kubernetes does not support aggregated
    // claims.
    Ok(Some(source).filter(|source| !source.endpoint.is_empty()))
}

/// Fetches and caches the distributed claim that lists a user's groups.
pub(super) struct DistributedClaims {
    client: Arc<dyn HttpClient>,
    issuers: Mutex<BTreeMap<String, Arc<Issuer>>>,
    /// The fetched claim or the error, keyed by the user's token.
    cache: ExpiringCache<Result<Value, String>>,
    permits: Semaphore,
}

impl DistributedClaims {
    pub(super) fn new(client: Arc<dyn HttpClient>) -> Self {
        let (issuers, cache) = (Mutex::default(), ExpiringCache::default());
        Self { client, issuers, cache, permits: Semaphore::new(MAX_CONCURRENT_REQUESTS) }
    }

    /// Returns the cached value or error for a token, or `None` if the claim must be fetched.
    pub(super) fn cached_claim(&self, token: &str, now: i64) -> Option<Result<Value, String>> {
        self.cache.get(token.as_bytes(), now)
    }

    /// Fetches the groups claim for a user's token from `source`, and caches the value or the error.
    pub(super) async fn fetch(&self, config: &JwtAuthenticator, token: &str, source: &ClaimSource, now: i64) {
        // The semaphore is never closed, so this cannot fail. Another task may fetch the value while this one waits.
        let Ok(_permit) = self.permits.acquire().await else { return };
        if self.cached_claim(token, now).is_some() {
            return;
        }
        let value = self.fetch_and_verify(config, source, now).await;
        if let Err(error) = &value {
            tracing::warn!(endpoint = source.endpoint, error, "cannot fetch the groups of a user");
        }
        let ttl = if value.is_ok() { CLAIM_TTL } else { FAILURE_TTL };
        self.cache.insert(token.as_bytes(), value, now, ttl);
    }

    async fn fetch_and_verify(
        &self,
        config: &JwtAuthenticator,
        source: &ClaimSource,
        now: i64,
    ) -> Result<Value, String> {
        if !source.endpoint.starts_with("https://") {
            return Err("the source must use https".into());
        }
        let response = self.client.get_with_token(&source.endpoint, &source.access_token).await?;
        let token = String::from_utf8(response).map_err(|_| "the source's response is not a token")?;
        let token = token.trim();
        let issuer = self.issuer(&unverified_issuer(token).ok_or("the source's response is not a token")?)?;
        if !issuer.has_fresh_keys(now) || issuer.verify(token)?.is_none() {
            issuer.refresh_keys(now).await;
        }
        let mut source_claims = issuer.verify(token)?.ok_or("the source's token is signed with an unknown key")?;
        claims::check_standard_claims(issuer.url(), &config.issuer.audiences, &source_claims, now)?;
        let claim = &config.claim_mappings.groups.claim;
        source_claims.remove(claim).ok_or_else(|| format!("the source's token has no claim {claim}"))
    }

    /// Returns the issuer at `url`, which signed the token that a claim source responded with. This issuer is trusted
    /// because the user's verified token refers to that source.
    fn issuer(&self, url: &str) -> Result<Arc<Issuer>, String> {
        if !url.starts_with("https://") {
            return Err(format!("the source's issuer must use https: {url}"));
        }
        let mut issuers = self.issuers.lock().unwrap_or_else(PoisonError::into_inner);
        if issuers.len() >= MAX_ISSUERS && !issuers.contains_key(url) {
            issuers.clear();
        }
        let entry = issuers.entry(url.to_owned());
        Ok(entry.or_insert_with(|| Arc::new(Issuer::new(url, "", self.client.clone()))).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn source_is_only_used_for_a_claim_that_the_token_lacks() {
        let sources =
            json!({"s": {"endpoint": "https://g.example", "access_token": "t"}, "aggregated": {"JWT": "a.b.c"}});
        let source_of = |claims: Value| claim_source(claims.as_object().unwrap(), "groups");
        let found = source_of(json!({"_claim_names": {"groups": "s"}, "_claim_sources": sources.clone()}));
        assert_eq!(
            found.unwrap().unwrap(),
            ClaimSource { endpoint: "https://g.example".into(), access_token: "t".into() }
        );
        for without_source in [
            json!({}),
            json!({"groups": [], "_claim_names": {"groups": "s"}}),
            json!({"_claim_names": {"other": "s"}}),
            json!({"_claim_names": {"groups": "aggregated"}, "_claim_sources": sources.clone()}),
        ] {
            assert_eq!(source_of(without_source.clone()), Ok(None), "{without_source}");
        }
        for invalid in [
            json!({"_claim_names": {"groups": "s"}}),
            json!({"_claim_names": {"groups": "x"}, "_claim_sources": sources}),
            json!({"_claim_names": {"groups": 1}}),
            json!({"_claim_names": {"groups": "s"}, "_claim_sources": {"s": {"endpoint": 1}}}),
        ] {
            assert!(source_of(invalid.clone()).is_err(), "{invalid}");
        }
    }
}
