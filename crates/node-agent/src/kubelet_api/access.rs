//! Authentication and authorization as in the kubelet: client certificates or TokenReviews, then SubjectAccessReviews.
//! Review results are cached with the kubelet's TTLs.

use kybern_api::attributes::UserInfo;
use kybern_api::environment::{Clock, Lister};
use kybern_api::error::Status;
use kybern_authn::{AUTHENTICATED_GROUP, AuthOutcome, Authenticator, Credentials, X509Authenticator, pki};
use kybern_client::transport::{Resource, Transport};
use kybern_client::write::{ObjectPath, Writer};
use kybern_json::{Value, json};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long the result of a TokenReview is cached.
const TOKEN_TTL: Duration = Duration::from_secs(120);
/// How long an allowed SubjectAccessReview is cached.
const ALLOWED_TTL: Duration = Duration::from_secs(300);
/// How long a denied SubjectAccessReview is cached.
const DENIED_TTL: Duration = Duration::from_secs(30);
/// Maximum number of results in a cache.
const CACHE_LIMIT: usize = 1024;
/// Maximum number of concurrent reviews. A limit is needed because unauthenticated clients can trigger reviews.
const MAX_CONCURRENT_REVIEWS: usize = 16;

/// Authenticates and authorizes requests.
pub(super) struct AccessChecker {
    node: String,
    writer: Writer,
    clock: Arc<dyn Clock>,
    certificates: X509Authenticator,
    revoked_certificates: Arc<dyn Lister>,
    users: ReviewCache<Option<UserInfo>>,
    permissions: ReviewCache<bool>,
    review_permits: Semaphore,
}

impl AccessChecker {
    /// Creates the checker for a node. It trusts no client certificates until [`Self::set_client_ca`] is called.
    ///
    /// # Errors
    /// Never in practice: creating the authenticator can only fail for invalid CAs, and no CAs are passed to it here.
    pub(super) fn new(
        node: &str,
        transport: Arc<dyn Transport>,
        revoked_certificates: Arc<dyn Lister>,
        clock: Arc<dyn Clock>,
    ) -> kybern_authn::Result<Self> {
        Ok(Self {
            node: node.into(),
            writer: Writer::new(transport, "kubelet", 0),
            clock,
            certificates: X509Authenticator::new(&[])?,
            revoked_certificates,
            users: ReviewCache::default(),
            permissions: ReviewCache::default(),
            review_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS),
        })
    }

    /// Replaces the CAs (PEM) that client certificates are verified against.
    ///
    /// # Errors
    /// When the PEM is malformed. The previous CAs then stay in use.
    pub(super) fn set_client_ca(&self, pem: &str) -> kybern_authn::Result<()> {
        self.certificates.set_authorities(&pki::certificates(pem)?)
    }

    /// Returns the user with this certificate chain or token. None if neither is valid.
    pub(super) async fn authenticate(&self, chain: &[Vec<u8>], token: Option<&str>) -> Option<UserInfo> {
        if let Some(user) = self.authenticate_certificate(chain) {
            return Some(user);
        }
        self.authenticate_token(token?).await
    }

    fn authenticate_certificate(&self, chain: &[Vec<u8>]) -> Option<UserInfo> {
        let credentials = Credentials { chain, now: self.clock.now().as_second(), ..Credentials::default() };
        match self.certificates.authenticate(&credentials, &*self.revoked_certificates) {
            AuthOutcome::Authenticated(user) => {
                let mut user = Arc::unwrap_or_clone(user);
                user.add_group(AUTHENTICATED_GROUP);
                Some(user)
            }
            AuthOutcome::Rejected(reason) | AuthOutcome::NotFound(reason) => {
                tracing::debug!("the kubelet's API rejected a client: {reason}");
                None
            }
            AuthOutcome::NoOpinion | AuthOutcome::Pending => None,
        }
    }

    async fn authenticate_token(&self, token: &str) -> Option<UserInfo> {
        let key = hash(token);
        if let Some(cached) = self.users.get(&key) {
            return cached;
        }
        let spec = json!({ "token": token });
        match self.review("authentication.k8s.io", "TokenReview", "tokenreviews", spec).await {
            Ok(status) => {
                let authenticated = status["authenticated"] == true;
                let user: Option<UserInfo> =
                    authenticated.then(|| kybern_json::from_value(status["user"].clone()).ok()).flatten();
                self.users.insert(key, user.clone(), TOKEN_TTL);
                user
            }
            Err(error) => {
                tracing::debug!(%error, "cannot review the token of a client of the kubelet's API");
                None
            }
        }
    }

    /// Returns true if the user may perform `verb` on this Node's `subresource`.
    ///
    /// # Errors
    /// When the SubjectAccessReview fails, for example because no server responds.
    pub(super) async fn authorize(&self, user: &UserInfo, verb: &str, subresource: &str) -> Result<bool, Status> {
        let spec = json!({
            "user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra,
            "resourceAttributes": {
                "verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource, "name": self.node,
            },
        });
        let key = hash(&spec.to_string());
        if let Some(cached) = self.permissions.get(&key) {
            return Ok(cached);
        }
        let status = self.review("authorization.k8s.io", "SubjectAccessReview", "subjectaccessreviews", spec).await?;
        let allowed = status["allowed"] == true;
        self.permissions.insert(key, allowed, if allowed { ALLOWED_TTL } else { DENIED_TTL });
        Ok(allowed)
    }

    /// Creates a review, and returns its status.
    async fn review(&self, group: &str, kind: &str, plural: &str, spec: Value) -> Result<Value, Status> {
        // The semaphore is never closed.
        let _permit = self.review_permits.acquire().await.ok();
        let resource = Resource::new(group, "v1", plural);
        let path = ObjectPath { resource: &resource, namespace: "", name: "", subresource: "" };
        let review = json!({ "apiVersion": format!("{group}/v1"), "kind": kind, "spec": spec });
        let response = self.writer.create(path, &review).await?;
        let response: Value = kybern_json::from_slice(&response.bytes).map_err(|e| Status::internal(e.to_string()))?;
        Ok(response["status"].clone())
    }
}

fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes()).into()
}

/// An expiring cache of review results, keyed by the hash of the reviewed token or spec.
struct ReviewCache<V>(Mutex<HashMap<[u8; 32], (Instant, V)>>);

impl<V> Default for ReviewCache<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone> ReviewCache<V> {
    fn get(&self, key: &[u8; 32]) -> Option<V> {
        let results = self.0.lock();
        let (expiry, value) = results.get(key)?;
        (*expiry > Instant::now()).then(|| value.clone())
    }

    fn insert(&self, key: [u8; 32], value: V, ttl: Duration) {
        let (mut results, now) = (self.0.lock(), Instant::now());
        if results.len() >= CACHE_LIMIT {
            results.retain(|_, (expiry, _)| *expiry > now);
        }
        if results.len() >= CACHE_LIMIT {
            results.clear();
        }
        results.insert(key, (now + ttl, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cached_results_expire_and_their_number_is_limited() {
        let cache = ReviewCache::default();
        let key = hash("first");
        cache.insert(key, true, DENIED_TTL);
        assert_eq!(cache.get(&key), Some(true));
        tokio::time::advance(DENIED_TTL).await;
        assert_eq!(cache.get(&key), None);
        for number in 0..=CACHE_LIMIT {
            cache.insert(hash(&number.to_string()), true, ALLOWED_TTL);
        }
        assert!(cache.0.lock().len() <= CACHE_LIMIT);
        assert_eq!(cache.get(&hash(&CACHE_LIMIT.to_string())), Some(true), "the latest result is kept");
    }
}
