//! Tests of a certificate's life cycle, with an in-memory API and a simulated clock.

use super::*;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::core::v1::{Event, ServiceAccount};
use kybern_api::environment::{FixedClock, SystemIdGenerator};
use kybern_api::tree;
use kybern_authn::pki::certificate_pem;
use kybern_client::memory::MemoryApi;
use kybern_client::transport::MERGE_PATCH;
use kybern_client::typed::resource;
use kybern_client::write::{DeleteOptions, ObjectPath};
use kybern_json::{Value, json};
use std::time::Duration;

/// A node with one pod, whose volume `v` has one certificate.
struct TestNode {
    api: MemoryApi,
    writer: Writer,
    clock: Arc<FixedClock>,
    certificates: PodCertificates,
}

impl TestNode {
    /// Starts the node, and runs it for a minute. `last_bundle` is a file that is already in the volume.
    async fn start(signer: &str, last_bundle: Option<&str>) -> Self {
        let (api, clock) = (MemoryApi::default(), Arc::new(FixedClock::new(Timestamp::UNIX_EPOCH)));
        let writer = Writer::new(Arc::new(api.clone()), "test", 0);
        let path = ObjectPath { resource: &resource::<ServiceAccount>(), namespace: "ns", name: "", subresource: "" };
        writer.create(path, &json!({"metadata": {"name": "web"}})).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        if let Some(bundle) = last_bundle {
            std::fs::create_dir_all(dir.path().join("volumes/v")).unwrap();
            std::fs::write(dir.path().join("volumes/v/bundle"), bundle).unwrap();
        }
        let source = json!({"signerName": signer, "keyType": "ED25519", "credentialBundlePath": "bundle"});
        let pod = json!({"spec": {"volumes": [{"name": "v", "projected": {"sources": [{"podCertificate": source}]}}]}});
        let requester = Requester {
            pod: InvolvedObject { kind: "Pod", namespace: "ns".into(), name: "p".into(), ..Default::default() },
            service_account: "web".into(),
            node_name: "n1".into(),
            node_uid: watch::channel(Some("n1-uid".to_owned())).1,
            writer: writer.clone(),
            events: EventRecorder::start(writer.clone(), "n1", clock.clone(), Arc::new(SystemIdGenerator)),
            clock: clock.clone(),
            notify: Arc::default(),
            creation_lock: Mutex::default(),
        };
        let pod: Pod = kybern_json::from_value(pod).unwrap();
        let node = Self { api, writer, clock, certificates: PodCertificates::start(&pod, dir.path(), requester) };
        node.run_minutes(1).await;
        node
    }

    async fn run_minutes(&self, minutes: u32) {
        for _ in 0..minutes {
            self.clock.advance(Duration::from_secs(60));
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
    }

    fn pending_requests(&self) -> Vec<String> {
        let requests = self.api.trees(&resource::<PodCertificateRequest>());
        let pending = requests.iter().filter(|request| request["status"].is_null());
        pending.map(|request| tree::text(request, "metadata.name").to_owned()).collect()
    }

    /// Sets the status of the only pending request, or deletes it.
    async fn finish_request(&self, status: Option<Value>) {
        let (requests, names) = (resource::<PodCertificateRequest>(), self.pending_requests());
        assert_eq!(names.len(), 1);
        let path = ObjectPath { resource: &requests, namespace: "ns", name: &names[0], subresource: "" };
        match status {
            Some(status) => self.writer.patch(path, MERGE_PATCH, &json!({"status": status})).await.unwrap(),
            None => self.writer.delete(path, &DeleteOptions::default()).await.unwrap(),
        };
        self.run_minutes(1).await;
    }

    /// Issues a certificate that is due for renewal after 20 minutes, and expires after 60.
    async fn issue(&self, content: &[u8]) -> Credential {
        let after = |minutes| (self.clock.now() + SignedDuration::from_mins(minutes)).to_string();
        let mut status = status_with("Issued");
        status["certificateChain"] = format!("comment\n{}", certificate_pem(content)).into();
        status["beginRefreshAt"] = after(20).into();
        status["notAfter"] = after(60).into();
        self.finish_request(Some(status)).await;
        let credential = self.certificates.credential("v", 0).unwrap();
        assert_eq!(credential.chain, certificate_pem(content));
        credential
    }

    fn key_or_error(&self) -> String {
        self.certificates.credential("v", 0).map_or_else(|error| error.to_string(), |credential| credential.key)
    }

    fn event_reasons(&self) -> Vec<String> {
        let events = self.api.trees(&resource::<Event>());
        let mut reasons: Vec<String> = events.iter().map(|event| tree::text(event, "reason").to_owned()).collect();
        reasons.sort();
        reasons
    }
}

fn status_with(condition: &str) -> Value {
    json!({"conditions": [{"type": condition, "status": "True", "reason": "Policy", "message": "a\nb",
        "lastTransitionTime": "1970-01-01T00:00:00Z"}]})
}

fn metrics_text() -> String {
    let mut out = kybern_metrics::Exposition::default();
    metrics::add_certificate_metrics(&mut out);
    out.into_text()
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_renewed_with_a_new_key_when_the_signer_says_so() {
    let node = TestNode::start("example.com/renewal", None).await;
    assert_eq!(node.key_or_error(), "credential bundle is not issued yet");
    let first = node.issue(b"first").await;
    node.run_minutes(18).await;
    assert!(node.pending_requests().is_empty());
    node.run_minutes(8).await;
    assert_eq!(node.key_or_error(), first.key);
    assert_ne!(node.issue(b"second").await.key, first.key);
    assert!(node.event_reasons().is_empty());
}

#[tokio::test(start_paused = true)]
async fn while_the_signer_is_away_the_pod_keeps_its_certificate_and_gets_events() {
    let mut node = TestNode::start("example.com/away", None).await;
    let first = node.issue(b"first").await;
    node.run_minutes(40).await;
    assert_eq!(node.event_reasons(), ["CertificateOverdueForRefresh"]);
    node.finish_request(None).await;
    node.run_minutes(25).await;
    assert_eq!(node.event_reasons(), ["CertificateExpired", "CertificateOverdueForRefresh"]);
    assert_eq!(node.key_or_error(), first.key);
    assert!(metrics_text().contains(r#"{signer_name="example.com/away",state="expired"} 1"#));
    node.issue(b"second").await;
    assert!(metrics_text().contains(r#"{signer_name="example.com/away",state="fresh"} 1"#));

    node.certificates = PodCertificates::default();
    node.run_minutes(60).await;
    assert!(node.pending_requests().is_empty());
    assert!(!metrics_text().contains("example.com/away"));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_request_is_not_repeated() {
    for (condition, state) in [("Denied", "denied"), ("Failed", "failed")] {
        let node = TestNode::start("example.com/rejection", None).await;
        node.finish_request(Some(status_with(condition))).await;
        node.run_minutes(60).await;
        let expected = format!(r#"PodCertificateRequest was permanently {state}: reason="Policy" message="a\nb""#);
        assert_eq!(node.key_or_error(), expected);
        assert_eq!(node.event_reasons(), [condition]);
        assert!(node.pending_requests().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_agent_keeps_the_files_and_reports_their_expiry() {
    let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = params.not_before + Duration::from_secs(3600);
    let bundle = format!("{}{}", key.serialize_pem(), params.self_signed(&key).unwrap().pem());
    let node = TestNode::start("example.com/restart", Some(&bundle)).await;
    node.finish_request(Some(status_with("Denied"))).await;
    assert_eq!(node.event_reasons(), ["Denied"]);
    node.run_minutes(65).await;
    assert_eq!(node.event_reasons(), ["CertificateExpired", "Denied"]);
    assert_eq!(node.key_or_error(), key.serialize_pem());
}
