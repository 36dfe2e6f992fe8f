//! Watches the Secrets or ConfigMaps that the routes refer to. A node may not list them, so each has its own watch.

use crate::tls;
use kybern_api::object::Object;
use kybern_client::informer::Informer;
use kybern_client::store::NamespacedName;
use kybern_client::transport::{Resource, Selection, Transport};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) struct ObjectWatches {
    resource: Resource,
    transport: Arc<dyn Transport>,
    pub(crate) provider: Arc<CryptoProvider>,
    cancel: CancellationToken,
    entries: HashMap<NamespacedName, ObjectWatch>,
    changed: Arc<Notify>,
}

struct ObjectWatch {
    informer: Arc<Informer>,
    /// True if the table that is being built has asked for the object.
    is_used: bool,
    /// True until the first table that asks for the object is in use.
    is_new: bool,
    /// The Secret's revision when it was last decoded.
    decoded_revision: u64,
    /// The newest valid certificate.
    certificate: Option<Arc<CertifiedKey>>,
    /// Ends the watch when the entry is dropped.
    _cancel_guard: DropGuard,
}

impl ObjectWatches {
    /// Creates an empty set. All watches end when `cancel` is cancelled.
    pub(crate) fn new(
        plural: &str,
        transport: Arc<dyn Transport>,
        provider: Arc<CryptoProvider>,
        cancel: CancellationToken,
    ) -> Self {
        Self {
            resource: Resource::new("", "v1", plural),
            transport,
            provider,
            cancel,
            entries: HashMap::new(),
            changed: Arc::default(),
        }
    }
    /// Waits until any watched object changes.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
    /// Returns an object, and watches it from now on.
    pub(crate) fn get(&mut self, name: &NamespacedName) -> Option<Object> {
        if !self.entries.contains_key(name) {
            self.entries.insert(name.clone(), self.start_watch(name));
        }
        let entry = self.entries.get_mut(name)?;
        entry.is_used = true;
        entry.informer.get(name).map(|item| item.object)
    }
    /// Returns the watches that have been started since the last call of [`Self::remove_unused`].
    pub(crate) fn new_watches(&self) -> Vec<Arc<Informer>> {
        self.entries.values().filter(|entry| entry.is_new).map(|entry| entry.informer.clone()).collect()
    }
    pub(crate) fn mark_unused(&mut self) {
        self.entries.values_mut().for_each(|entry| entry.is_used = false);
    }
    /// Stops watching the objects that nobody has asked for since the last call of [`Self::mark_unused`].
    pub(crate) fn remove_unused(&mut self) {
        self.entries.retain(|_, entry| {
            entry.is_new = false;
            entry.is_used
        });
    }

    fn start_watch(&self, name: &NamespacedName) -> ObjectWatch {
        let cancel = self.cancel.child_token();
        let selection = Selection {
            namespace: name.namespace.to_string(),
            fields: format!("metadata.name={}", name.name),
            ..Selection::default()
        };
        let informer = Informer::start(self.transport.clone(), self.resource.clone(), selection, None, cancel.clone());
        let changed = self.changed.clone();
        informer.add_handler(Box::new(move |_| {
            changed.notify_one();
            true // Keeps this handler registered.
        }));
        ObjectWatch {
            informer,
            is_used: true,
            is_new: true,
            decoded_revision: 0,
            certificate: None,
            _cancel_guard: cancel.drop_guard(),
        }
    }

    /// Returns the certificate in a Secret. If the Secret's current contents are invalid, returns its last valid
    /// certificate. Returns `None` if the Secret was deleted.
    pub(crate) fn certificate(&mut self, name: &NamespacedName) -> Option<Arc<CertifiedKey>> {
        let secret = self.get(name);
        let entry = self.entries.get_mut(name)?;
        let Some(secret) = secret else {
            (entry.decoded_revision, entry.certificate) = (0, None);
            return None;
        };
        if entry.decoded_revision != secret.revision {
            entry.decoded_revision = secret.revision;
            entry.load_certificate(&secret, &self.provider);
        }
        entry.certificate.clone()
    }
}

impl ObjectWatch {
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
