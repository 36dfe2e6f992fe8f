//! The controller with an API server and Pebble.

use super::pebble::Pebble;
use super::{apply, ingress, resource};
use crate::{Config, Delays};
use kybern_api::environment::{FixedClock, SystemIdGenerator};
use kybern_client::write::{DeleteOptions, ObjectPath, Writer};
use kybern_json::{Value, json};
use kybern_testkit::{TestServer, system_time, wait_until};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const SETTINGS: &str = "kube-system/kybern-acme";
const STATUS: &str = "kube-system/configmaps/kybern-acme-status";
const CHALLENGES: &str = "kube-system/configmaps/kybern-acme-challenges";
const SECRET: &str = "default/secrets/cert";
const HOUR: Duration = Duration::from_secs(3600);

struct Cluster {
    server: TestServer,
    writer: Writer,
    clock: Arc<FixedClock>,
    leader: Option<(CancellationToken, JoinHandle<()>)>,
}

impl Cluster {
    /// Creates a cluster without a leader, in which an Ingress asks for a certificate.
    async fn new(pebble: &Pebble, host: &str) -> Self {
        let server = TestServer::start().await;
        let writer = Writer::new(server.admin(), "test", 0);
        apply(&writer, "ConfigMap", SETTINGS, pebble.settings.clone()).await;
        let owners = json!({"data": {"default": "a.test b.test blocked.test", "kube-public": "c.test"}});
        apply(&writer, "ConfigMap", "kube-system/kybern-ingress-hosts", owners).await;
        apply(&writer, "IngressClass", "/kybern", json!({"spec": {"controller": "kybern.io/ingress"}})).await;
        apply(&writer, "Ingress", "default/web", ingress("cert", &[host])).await;
        Self { server, writer, clock: Arc::new(FixedClock::new(system_time())), leader: None }
    }

    async fn change_leader(&mut self, propagation: Duration) {
        if let Some((cancel, task)) = self.leader.take() {
            cancel.cancel();
            task.await.unwrap();
        }
        let config = Config {
            writer: self.writer.clone(),
            custom_kinds: self.server.server.custom_kinds(),
            clock: self.clock.clone(),
            ids: Arc::new(SystemIdGenerator),
            delays: Delays { debounce: Duration::from_millis(10), propagation },
        };
        let cancel = CancellationToken::new();
        self.leader = Some((cancel.clone(), tokio::spawn(crate::run(config, cancel))));
    }

    async fn restart_after(&mut self, time: Duration) {
        self.clock.advance(time);
        self.change_leader(Duration::ZERO).await;
    }

    async fn delete(&self, kind: &str, name: &str) {
        let path = ObjectPath { resource: &resource(kind), namespace: "default", name, subresource: "" };
        self.writer.delete(path, &DeleteOptions::default()).await.unwrap();
    }

    /// Waits until a response has or lacks a text, and returns it.
    async fn expect(&self, path: &str, text: &str, is_present: bool) -> Value {
        let get = async |path: &str| self.server.call("GET", &format!("/api/v1/namespaces/{path}"), &Value::Null).await;
        wait_until(&format!("{text} in {path} to be {is_present}"), async || {
            let response = get(path).await;
            if response.text().contains(text) == is_present {
                Ok(response.json())
            } else {
                Err(get(STATUS).await.json())
            }
        })
        .await
    }

    /// Waits until the order has ended, and returns the certificate's key.
    async fn expect_certificate(&self) -> String {
        let secret = self.expect(SECRET, "tls.key", true).await;
        self.expect(CHALLENGES, ".test", false).await;
        secret["data"]["tls.key"].as_str().unwrap().into()
    }
}

#[tokio::test]
async fn an_order_survives_an_outage_and_a_lost_leader_and_is_renewed() {
    let Some(mut pebble) = Pebble::new() else { return };
    let mut cluster = Cluster::new(&pebble, "a.test").await;
    apply(&cluster.writer, "ConfigMap", SETTINGS, json!({"data": {"certificates-per-week": "1"}})).await;
    cluster.change_leader(HOUR).await;
    cluster.expect("default/events", "cannot reach the CA", true).await;
    pebble.start().await;
    cluster.clock.advance(HOUR);
    cluster.change_leader(HOUR).await;
    cluster.expect(CHALLENGES, "a.test", true).await;
    cluster.restart_after(Duration::ZERO).await;
    let key = cluster.expect_certificate().await;
    cluster.expect(STATUS, "cannot", false).await;
    assert_eq!(pebble.orders(), 1);

    cluster.restart_after(HOUR * 50).await;
    cluster.expect(SECRET, &key, false).await;
    // Pebble's clock has not advanced, which must not lead to one order after another.
    cluster.expect(STATUS, "a clock may be wrong", true).await;
    assert_eq!(pebble.orders(), 2);
}

#[tokio::test]
async fn backoff_and_limits_survive_restarts_and_recreated_objects() {
    let Some(mut pebble) = Pebble::new() else { return };
    pebble.start().await;
    let mut cluster = Cluster::new(&pebble, "blocked.test").await;
    apply(&cluster.writer, "ConfigMap", SETTINGS, json!({"data": {"certificates-per-week": "1"}})).await;
    cluster.restart_after(Duration::ZERO).await;
    cluster.expect(STATUS, "the CA reports", true).await;
    cluster.delete("Ingress", "web").await;
    cluster.restart_after(Duration::from_secs(60)).await;
    apply(&cluster.writer, "Ingress", "default/again", ingress("other", &["blocked.test"])).await;
    let status = cluster.expect(STATUS, "default/again", true).await;
    assert!(status.to_string().contains("the next attempt is at") && pebble.orders() == 1, "{status}");

    apply(&cluster.writer, "Ingress", "default/again", ingress("cert", &["a.test"])).await;
    cluster.expect_certificate().await;
    cluster.delete("Ingress", "again").await;
    cluster.delete("Secret", "cert").await;
    cluster.restart_after(HOUR).await;
    apply(&cluster.writer, "Ingress", "default/third", ingress("cert", &["b.test"])).await;
    apply(&cluster.writer, "Ingress", "kube-public/web", ingress("cert", &["c.test"])).await;
    cluster.expect("kube-public/secrets/cert", "tls.key", true).await;
    cluster.expect(STATUS, "limit of 1 new certificates a week", true).await;
    assert_eq!(pebble.orders(), 3);
}

#[tokio::test]
async fn changed_hosts_get_a_new_certificate_unless_the_user_has_replaced_it() {
    let Some(mut pebble) = Pebble::new() else { return };
    pebble.start().await;
    let mut cluster = Cluster::new(&pebble, "a.test").await;
    cluster.restart_after(Duration::ZERO).await;
    let key = cluster.expect_certificate().await;
    apply(&cluster.writer, "Secret", "default/cert", json!({"stringData": {"extra": "kept"}})).await;

    // The CA has lost the account. A change to the settings ends the backoff.
    pebble.start().await;
    apply(&cluster.writer, "Ingress", "default/web", ingress("cert", &["a.test", "b.test"])).await;
    cluster.expect(STATUS, "the CA reports", true).await;
    apply(&cluster.writer, "ConfigMap", SETTINGS, json!({"metadata": {"annotations": {"retry": "1"}}})).await;
    assert_eq!(cluster.expect(SECRET, &key, false).await["data"]["extra"], "a2VwdA==");

    apply(&cluster.writer, "Secret", "default/cert", json!({"stringData": {"tls.crt": "mine"}})).await;
    cluster.restart_after(HOUR * 50).await;
    cluster.expect(STATUS, "left alone", true).await;
    cluster.expect(SECRET, "bWluZQ==", true).await;
}
