//! The state of the aggregation layer: the APIServices, and what their extension API servers serve.

use super::client::Connector;
use super::services::{self, ApiServiceCache, ApiServices, RemoteApi};
use super::spec::RemoteSpec;
use crate::registry::kinds::Kinds;
use arc_swap::ArcSwap;
use http::HeaderValue;
use kybern_api::attributes::Attributes;
use kybern_client::transport::AggregatedResources;
use kybern_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The discovery and OpenAPI documents fetched from extension API servers, keyed by `/apis/GROUP/VERSION`.
pub(super) type RemoteDocuments = HashMap<String, Arc<RemoteDocument>>;

/// The discovery and OpenAPI documents fetched from an extension API server for one group version.
#[derive(Clone, Default)]
pub(crate) struct RemoteDocument {
    /// The resources, in the format of aggregated discovery. `None` until they have been fetched.
    pub(super) resources: Option<Vec<Value>>,
    /// True if the last request for the resources succeeded.
    pub(super) is_current: bool,
    /// The group version's part of the OpenAPI v2 document.
    pub(super) spec: Option<Arc<RemoteSpec>>,
    /// The ETag of the most recently fetched OpenAPI v2 document.
    pub(super) spec_etag: Option<HeaderValue>,
    /// Path and query of the OpenAPI v3 document; `None` if the server only serves OpenAPI v2.
    pub(super) v3_url: Option<String>,
}

impl RemoteDocument {
    fn resource(&self, name: &str) -> Option<&Value> {
        self.resources.iter().flatten().find(|entry| entry["resource"] == name)
    }

    /// Returns true if discovery lists the resource, but without this verb.
    pub(super) fn lacks_verb(&self, resource: &str, verb: &str) -> bool {
        let verbs = self.resource(resource).map(|entry| entry["verbs"].as_array().into_iter().flatten());
        verbs.is_some_and(|mut verbs| !verbs.any(|supported| supported == verb))
    }

    /// Returns true if discovery lists the request's resource and subresource, or if it is a non-resource request.
    pub(crate) fn lists_resource(&self, request: &Attributes) -> bool {
        let Some(resource) = self.resource(&request.resource) else { return !request.is_resource() };
        let mut subresources = resource["subresources"].as_array().into_iter().flatten();
        request.subresource.is_empty() || subresources.any(|entry| entry["subresource"] == request.subresource)
    }
}

/// The APIServices, and the discovery and OpenAPI documents fetched from their extension API servers.
pub(crate) struct Aggregator {
    pub(crate) connector: Connector,
    services: ApiServiceCache,
    documents: ArcSwap<RemoteDocuments>,
    resources: watch::Sender<Arc<AggregatedResources>>,
}

impl Aggregator {
    /// Creates an aggregator with no APIServices.
    pub(crate) fn new(connector: Connector) -> Self {
        Self {
            connector,
            services: ApiServiceCache::default(),
            documents: ArcSwap::default(),
            resources: watch::Sender::default(),
        }
    }

    /// Returns the current APIServices.
    pub(crate) fn services(&self, kinds: &Kinds) -> Arc<ApiServices> {
        self.services.load(kinds)
    }

    /// Returns the extension API server for a request, or `None` if this server handles it.
    pub(crate) fn find(&self, kinds: &Kinds, attributes: &Attributes) -> Option<Arc<RemoteApi>> {
        let (group, version) = services::group_version(attributes)?;
        self.services(kinds).find(group, version).cloned()
    }

    /// Returns the most recently fetched documents for a group version.
    pub(crate) fn document(&self, api: &RemoteApi) -> Arc<RemoteDocument> {
        self.documents.load().get(&api.path()).cloned().unwrap_or_default()
    }

    /// Returns the extension API servers' parts of the OpenAPI v2 document.
    pub(crate) fn specs(&self, services: &ApiServices) -> Vec<Arc<RemoteSpec>> {
        services.remote_apis().iter().filter_map(|api| self.document(api).spec.clone()).collect()
    }

    /// Returns a watch channel with the resources that extension API servers list in their discovery documents.
    pub(crate) fn resources(&self) -> watch::Receiver<Arc<AggregatedResources>> {
        self.resources.subscribe()
    }

    /// Replaces the documents, and the resources that they describe.
    pub(super) fn replace_documents(&self, documents: RemoteDocuments, resources: AggregatedResources) {
        self.documents.store(Arc::new(documents));
        self.resources.send_if_modified(|current| {
            let has_changed = **current != resources;
            if has_changed {
                *current = Arc::new(resources);
            }
            has_changed
        });
    }
}
