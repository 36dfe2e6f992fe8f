//! Tells other components which custom resources this server currently serves.

use kybern_api::kind::KindDef;
use std::sync::Arc;
use tokio::sync::watch;

/// The served custom resources at one revision.
#[derive(Debug)]
pub(crate) struct CustomKinds {
    /// The revision up to which changes to CustomResourceDefinitions have been processed.
    pub(crate) revision: watch::Sender<u64>,
    /// One version of each custom resource, sorted by the name of its definition: the storage version if it is served,
    /// otherwise the preferred version.
    pub(crate) kinds: watch::Sender<Arc<[Arc<KindDef>]>>,
}

impl Default for CustomKinds {
    fn default() -> Self {
        Self { revision: watch::Sender::new(0), kinds: watch::Sender::new(Arc::new([])) }
    }
}
