//! Builds the legacy and aggregated discovery documents from the served kinds.
//!
//! Every function takes all kinds, both built-in and custom. Kinds that are marked `NotServed` are filtered out here.

use crate::aggregation::priorities::group_priority;
use crate::component_status::is_component_status;
use base64::Engine as _;
use kybern_api::kind::{KindDef, ServedVersion, Subresource, Support};
use kybern_extensions::kind::version_priority;
use kybern_json::{Value, json};
use sha2::{Digest, Sha256, Sha512};
use std::cmp::Reverse;

/// Content type of aggregated discovery documents.
pub const AGGREGATED_CONTENT_TYPE: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// True if the Accept header requests aggregated discovery in any of its media ranges, not necessarily the first.
pub fn wants_aggregated(accept: &str) -> bool {
    let parameters = ["g=apidiscovery.k8s.io", "v=v2", "as=APIGroupDiscoveryList"];
    accept.split(',').any(|media| {
        let mut parts = media.split(';').map(str::trim);
        let is_json = matches!(parts.next(), Some("application/json" | "application/*" | "*/*"));
        is_json && parameters.iter().all(|parameter| parts.clone().any(|part| part == *parameter))
    })
}

/// Returns the ETag of a discovery document: its quoted SHA-512.
pub fn etag(body: &[u8]) -> String {
    format!("\"{}\"", hex::encode_upper(Sha512::digest(body)))
}

/// Returns the document at `/api`. `address` is the host and port that clients outside pods should use.
pub fn core_versions(address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

/// Returns the document at `/apis`.
pub fn group_list(kinds: &[&KindDef]) -> Value {
    let groups: Vec<Value> =
        groups(kinds).iter().filter(|g| !g.is_empty()).filter_map(|g| group_body(kinds, g)).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// Returns the document at `/api/v1` or `/apis/GROUP/VERSION`, or `None` if that group version is not served.
pub fn resource_list(kinds: &[&KindDef], group: &str, version: &str) -> Option<Value> {
    let mut resources = Vec::new();
    for (def, served) in kinds_in_version(kinds, group, version) {
        resources.push(resource_entry(def));
        resources.extend(def.subresources.iter().map(|s| subresource_entry(def, served, s)));
    }
    if resources.is_empty() {
        return None;
    }
    let mut body =
        json!({"kind": "APIResourceList", "groupVersion": group_version(group, version), "resources": resources});
    if !group.is_empty() {
        body["apiVersion"] = "v1".into();
    }
    Some(body)
}

/// Returns the aggregated discovery document for `/api` if `core` is true, otherwise the one for `/apis`.
pub fn aggregated(kinds: &[&KindDef], core: bool) -> Value {
    let items: Vec<Value> = groups(kinds)
        .into_iter()
        .filter(|group| group.is_empty() == core)
        .map(|group| {
            let versions: Vec<Value> =
                versions(kinds, group).into_iter().map(|v| aggregated_version(kinds, group, v)).collect();
            let metadata = if core { json!({}) } else { json!({"name": group}) };
            json!({"metadata": metadata, "versions": versions})
        })
        .collect();
    json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items})
}

/// Returns every served group and version, in discovery order.
pub fn group_versions<'a>(kinds: &[&'a KindDef]) -> Vec<(&'a str, &'a str)> {
    groups(kinds).into_iter().flat_map(|g| versions(kinds, g).into_iter().map(move |v| (g, v))).collect()
}

/// Returns an `apiVersion`, such as `v1` or `apps/v1`.
pub fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// Returns the kinds served in one group version, sorted by resource name.
pub fn kinds_in_version<'a>(
    kinds: &[&'a KindDef],
    group: &str,
    version: &str,
) -> Vec<(&'a KindDef, &'a ServedVersion)> {
    let mut found: Vec<_> = served_kinds(kinds, group).filter_map(|def| Some((def, def.version(version)?))).collect();
    found.sort_by(|a, b| a.0.plural.cmp(&b.0.plural));
    found
}

fn served_kinds<'a>(kinds: &[&'a KindDef], group: &str) -> impl Iterator<Item = &'a KindDef> {
    kinds.iter().copied().filter(move |def| def.group == group && def.support != Support::NotServed)
}

fn groups<'a>(kinds: &[&'a KindDef]) -> Vec<&'a str> {
    let mut groups: Vec<&str> =
        kinds.iter().filter(|def| def.support != Support::NotServed).map(|def| def.group.as_str()).collect();
    groups.sort_unstable_by_key(|g| (Reverse(group_priority(g)), *g));
    groups.dedup();
    groups
}

/// Returns the versions of a group in the order in which its kinds list them, preferred first.
fn versions<'a>(kinds: &[&'a KindDef], group: &str) -> Vec<&'a str> {
    let mut versions: Vec<&str> = Vec::new();
    let mut group_kinds: Vec<&KindDef> = served_kinds(kinds, group).collect();
    // The kinds with the most versions determine the order.
    group_kinds.sort_by_key(|def| std::cmp::Reverse(def.served.len()));
    // A custom resource has a separate `KindDef` for each version.
    if group_kinds.iter().any(|def| def.is_custom()) {
        group_kinds.sort_by_cached_key(|def| version_priority(&def.served[0].version));
    }
    for served in group_kinds.iter().flat_map(|def| &def.served) {
        if !versions.contains(&served.version.as_str()) {
            versions.push(&served.version);
        }
    }
    versions
}

fn group_body(kinds: &[&KindDef], group: &str) -> Option<Value> {
    let versions: Vec<Value> = versions(kinds, group)
        .into_iter()
        .map(|v| json!({"groupVersion": group_version(group, v), "version": v}))
        .collect();
    let preferred = versions.first()?.clone();
    Some(json!({"name": group, "versions": versions, "preferredVersion": preferred}))
}

/// The verbs that a custom resource still supports while its CRD is being deleted.
const TERMINATING_VERBS: [&str; 5] = ["delete", "deletecollection", "get", "list", "watch"];

/// Returns a resource's verbs in the order in which Kubernetes lists them.
fn verbs(def: &KindDef) -> Vec<&str> {
    if !def.is_custom() {
        return sorted_verbs(&def.verbs);
    }
    let verbs = def.verbs.iter().map(|verb| verb.as_str());
    verbs.filter(|verb| !def.terminating || TERMINATING_VERBS.contains(verb)).collect()
}

fn sorted_verbs<'a>(verbs: impl IntoIterator<Item = &'a smol_str::SmolStr>) -> Vec<&'a str> {
    let mut verbs: Vec<&str> = verbs.into_iter().map(|v| v.as_str()).collect();
    verbs.sort_unstable();
    verbs
}

fn resource_entry(def: &KindDef) -> Value {
    let mut body = json!({
        "name": def.plural, "singularName": def.singular, "namespaced": def.namespaced(), "kind": def.kind,
        "verbs": verbs(def),
    });
    add_short_names_and_categories(&mut body, def);
    if def.verbs.iter().any(|v| v == "get") && !is_component_status(def) {
        body["storageVersionHash"] = storage_version_hash(def).into();
    }
    body
}

fn add_short_names_and_categories(body: &mut Value, def: &KindDef) {
    if !def.short_names.is_empty() {
        body["shortNames"] = json!(def.short_names);
    }
    if !def.categories.is_empty() {
        body["categories"] = json!(def.categories);
    }
}

fn subresource_entry(def: &KindDef, served: &ServedVersion, sub: &Subresource) -> Value {
    let mut body = json!({
        "name": format!("{}/{}", def.plural, sub.name), "singularName": "", "namespaced": def.namespaced(),
        "kind": sub.kind, "verbs": sorted_verbs(&sub.verbs),
    });
    if has_other_group_version(def, served, sub) {
        body["group"] = sub.group.as_str().into();
        body["version"] = sub.version.as_str().into();
    }
    body
}

/// True if the subresource's kind belongs to a different group version than the one in its URL path. A subresource that
/// has the same kind as its parent resource is always served in the path's version.
fn has_other_group_version(def: &KindDef, served: &ServedVersion, sub: &Subresource) -> bool {
    sub.group != def.group || (sub.version != served.version && sub.kind != def.kind)
}

fn aggregated_version(kinds: &[&KindDef], group: &str, version: &str) -> Value {
    let resources: Vec<Value> = kinds_in_version(kinds, group, version)
        .into_iter()
        .map(|(def, served)| aggregated_resource(def, served))
        .collect();
    json!({"version": version, "freshness": "Current", "resources": resources})
}

fn aggregated_resource(def: &KindDef, served: &ServedVersion) -> Value {
    // For a built-in kind and its subresources, group and version are empty if they match the path.
    let (own_group, own_version) = if def.is_custom() { (&*def.group, &*served.version) } else { ("", "") };
    let mut body = json!({
        "resource": def.plural,
        "responseKind": {"group": own_group, "version": own_version, "kind": def.kind},
        "scope": if def.namespaced() { "Namespaced" } else { "Cluster" },
        "singularResource": def.singular,
        "verbs": verbs(def),
    });
    add_short_names_and_categories(&mut body, def);
    let subresources: Vec<Value> = def
        .subresources
        .iter()
        .map(|sub| {
            let (group, version) = if has_other_group_version(def, served, sub) {
                (&*sub.group, &*sub.version)
            } else {
                (own_group, own_version)
            };
            json!({
                "subresource": sub.name,
                "responseKind": {"group": group, "version": version, "kind": sub.kind},
                "verbs": sorted_verbs(&sub.verbs),
            })
        })
        .collect();
    if !subresources.is_empty() {
        body["subresources"] = subresources.into();
    }
    body
}

/// Returns a hash that changes with a kind's storage version: 8 bytes of SHA-256 in base64.
fn storage_version_hash(def: &KindDef) -> String {
    let group = def.storage_resource.as_ref().map_or(&def.group, |(group, _)| group);
    let stored = def.stored_version();
    let version = stored.custom.as_ref().map_or(stored.version.as_str(), |custom| custom.stored_version());
    let text = format!("{group}/{version}/{}", def.kind);
    base64::engine::general_purpose::STANDARD.encode(&Sha256::digest(text)[..8])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregation::discovery::find_group;

    fn kinds() -> Vec<&'static KindDef> {
        kybern_api::kinds::table().iter().collect()
    }

    #[test]
    fn the_core_version_lists_pods_and_their_subresources() {
        let body = resource_list(&kinds(), "", "v1").unwrap();
        assert_eq!(body.get("apiVersion"), None);
        let find = |name: &str| body["resources"].as_array().unwrap().iter().find(|r| r["name"] == name).unwrap();
        let pods = find("pods");
        assert_eq!(pods["storageVersionHash"], "xPOwRZ+Yhw8=");
        assert_eq!(pods["verbs"][0], "create");
        assert_eq!((&pods["shortNames"][0], &pods["categories"][0]), (&"po".into(), &"all".into()));
        let eviction = find("pods/eviction");
        assert_eq!((&eviction["group"], &eviction["kind"]), (&"policy".into(), &"Eviction".into()));
        assert_eq!(find("pods/status").get("group"), None);
        assert_eq!(resource_list(&kinds(), "apps", "v9"), None);
    }

    #[test]
    fn groups_are_sorted_by_priority_and_prefer_their_first_version() {
        let list = group_list(&kinds());
        let names: Vec<&str> = list["groups"].as_array().unwrap().iter().filter_map(|g| g["name"].as_str()).collect();
        let position = |name: &str| names.iter().position(|n| *n == name);
        assert!(position("apps") < position("batch") && position("batch") < position("storage.k8s.io"), "{names:?}");
        let autoscaling = find_group(list.clone(), "autoscaling").unwrap();
        assert_eq!(autoscaling["preferredVersion"]["groupVersion"], "autoscaling/v2");
        assert_eq!(autoscaling["versions"].as_array().map(Vec::len), Some(2));
        assert_eq!(find_group(list, "nonsense.io"), None);
    }

    #[test]
    fn aggregated_documents_split_core_from_groups() {
        let core = aggregated(&kinds(), true);
        assert_eq!(core["items"].as_array().map(Vec::len), Some(1));
        let resources = &core["items"][0]["versions"][0]["resources"];
        let pods = resources.as_array().unwrap().iter().find(|r| r["resource"] == "pods").unwrap();
        assert_eq!(pods["scope"], "Namespaced");
        assert!(pods["subresources"].as_array().unwrap().iter().any(|s| s["responseKind"]["kind"] == "PodExecOptions"));
        assert!(aggregated(&kinds(), false)["items"].as_array().unwrap().iter().all(|i| i["metadata"]["name"] != ""));
    }

    #[test]
    fn accept_header_selects_aggregated_discovery() {
        assert!(wants_aggregated(
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json"
        ));
        assert!(wants_aggregated(
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList, application/json; g=apidiscovery.k8s.io; v=v2; as=APIGroupDiscoveryList"
        ));
        assert!(wants_aggregated(
            "application/json,application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
        ));
        assert!(!wants_aggregated("application/json"));
        assert!(!wants_aggregated(
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json"
        ));
        assert!(!wants_aggregated(""));
    }
}
