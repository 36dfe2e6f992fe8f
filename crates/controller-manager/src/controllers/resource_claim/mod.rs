//! Manages the ResourceClaims of pods: creates them from templates, reserves them for pods that bypassed the scheduler,
//! and releases them when their pods have terminated.

mod claims;
mod pods;

use crate::extracts::PodExtract;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use kybern_client::store::{Delta, Index, Item};
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::view::View;
use std::sync::Arc;

/// The `kind` of keys that refer to a pod instead of a claim.
const POD_KEY_KIND: &str = "pod";
/// Pods by the names of their ResourceClaims.
const PODS_BY_RESOURCE_CLAIM: Index = Index::Computed {
    name: "resource-claim",
    values: |item| item.extract::<PodExtract>().map(|pod| pod.resource_claims.to_vec()).unwrap_or_default(),
};

/// Returns the definition of the controller.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "resource-claim-controller",
        watches: vec![
            Watch::mapped::<ResourceClaim>(keys_for_claim),
            Watch::mapped::<ResourceClaimTemplate>(keys_for_template),
            Watch::mapped::<Pod>(keys_for_pod).indexed(PODS_BY_RESOURCE_CLAIM),
        ],
        writes: vec![
            Access::to::<ResourceClaim>(&["create", "delete", "patch", "update"]),
            Access::subresource::<ResourceClaim>("status", &["patch", "update"]),
            Access::subresource::<ResourceClaim>("binding", &["patch", "update"]),
            Access::subresource::<Pod>("status", &["patch", "update"]),
            Access::subresource::<Pod>("finalizers", &["update"]),
        ],
        initial_keys: Vec::new(),
        workers: 10,
        plan: Arc::new(
            |context, key| if key.kind == POD_KEY_KIND { pods::plan(context, key) } else { claims::plan(context, key) },
        ),
    }
}

fn pod_key(namespace: &str, name: &str) -> Key {
    Key { kind: POD_KEY_KIND.into(), namespace: namespace.into(), name: name.into() }
}

/// Returns true if a pod will never run (again), so that it needs no devices.
fn is_pod_done(pod: &Item) -> bool {
    pod.extract::<PodExtract>().is_some_and(|extract| {
        extract.phase.is_terminal() || pod.object.metadata.deletion_timestamp.is_some() && extract.node.is_empty()
    })
}

/// Returns the pod's key while the pod may need claims. Once the pod has finished or is gone, returns the keys of its
/// claims.
fn keys_for_pod(delta: &Delta, _: &View) -> Vec<Key> {
    let Some(latest) = delta.latest() else { return Vec::new() };
    // The claim for extended resources appears only in the pod's status, not in its spec.
    let uses_claims = |extract: &&PodExtract| extract.has_resource_claims || !extract.resource_claims.is_empty();
    let Some(extract) = latest.extract::<PodExtract>().filter(uses_claims) else { return Vec::new() };
    let (namespace, name) = (&latest.object.metadata.namespace, &latest.object.metadata.name);
    if delta.new.is_none() || is_pod_done(latest) {
        return extract.resource_claims.iter().map(|claim| Key::new(namespace.clone(), claim.clone())).collect();
    }
    let old_extract = delta.old.as_ref().and_then(|old| old.extract::<PodExtract>());
    let is_changed = old_extract.is_none_or(|o| o.node != extract.node || o.resource_claims != extract.resource_claims);
    if is_changed { vec![pod_key(namespace, name)] } else { Vec::new() }
}

/// Returns the key of the claim, and the keys of the pods that use it.
fn keys_for_claim(delta: &Delta, view: &View) -> Vec<Key> {
    let Some(latest) = delta.latest() else { return Vec::new() };
    let metadata = &latest.object.metadata;
    let owner = metadata.controller().filter(|owner| owner.kind == "Pod");
    let mut keys = vec![Key::of(latest)];
    match owner {
        Some(owner) => keys.push(pod_key(&metadata.namespace, &owner.name)),
        None => {
            let pods =
                view.of::<Pod>().lookup(PODS_BY_RESOURCE_CLAIM, Some(metadata.namespace.as_str()), &metadata.name);
            keys.extend(pods.map(|pod| pod_key(&metadata.namespace, &pod.object.metadata.name)));
        }
    }
    keys
}

/// Returns the keys of the pods that may be waiting for a newly created template. This includes pods that already have
/// a node, because a pod can be created with `spec.nodeName`.
fn keys_for_template(delta: &Delta, view: &View) -> Vec<Key> {
    let Some(template) = delta.new.as_ref().filter(|_| delta.old.is_none()) else { return Vec::new() };
    let namespace = &template.object.metadata.namespace;
    let is_waiting =
        |pod: &&Item| pod.extract::<PodExtract>().is_some_and(|e| e.has_resource_claims) && !is_pod_done(pod);
    let pods = view.of::<Pod>().in_namespace(namespace).filter(is_waiting);
    pods.map(|pod| pod_key(namespace, &pod.object.metadata.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_client::store::Store;
    use kybern_client::typed;
    use kybern_json::json;
    use kybern_reconcile::view::Source;

    #[test]
    fn the_claim_for_extended_resources_is_released_when_its_pod_terminates() {
        let pod = |phase: &str| {
            let status = json!({"phase": phase, "extendedResourceClaimStatus": {"resourceClaimName": "p-gpu"}});
            let tree = json!({"metadata": {"name": "p", "namespace": "shop"}, "status": status});
            let object = kybern_client::codec::parse_object(tree.to_string().as_bytes()).expect("a pod");
            let extract = Arc::new(PodExtract::from_object(&object));
            Some(Item { object, extract: Some(extract) })
        };
        let termination = Delta { old: pod("Running"), new: pod("Succeeded") };
        assert_eq!(keys_for_pod(&termination, &View::new(Arc::new([]))), [Key::new("shop", "p-gpu")]);
    }

    #[test]
    fn a_new_template_requeues_pods_that_already_have_a_node() {
        let parse = |name: &str, spec: kybern_json::Value| {
            let tree = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec});
            kybern_client::codec::parse_object(tree.to_string().as_bytes()).expect("an object")
        };
        let claims = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
        let object = parse("web", json!({"nodeName": "n1", "resourceClaims": claims}));
        let extract = Arc::new(PodExtract::from_object(&object));
        let mut pods = Store::default();
        pods.insert(Item { object, extract: Some(extract) });
        let view = View::new([Source::Fixed(typed::resource::<Pod>(), pods)].into());
        let template_creation = Delta { old: None, new: Some(Item { object: parse("gpu", json!({})), extract: None }) };
        assert_eq!(keys_for_template(&template_creation, &view), [pod_key("shop", "web")]);
    }
}
