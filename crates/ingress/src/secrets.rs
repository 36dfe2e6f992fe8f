//! Watches the Secrets that contain TLS certificates. Each Secret that an Ingress on this node refers to has its own
//! watch.

use crate::tls;
use kybern_api::object::Object;
use kybern_client::informer::Informer;
use kybern_client::store::NamespacedName;
use kybern_client::transport::{Resource, Selection, Transport};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) struct SecretWatches {
    transport: Arc<dyn Transport>,
    provider: Arc<CryptoProvider>,
    cancel: CancellationToken,
    entries: HashMap<NamespacedName, SecretWatch>,
    changed: Arc<Notify>,
}

struct SecretWatch {
    informer: Arc<Informer>,
    /// The Secret's revision when it was last decoded.
    decoded_revision: u64,
    /// The newest valid certificate.
    certificate: Option<Arc<CertifiedKey>>,
    /// Ends the watch when the entry is dropped.
    _cancel_guard: DropGuard,
}

impl SecretWatches {
    /// Creates an empty set. All watches end when `cancel` is cancelled.
    pub(crate) fn new(transport: Arc<dyn Transport>, provider: Arc<CryptoProvider>, cancel: CancellationToken) -> Self {
        Self { transport, provider, cancel, entries: HashMap::new(), changed: Arc::default() }
    }
    /// Waits until any watched Secret changes.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
    /// Watches the Secrets in `names`, and stops watching all others.
    pub(crate) fn watch(&mut self, names: BTreeSet<NamespacedName>) {
        self.entries.retain(|name, _| names.contains(name));
        for name in names {
            if !self.entries.contains_key(&name) {
                let entry = self.start_watch(&name);
                self.entries.insert(name, entry);
            }
        }
    }

    fn start_watch(&self, name: &NamespacedName) -> SecretWatch {
        let cancel = self.cancel.child_token();
        let selection = Selection {
            namespace: name.namespace.to_string(),
            fields: format!("metadata.name={}", name.name),
            ..Selection::default()
        };
        let resource = Resource::new("", "v1", "secrets");
        let informer = Informer::start(self.transport.clone(), resource, selection, None, cancel.clone());
        let changed = self.changed.clone();
        informer.add_handler(Box::new(move |_| {
            changed.notify_one();
            true // Keeps this handler registered.
        }));
        SecretWatch { informer, decoded_revision: 0, certificate: None, _cancel_guard: cancel.drop_guard() }
    }

    /// Returns the certificate in a Secret. If the Secret's current contents are invalid, returns its last valid
    /// certificate. Returns `None` if the Secret was deleted.
    pub(crate) fn certificate(&mut self, name: &NamespacedName) -> Option<Arc<CertifiedKey>> {
        let entry = self.entries.get_mut(name)?;
        let Some(item) = entry.informer.get(name) else {
            (entry.decoded_revision, entry.certificate) = (0, None);
            return None;
        };
        if entry.decoded_revision != item.object.revision {
            entry.decoded_revision = item.object.revision;
            entry.load_certificate(&item.object, &self.provider);
        }
        entry.certificate.clone()
    }
}

impl SecretWatch {
    fn load_certificate(&mut self, secret: &Object, provider: &CryptoProvider) {
        match tls::parse_certificate(secret, provider) {
            Ok(certificate) => self.certificate = Some(Arc::new(certificate)),
            Err(e) => {
                let keeps_previous = self.certificate.is_some();
                tracing::warn!(
                    secret = %secret.metadata.key(),
                    keeps_previous,
                    "cannot use the Secret's certificate: {e}"
                );
            }
        }
    }
}
