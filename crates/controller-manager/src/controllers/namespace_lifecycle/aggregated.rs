//! Deletes the objects that extension API servers store in a namespace. While such a server is unavailable, or before
//! its discovery document has been read, the controller cannot tell whether any objects remain.

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use kybern_client::store::{Delta, Item};
use kybern_client::transport::{AggregatedResources, Resource};
use kybern_client::write::DeleteOptions;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{Action, ObjectRef};
use kybern_reconcile::view::View;
use smol_str::SmolStr;

/// Returns the keys of all terminating namespaces when an extension API server becomes available or unavailable, or
/// when the APIService of an unavailable one is deleted.
pub(super) fn keys_for_api_service(delta: &Delta, view: &View) -> Vec<Key> {
    let is_unavailable = |item: &Option<Item>| {
        item.as_ref().and_then(group_version_and_availability).is_some_and(|(_, is_available)| !is_available)
    };
    if is_unavailable(&delta.old) == is_unavailable(&delta.new) {
        return Vec::new();
    }
    let terminating_namespaces =
        view.of::<Namespace>().iter().filter(|item| item.object.metadata.deletion_timestamp.is_some());
    terminating_namespaces.map(Key::of).collect()
}

/// Returns the `GROUP/VERSION` that an extension API server serves, and whether the server is available.
fn group_version_and_availability(item: &Item) -> Option<(String, bool)> {
    let APIService { spec: Some(spec), status, .. } = item.object.deserialize().ok()? else { return None };
    // An APIService without a Service is served by the main API server.
    spec.service.as_ref()?;
    // The main API server always serves the core group and `apiregistration.k8s.io` itself.
    let group = spec.group.filter(|group| !group.is_empty() && group != "apiregistration.k8s.io")?;
    let conditions = status.and_then(|status| status.conditions).unwrap_or_default();
    let is_available = conditions.iter().any(|c| c.type_ == "Available" && c.status == "True");
    Some((format!("{group}/{}", spec.version.unwrap_or_default()), is_available))
}

/// Returns the message for the `NamespaceDeletionDiscoveryFailure` condition, or `None` if all extension API servers
/// are available and their resources are known.
pub(super) fn discovery_failure(view: &View, aggregated_resources: &AggregatedResources) -> Option<String> {
    let versions = view.of::<APIService>().iter().filter_map(group_version_and_availability);
    let is_known = |(version, is_available): &(String, bool)| {
        *is_available && aggregated_resources.known_versions.contains(version)
    };
    let failing_versions: Vec<String> = versions.filter(|found| !is_known(found)).map(|(version, _)| version).collect();
    let failures: Vec<String> =
        failing_versions.iter().map(|version| format!("{version}: stale GroupVersion discovery: {version}")).collect();
    let (count, list) = (failing_versions.len(), failures.join(", "));
    let text = "unable to retrieve the complete list of server APIs";
    (count > 0).then(|| format!("Discovery failed for some groups, {count} failing: {text}: {list}"))
}

/// Deletes all objects of these resources in a namespace.
pub(super) fn delete_collections(resources: &[Resource], namespace: &SmolStr) -> Vec<Action> {
    let delete_collection = |resource: &Resource| Action::Delete {
        to: ObjectRef { resource: resource.clone(), namespace: namespace.clone(), name: SmolStr::default() },
        options: DeleteOptions::default(),
        events: None,
    };
    resources.iter().map(delete_collection).collect()
}
