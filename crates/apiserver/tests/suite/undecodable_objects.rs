//! Tests lists, watches and writes while a stored object cannot be decoded.

use crate::helpers::{code_and_reason, expire_changes, no_body};
use futures::StreamExt;
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::environment::Lister;
use kybern_api::error::Reason;
use kybern_apiserver::Encryptor;
use kybern_client::transport::{Resource, Selection};
use kybern_json::{Value, json};
use kybern_rbac::{Authorizer, Decision};
use kybern_store::model::{Op, Txn};
use kybern_testkit::{Builder, TestServer, objects};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const PODS: &str = "/api/v1/namespaces/default/pods";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const UNSAFE_OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const STORAGE_KEY: &str = "/registry/core/secrets/default/a";

/// Stores values without encryption, and fails to decrypt them while its key is missing.
#[derive(Default)]
struct TestEncryptor {
    is_key_missing: AtomicBool,
}

impl Encryptor for TestEncryptor {
    fn encrypt(&self, _key: &[u8], plain: &[u8]) -> Result<Vec<u8>, String> {
        Ok(plain.to_vec())
    }
    fn decrypt(&self, _key: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, String> {
        if self.is_key_missing.load(Ordering::SeqCst) { Err("unknown key".into()) } else { Ok(encrypted.to_vec()) }
    }
}

/// Starts a server whose cache holds the Secrets `a` and `b`.
async fn start() -> (TestServer, Arc<TestEncryptor>) {
    let encryptor = Arc::new(TestEncryptor::default());
    let server = Builder::default().encryptor(encryptor.clone()).start().await;
    for name in ["a", "b"] {
        assert_eq!(server.call("POST", SECRETS, &objects::secret(name, "aGVsbG8=")).await.code, 201);
    }
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.code, 200);
    (server, encryptor)
}

/// Writes the Secret `a` again, as another server would with a key that this server does not have.
async fn write_with_missing_key(server: &TestServer, encryptor: &TestEncryptor) {
    encryptor.is_key_missing.store(true, Ordering::SeqCst);
    let value = server.store.get(STORAGE_KEY.as_bytes()).expect("it is stored").value.to_bytes();
    let put = Op::Put { key: STORAGE_KEY.into(), value, revision_offset: None, lease: 0, ttl: None };
    server.store.txn(Txn { ops: vec![put], ..Txn::default() }).await.expect("written");
}

/// Stores a value that is not JSON as an object in the namespace `default`, and waits until the cache has seen it.
async fn write_garbage(server: &TestServer, plural: &str, name: &str) {
    let key = format!("/registry/core/{plural}/default/{name}");
    let put = Op::Put { key: key.into(), value: "not JSON".into(), revision_offset: None, lease: 0, ttl: None };
    server.store.txn(Txn { ops: vec![put], ..Txn::default() }).await.expect("written");
    assert_eq!(server.call("GET", &format!("/api/v1/namespaces/default/{plural}"), &no_body()).await.code, 500);
}

#[tokio::test]
async fn only_lists_and_watches_that_cover_an_undecodable_object_fail() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    for query in ["", "?fieldSelector=metadata.name%3Da", "?watch=true&timeoutSeconds=5"] {
        let response = server.call("GET", &format!("{SECRETS}{query}"), &no_body()).await;
        assert_eq!(code_and_reason(&response), "500 InternalError", "{query}");
    }
    let other_secret_path = format!("{SECRETS}?fieldSelector=metadata.name%3Db");
    for path in [other_secret_path.as_str(), "/api/v1/namespaces/kube-public/secrets"] {
        assert_eq!(server.call("GET", path, &no_body()).await.code, 200, "{path}");
    }
}

#[tokio::test]
async fn a_get_does_not_return_the_last_decodable_state() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    // A list waits until the cache has caught up.
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.code, 500);
    assert_eq!(server.call("GET", &format!("{SECRETS}/a"), &no_body()).await.code, 500);
    assert_eq!(server.call("GET", &format!("{SECRETS}/b"), &no_body()).await.code, 200);
}

#[tokio::test]
async fn only_the_history_of_an_undecodable_object_fails() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    for (name, code) in [("a", 500), ("b", 200)] {
        let response = server.call("GET", &format!("{SECRETS}/{name}?history=true"), &no_body()).await;
        assert_eq!(response.code, code, "{name}");
    }
}

#[tokio::test]
async fn an_undecodable_update_ends_open_watches_and_controllers_keep_the_last_state() {
    let (server, encryptor) = start().await;
    let (client, secrets) = (server.admin(), Resource::new("", "v1", "secrets"));
    let selection = Selection { namespace: "default".into(), ..Selection::default() };
    let list = client.list(&secrets, &selection).await.expect("a list");
    let mut watch = client.watch(&secrets, &selection, list.revision).await.expect("a watch");
    write_with_missing_key(&server, &encryptor).await;
    assert!(matches!(watch.next().await, Some(Err(status)) if status.reason == Reason::Expired));
    assert_eq!(client.list(&secrets, &selection).await.expect("a list").items.len(), 2);
}

#[tokio::test]
async fn lists_recover_when_the_missing_key_arrives() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.code, 500);
    encryptor.is_key_missing.store(false, Ordering::SeqCst);
    expire_changes(&server, &["first", "second"]).await;
    let revision = server.store.get(STORAGE_KEY.as_bytes()).expect("it is stored").mod_revision;
    let list = server.call("GET", SECRETS, &no_body()).await.json();
    assert_eq!(list["items"][0]["metadata"]["resourceVersion"], revision.to_string(), "{list}");
}

#[tokio::test]
async fn lists_recover_when_the_undecodable_object_is_deleted() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.code, 500);
    encryptor.is_key_missing.store(false, Ordering::SeqCst);
    assert_eq!(server.call("DELETE", &format!("{SECRETS}/a"), &no_body()).await.code, 200);
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.json()["items"][0]["metadata"]["name"], "b");
}

#[tokio::test]
async fn an_undecodable_object_is_deleted_only_with_the_unsafe_option() {
    let (server, encryptor) = start().await;
    write_with_missing_key(&server, &encryptor).await;
    let path = format!("{SECRETS}/a");
    assert_eq!(server.call("DELETE", &path, &no_body()).await.code, 500);
    let with_precondition = json!({UNSAFE_OPTION: true, "preconditions": {"uid": "u"}});
    assert_eq!(server.call("DELETE", &path, &with_precondition).await.code, 400);
    assert_eq!(server.call("DELETE", &path, &json!({UNSAFE_OPTION: true, "dryRun": ["All"]})).await.code, 200);
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.code, 500);
    assert_eq!(server.call("DELETE", &format!("{path}?{UNSAFE_OPTION}=true"), &no_body()).await.code, 200);
    assert_eq!(server.call("GET", SECRETS, &no_body()).await.json()["items"][0]["metadata"]["name"], "b");
}

#[tokio::test]
async fn an_unsafe_deletion_releases_the_quota_of_the_object() {
    let (server, encryptor) = start().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"secrets": "2", "count/secrets": "2"}}});
    assert_eq!(server.call("POST", QUOTAS, &quota).await.code, 201);
    write_with_missing_key(&server, &encryptor).await;
    assert_eq!(server.call("DELETE", &format!("{SECRETS}/a"), &json!({UNSAFE_OPTION: true})).await.code, 200);
    encryptor.is_key_missing.store(false, Ordering::SeqCst);
    for (name, code) in [("c", 201), ("d", 403)] {
        assert_eq!(server.call("POST", SECRETS, &objects::secret(name, "aGVsbG8=")).await.code, code, "{name}");
    }
}

#[tokio::test]
async fn an_unsafe_deletion_of_a_quota_deletes_only_its_own_counters() {
    let (server, _) = start().await;
    for (name, limit) in [("damaged", "9"), ("intact", "2")] {
        let quota = json!({"metadata": {"name": name}, "spec": {"hard": {"secrets": limit}}});
        assert_eq!(server.call("POST", QUOTAS, &quota).await.code, 201);
    }
    let count_counters = || server.store.view().count(b"/quota/", b"/quota0");
    assert_eq!(count_counters(), 2);
    write_garbage(&server, "resourcequotas", "damaged").await;
    assert_eq!(server.call("DELETE", &format!("{QUOTAS}/damaged"), &json!({UNSAFE_OPTION: true})).await.code, 200);
    assert_eq!(count_counters(), 1);
    assert_eq!(server.call("POST", SECRETS, &objects::secret("c", "aGVsbG8=")).await.code, 403);
}

#[tokio::test]
async fn an_undecodable_pod_counts_with_its_last_decodable_state() {
    let server = TestServer::start().await;
    assert_eq!(server.call("POST", PODS, &objects::pod("damaged")).await.code, 201);
    write_garbage(&server, "pods", "damaged").await;
    write_garbage(&server, "pods", "never-decoded").await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "2"}}});
    assert_eq!(server.call("POST", QUOTAS, &quota).await.code, 201);
    assert_eq!(server.call("POST", PODS, &objects::pod("a")).await.code, 201);
    for (name, code) in [("never-decoded", 403), ("damaged", 201)] {
        assert_eq!(server.call("DELETE", &format!("{PODS}/{name}"), &json!({UNSAFE_OPTION: true})).await.code, 200);
        assert_eq!(server.call("POST", PODS, &objects::pod("b")).await.code, code, "after deleting {name}");
    }
}

#[tokio::test]
async fn an_undecodable_quota_is_enforced_with_its_last_decodable_state() {
    let server = TestServer::start().await;
    let quota = json!({"metadata": {"name": "damaged"}, "spec": {"hard": {"pods": "1"}}});
    assert_eq!(server.call("POST", QUOTAS, &quota).await.code, 201);
    write_garbage(&server, "resourcequotas", "damaged").await;
    write_garbage(&server, "resourcequotas", "never-decoded").await;
    for (name, code) in [("a", 201), ("b", 403)] {
        assert_eq!(server.call("POST", PODS, &objects::pod(name)).await.code, code, "{name}");
    }
    assert_eq!(server.call("DELETE", &format!("{PODS}/a"), &no_body()).await.code, 200);
    assert_eq!(server.call("POST", PODS, &objects::pod("b")).await.code, 201);
}

#[tokio::test]
async fn the_unsafe_option_does_not_skip_the_finalizers_of_a_readable_object() {
    let (server, _) = start().await;
    let mut secret = objects::secret("c", "aGVsbG8=");
    secret["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!(server.call("POST", SECRETS, &secret).await.code, 201);
    let path = format!("{SECRETS}/c");
    assert_eq!(server.call("DELETE", &path, &json!({UNSAFE_OPTION: true})).await.code, 200);
    assert!(server.call("GET", &path, &no_body()).await.json()["metadata"]["deletionTimestamp"].is_string());
}

/// Allows everything except unsafe deletions.
struct DenyUnsafeDeletion;

impl Authorizer for DenyUnsafeDeletion {
    fn authorize(&self, attributes: &Attributes, _: &dyn Lister) -> Decision {
        let is_unsafe = attributes.verb == "unsafe-delete-ignore-read-errors";
        if is_unsafe { Decision::Deny(String::new()) } else { Decision::Allow(String::new()) }
    }
    fn rules_for(&self, _: &UserInfo, _: &str, _: &dyn Lister) -> Value {
        Value::Null
    }
}

#[tokio::test]
async fn the_unsafe_option_needs_its_own_permission() {
    let server = Builder::default().authorizer(Arc::new(DenyUnsafeDeletion)).start().await;
    let path = format!("{SECRETS}/a");
    assert_eq!(server.call("DELETE", &path, &no_body()).await.code, 404);
    assert_eq!(server.call("DELETE", &path, &json!({UNSAFE_OPTION: true})).await.code, 403);
}
