//! Caches the webhooks from all webhook configurations, and recompiles them when a configuration changes.

use crate::name_map::NameMap;
use crate::registry::kinds::Kinds;
use crate::webhook_client::connections::WebhookConnections;
use kybern_api::environment::Lister;
use kybern_extensions::webhook::{GROUP, WebhookSpec, parse_webhooks};
use parking_lot::Mutex;
use std::sync::Arc;

/// A webhook and the connections to it.
pub(super) struct Webhook {
    pub(super) spec: WebhookSpec,
    pub(super) connections: WebhookConnections,
}

type WebhooksAtRevision = (u64, Arc<[Webhook]>);

/// The compiled webhooks, keyed by the resource name of their configurations (mutating or validating).
#[derive(Default)]
pub(crate) struct WebhookCache(Mutex<NameMap<&'static str, WebhooksAtRevision>>);

impl WebhookCache {
    /// Returns the webhooks from all configurations of one kind, sorted by configuration name. `configurations` is that
    /// kind's plural name.
    pub(super) fn load(&self, kinds: &Kinds, configurations: &'static str) -> Arc<[Webhook]> {
        let revision = kinds.last_revision(GROUP, configurations);
        let mut cache = self.0.lock();
        if let Some((_, webhooks)) =
            cache.get(configurations).filter(|(cached_revision, _)| *cached_revision == revision)
        {
            return Arc::clone(webhooks);
        }
        let objects = kinds.list(GROUP, configurations, None);
        let trees = objects.iter().filter_map(|object| object.tree().ok());
        let webhooks: Arc<[Webhook]> = trees
            .flat_map(|tree| parse_webhooks(&tree))
            .map(|spec| Webhook { spec, connections: WebhookConnections::default() })
            .collect();
        cache.insert(configurations, (revision, Arc::clone(&webhooks)));
        webhooks
    }
}
