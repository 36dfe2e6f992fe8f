//! Creates a PodCertificateRequest and waits for the signer's answer. The node watches a request only while it is
//! pending.

use super::Requester;
use super::credential::Credential;
use crate::error::{Error, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::SignedDuration;
use k8s_openapi::api::certificates::v1::{PodCertificateRequest, PodCertificateRequestStatus};
use k8s_openapi::api::core::v1::{PodCertificateProjection, ServiceAccount};
use kybern_api::quote;
use kybern_authn::pki::{PodKey, certificate_blocks};
use kybern_client::informer::Informer;
use kybern_client::store::{Item, NamespacedName};
use kybern_client::transport::Selection;
use kybern_client::typed;
use kybern_client::write::ObjectPath;
use kybern_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The longest delay after `beginRefreshAt`. It spreads the renewals of pods that started together.
const MAX_JITTER: SignedDuration = SignedDuration::from_mins(5);

/// Limits the CPU time that pods can make the agent spend on RSA keys.
static KEY_GENERATION_PERMITS: Semaphore = Semaphore::const_new(2);

/// A signer's answer.
pub(super) enum Outcome {
    Issued(Credential),
    Rejected(Rejection),
}

/// A request's `Denied` or `Failed` condition.
#[derive(Clone)]
pub(super) struct Rejection {
    /// `denied` or `failed`.
    pub(super) state: &'static str,
    /// The condition's reason and message, both quoted.
    details: [String; 2],
}

impl Rejection {
    pub(super) fn volume_error(&self) -> String {
        let [reason, message] = &self.details;
        format!("PodCertificateRequest was permanently {}: reason={reason} message={message}", self.state)
    }
}

impl Requester {
    /// Requests a certificate for a new key, and waits for the answer. Records an event if the signer rejects it.
    ///
    /// # Errors
    /// When the request cannot be created, or is deleted without an answer.
    pub(super) async fn request(&self, source: &PodCertificateProjection) -> Result<Outcome> {
        let (name, key) = self.create(source).await?;
        let request = format!("PodCertificateRequest {}/{name}", self.pod.namespace);
        let status = self.wait_for_answer(&name).await.unwrap_or_default();
        let Some(condition) = status.conditions.iter().flatten().next() else {
            return Err(Error::Setup(format!("{request} was deleted before its signer answered")));
        };
        let (state, verb) = match condition.type_.as_str() {
            "Issued" => {
                let incomplete = || Error::Setup(format!("{request} is issued, but has no valid certificate"));
                return issued_credential(key, &status).map(Outcome::Issued).ok_or_else(incomplete);
            }
            "Denied" => ("denied", "was denied"),
            _ => ("failed", "failed"),
        };
        let (reason, message) = (quote::go(&condition.reason), quote::go(&condition.message));
        self.events.warn(&self.pod, &condition.type_, format!("{request} {verb}, reason={reason}, message={message}"));
        Ok(Outcome::Rejected(Rejection { state, details: [reason, message] }))
    }

    /// Creates a request. Returns its name and the private key.
    async fn create(&self, source: &PodCertificateProjection) -> Result<(String, String)> {
        let _guard = self.creation_lock.lock().await;
        let (pod, accounts) = (&self.pod, typed::resource::<ServiceAccount>());
        let account = self.writer.transport().get(&accounts, &pod.namespace, &self.service_account).await?;
        let node_uid = self.node_uid.clone().wait_for(Option::is_some).await.ok().and_then(|uid| (*uid).clone());
        let key = generate_key(source.key_type.clone()).await?;
        let body = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
            "metadata": {
                "generateName": "req-",
                "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid}],
            },
            "spec": {
                "signerName": source.signer_name,
                "podName": pod.name, "podUID": pod.uid,
                "serviceAccountName": self.service_account, "serviceAccountUID": account.metadata.uid.as_str(),
                "nodeName": self.node_name, "nodeUID": node_uid,
                "maxExpirationSeconds": source.max_expiration_seconds,
                "stubPKCS10Request": BASE64.encode(&key.stub_request),
                "unverifiedUserAnnotations": source.user_annotations,
            },
        });
        let resource = typed::resource::<PodCertificateRequest>();
        let path = ObjectPath { resource: &resource, namespace: &pod.namespace, name: "", subresource: "" };
        let response = self.writer.create(path, &body).await?;
        let created: PodCertificateRequest = kybern_json::from_slice(&response.bytes)
            .map_err(|source| Error::Decode { target: "PodCertificateRequest", source })?;
        Ok((created.metadata.name.unwrap_or_default(), key.pem))
    }

    /// Returns a request's status once it has a condition, or `None` once the request is gone.
    async fn wait_for_answer(&self, name: &str) -> Option<PodCertificateRequestStatus> {
        let key = NamespacedName::new(self.pod.namespace.as_str(), name);
        let fields = format!("spec.nodeName={},metadata.name={name}", self.node_name);
        let selection = Selection { namespace: self.pod.namespace.clone(), fields, ..Selection::default() };
        let (resource, cancel) = (typed::resource::<PodCertificateRequest>(), CancellationToken::new());
        let informer = Informer::start(self.writer.transport().clone(), resource, selection, None, cancel.clone());
        let _stop_watch = cancel.drop_guard();
        informer.wait_until(|store| store.get(&key).is_none_or(|item| final_status(item).is_some())).await;
        final_status(&informer.get(&key)?)
    }
}

fn final_status(request: &Item) -> Option<PodCertificateRequestStatus> {
    let status = request.object.deserialize::<PodCertificateRequest>().ok()?.status;
    status.filter(|status| status.conditions.as_ref().is_some_and(|conditions| !conditions.is_empty()))
}

fn issued_credential(key: String, status: &PodCertificateRequestStatus) -> Option<Credential> {
    let chain = certificate_blocks(status.certificate_chain.as_deref()?).ok()?.concat();
    // The chain contains a new public key, so its hash is a random number.
    let jitter = MAX_JITTER * i32::from(Sha256::digest(&chain)[0]) / 256;
    let refresh_at = status.begin_refresh_at.as_ref()?.0.checked_add(jitter).ok()?;
    Some(Credential { key, chain, refresh_at, expires_at: status.not_after.as_ref()?.0 })
}

async fn generate_key(key_type: String) -> Result<PodKey> {
    let permit = KEY_GENERATION_PERMITS.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        PodKey::generate(&key_type).map_err(|e| Error::Setup(e.to_string()))
    });
    task.await.unwrap_or_else(|e| Err(Error::Setup(e.to_string())))
}
