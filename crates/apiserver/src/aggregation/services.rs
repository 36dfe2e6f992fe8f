//! Caches the APIServices, and decodes them again when one of them changes.

use super::client::ExtensionServer;
use super::priorities::{group_priority, version_priority};
use super::{GROUP, PLURAL};
use crate::registry::kinds::Kinds;
use arc_swap::ArcSwap;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceStatus};
use kybern_api::attributes::Attributes;
use kybern_api::environment::Lister;
use std::sync::Arc;

/// The type of the condition that reports whether an APIService is available.
pub(super) const AVAILABLE: &str = "Available";

/// A group version that an extension API server serves.
pub(crate) struct RemoteApi {
    pub(super) group: String,
    pub(super) version: String,
    /// True if the APIService's `Available` condition is true.
    pub(super) is_available: bool,
    pub(super) server: Arc<ExtensionServer>,
}

impl RemoteApi {
    /// Returns `/apis/GROUP/VERSION`.
    pub(crate) fn path(&self) -> String {
        format!("/apis/{}/{}", self.group, self.version)
    }
}

/// The priorities that an APIService sets for its group and its version.
struct Priorities {
    group: String,
    version: String,
    group_priority: i32,
    version_priority: i32,
}

/// The decoded APIServices.
#[derive(Default)]
pub(crate) struct ApiServices {
    revision: u64,
    priorities: Vec<Priorities>,
    /// The name of each APIService, and whether it is available.
    availability: Vec<(String, bool)>,
    remote_apis: Vec<Arc<RemoteApi>>,
}

impl ApiServices {
    /// Returns the group versions that extension API servers serve.
    pub(crate) fn remote_apis(&self) -> &[Arc<RemoteApi>] {
        &self.remote_apis
    }

    /// Returns the name of each APIService, and whether it is available.
    pub(crate) fn availability(&self) -> &[(String, bool)] {
        &self.availability
    }

    /// Returns the remote API for a group version, or `None` if no extension API server serves it.
    pub(crate) fn find(&self, group: &str, version: &str) -> Option<&Arc<RemoteApi>> {
        self.remote_apis.iter().find(|api| api.group == group && api.version == version)
    }

    /// Returns the priority of a group, which is the highest priority among its APIServices.
    pub(super) fn group_priority(&self, group: &str) -> i32 {
        let configured = self.priorities.iter().filter(|entry| entry.group == group).map(|entry| entry.group_priority);
        configured.max().filter(|_| group != GROUP).unwrap_or_else(|| group_priority(group))
    }

    /// Returns the priority of a version in its group.
    pub(super) fn version_priority(&self, group: &str, version: &str) -> i32 {
        let configured = self.priorities.iter().find(|entry| entry.group == group && entry.version == version);
        configured.map_or_else(|| version_priority(group, version), |entry| entry.version_priority)
    }

    fn read(kinds: &Kinds, revision: u64, previous: &Self) -> Self {
        let mut services = Self { revision, ..Self::default() };
        for object in kinds.list(GROUP, PLURAL, None) {
            match object.deserialize::<APIService>() {
                Ok(api_service) => services.add(api_service, previous),
                Err(error) => {
                    tracing::error!(name = %object.metadata.name, %error, "cannot decode the stored APIService")
                }
            }
        }
        services
    }

    fn add(&mut self, api_service: APIService, previous: &Self) {
        let is_available = api_service.status.as_ref().is_some_and(is_available);
        self.availability.push((api_service.metadata.name.unwrap_or_default(), is_available));
        let Some(spec) = api_service.spec else { return };
        let (group, version) = (spec.group.clone().unwrap_or_default(), spec.version.clone().unwrap_or_default());
        self.priorities.push(Priorities {
            group: group.clone(),
            version: version.clone(),
            group_priority: spec.group_priority_minimum,
            version_priority: spec.version_priority,
        });
        // The core group and the APIService group are always served locally.
        let Some(server) = ExtensionServer::new(&spec).filter(|_| !group.is_empty() && group != GROUP) else { return };
        let reusable = previous.find(&group, &version).filter(|api| api.server.is_same(&server));
        let server = reusable.map_or_else(|| Arc::new(server), |api| Arc::clone(&api.server));
        self.remote_apis.push(Arc::new(RemoteApi { group, version, is_available, server }));
    }
}

fn is_available(status: &APIServiceStatus) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ == AVAILABLE && condition.status == "True")
}

/// The cached APIServices.
#[derive(Default)]
pub(super) struct ApiServiceCache(ArcSwap<ApiServices>);

impl ApiServiceCache {
    /// Returns the current APIServices.
    pub(super) fn load(&self, kinds: &Kinds) -> Arc<ApiServices> {
        let (cached, revision) = (self.0.load_full(), kinds.last_revision(GROUP, PLURAL));
        if cached.revision == revision {
            return cached;
        }
        let services = Arc::new(ApiServices::read(kinds, revision, &cached));
        self.0.store(Arc::clone(&services));
        services
    }
}

/// Returns the group and version of a request under `/apis/GROUP/VERSION`.
pub(super) fn group_version(attributes: &Attributes) -> Option<(&str, &str)> {
    if attributes.is_resource() {
        return Some((&attributes.group, &attributes.version));
    }
    let mut segments = attributes.path.strip_prefix("/apis/")?.split('/');
    Some((segments.next()?, segments.next().filter(|version| !version.is_empty())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_version_is_parsed_from_non_resource_paths() {
        let parse = |path: &str| {
            let attributes = Attributes { path: path.into(), ..Attributes::default() };
            group_version(&attributes).map(|(group, version)| format!("{group} {version}"))
        };
        let expected = Some("a.b v1".to_owned());
        assert_eq!(
            [parse("/apis/a.b/v1"), parse("/apis/a.b/v1/"), parse("/apis/a.b/v1//x")],
            [expected.clone(), expected.clone(), expected]
        );
        for other in ["/apis", "/apis/", "/apis/a.b", "/apis/a.b/", "/api/v1", "/openapi/v3/apis/a.b/v1", "/"] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
