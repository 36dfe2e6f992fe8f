//! A cluster with keys and objects for the tests.

use kybern_api::attributes::UserInfo;
use kybern_api::environment::Lister;
use kybern_api::object::{Object, ObjectMeta};
use kybern_authn::pki::{ClusterKeys, StoredKeys};
use kybern_authn::{AuthOutcome, Authentication, Authenticator, Credentials, TokenConfig};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The time at which the test clusters are created, in seconds since the epoch.
pub const START: i64 = 1_800_000_000;

/// Returns the time `seconds` after [`START`].
pub fn at(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(START + seconds).expect("a time")
}

/// Loads the keys from a directory. Panics if they are missing or encrypted.
pub fn load_keys(dir: &Path) -> ClusterKeys {
    match ClusterKeys::load(dir).expect("loaded") {
        Some(StoredKeys::Plaintext(keys)) => *keys,
        other => panic!("expected keys, got {other:?}"),
    }
}

/// Returns the authenticated user. Panics on any other outcome.
pub fn expect_user(outcome: AuthOutcome) -> UserInfo {
    match outcome {
        AuthOutcome::Authenticated(user) => UserInfo::clone(&user),
        other => panic!("expected a user, got {other:?}"),
    }
}

/// Returns the reason for the rejection. Panics on any other outcome.
pub fn expect_rejection(outcome: AuthOutcome) -> String {
    match outcome {
        AuthOutcome::Rejected(reason) => reason,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

/// A lister that stores objects by resource, namespace and name. It ignores API groups.
#[derive(Default)]
pub struct FakeLister(Mutex<BTreeMap<(String, String, String), Object>>);

impl FakeLister {
    /// Adds or replaces an object.
    pub fn put(&self, resource: &str, namespace: &str, name: &str, uid: &str, deleted_at: Option<i64>, body: &str) {
        let metadata = ObjectMeta {
            name: name.into(),
            namespace: namespace.into(),
            uid: uid.into(),
            deletion_timestamp: deleted_at,
            ..ObjectMeta::default()
        };
        let object = Object { metadata: Arc::new(metadata), revision: 1, bytes: body.to_owned().into() };
        self.0.lock().expect("lock").insert((resource.into(), namespace.into(), name.into()), object);
    }
    /// Removes an object.
    pub fn remove(&self, resource: &str, namespace: &str, name: &str) {
        self.0.lock().expect("lock").remove(&(resource.into(), namespace.into(), name.into()));
    }
}

impl Lister for FakeLister {
    fn get(&self, _group: &str, resource: &str, namespace: &str, name: &str) -> Option<Object> {
        self.0.lock().expect("lock").get(&(resource.into(), namespace.into(), name.into())).cloned()
    }
    fn list(&self, _group: &str, _resource: &str, _namespace: Option<&str>) -> Vec<Object> {
        Vec::new()
    }
    fn last_revision(&self, _group: &str, _resource: &str) -> u64 {
        0
    }
}

/// A cluster with its keys, authenticators and objects.
pub struct Cluster {
    pub keys: ClusterKeys,
    pub authentication: Authentication,
    pub lister: FakeLister,
}

impl Cluster {
    pub fn new() -> Self {
        let keys = ClusterKeys::create(at(0)).expect("keys");
        let authentication =
            Authentication::new(&keys, &TokenConfig::for_domain("cluster.local")).expect("authenticators");
        Self { keys, authentication, lister: FakeLister::default() }
    }
    /// Authenticates a certificate chain `seconds` after the start.
    pub fn authenticate_certificate(&self, pem: &str, seconds: i64) -> AuthOutcome {
        let chain: Vec<Vec<u8>> =
            kybern_authn::pki::certificates(pem).expect("PEM").iter().map(|der| der.to_vec()).collect();
        self.authenticate_der_chain(&chain, seconds)
    }
    /// Authenticates a chain of DER certificates `seconds` after the start.
    pub fn authenticate_der_chain(&self, chain: &[Vec<u8>], seconds: i64) -> AuthOutcome {
        let credentials = Credentials { chain, now: START + seconds, path: "/api/v1/pods", ..Credentials::default() };
        self.authentication.authenticator.authenticate(&credentials, &self.lister)
    }
    /// Authenticates a bearer token `seconds` after the start.
    pub fn authenticate_token(&self, token: &str, seconds: i64) -> AuthOutcome {
        let credentials =
            Credentials { bearer: Some(token), now: START + seconds, path: "/healthz", ..Credentials::default() };
        self.authentication.authenticator.authenticate(&credentials, &self.lister)
    }
}
