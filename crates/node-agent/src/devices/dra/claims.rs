//! The ResourceClaims that are prepared on this node, and which of them a pod or container uses. Does no I/O.

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A device that a driver has prepared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PreparedDevice {
    /// The requests in the claim that this device satisfies. Empty means all of them.
    pub requests: Vec<String>,
    /// The pool that the device belongs to.
    pub pool: String,
    /// The device's name in the pool.
    pub device: String,
    /// The CDI names by which the container runtime finds the device.
    pub cdi_devices: Vec<String>,
    /// Set if several claims share the device.
    pub share_id: Option<String>,
}

impl PreparedDevice {
    /// Returns true if the device was allocated for the request called `request`. An empty name matches every request.
    fn belongs_to(&self, request: &str) -> bool {
        // A subrequest is named `<request>/<subrequest>`.
        let is_request = |name: &String| name.split('/').next() == Some(request);
        request.is_empty() || self.requests.is_empty() || self.requests.iter().any(is_request)
    }
}

/// A ResourceClaim that pods on this node use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimState {
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The UIDs of the pods that use the claim.
    pub pods: BTreeSet<String>,
    /// The prepared devices by driver name. Has an entry for every driver in the claim's allocation.
    pub drivers: BTreeMap<String, Vec<PreparedDevice>>,
    /// True if this agent process has prepared the claim. The flag is not saved to disk, because a reboot may undo the
    /// preparation. After a restart, the agent therefore prepares the claim again before it creates a new sandbox.
    #[serde(skip)]
    pub is_prepared: bool,
}

/// The claims by UID.
pub type Claims = BTreeMap<String, ClaimState>;

/// A claim that a pod refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodClaim {
    /// The claim's name in `spec.resourceClaims`. Empty for the claim that backs the pod's extended resources.
    pub name_in_pod: String,
    /// The name of the ResourceClaim.
    pub name: String,
    /// True if the ResourceClaim is generated for this pod, in which case the pod must be its owner.
    pub created_for_pod: bool,
}

/// Returns a pod's claims. Skips a claim template if the controller decided that it needs no ResourceClaim.
///
/// # Errors
/// When a claim has not been created yet.
pub fn pod_claims(pod: &Pod) -> Result<Vec<PodClaim>, String> {
    let statuses = pod.status.as_ref().and_then(|s| s.resource_claim_statuses.as_ref());
    let mut claims = Vec::new();
    for claim in pod.spec.iter().flat_map(|s| s.resource_claims.iter().flatten()) {
        let created_for_pod = claim.resource_claim_name.is_none();
        let name = match &claim.resource_claim_name {
            Some(name) => Some(name.clone()),
            None => {
                let status = statuses.into_iter().flatten().find(|status| status.name == claim.name);
                let status =
                    status.ok_or_else(|| format!("pod {:?}: ResourceClaim not created yet", namespaced_name(pod)))?;
                status.resource_claim_name.clone()
            }
        };
        claims.extend(name.map(|name| PodClaim { name_in_pod: claim.name.clone(), name, created_for_pod }));
    }
    let extended = pod.status.as_ref().and_then(|s| s.extended_resource_claim_status.as_ref());
    let extended = extended.map(|status| status.resource_claim_name.clone());
    claims.extend(extended.map(|name| PodClaim { name_in_pod: String::new(), name, created_for_pod: true }));
    Ok(claims)
}

/// Returns the pod's namespace and name.
fn namespaced_name(pod: &Pod) -> String {
    let part = |part: &Option<String>| part.clone().unwrap_or_default();
    format!("{}/{}", part(&pod.metadata.namespace), part(&pod.metadata.name))
}

/// Returns the names of the drivers whose devices are allocated to a claim.
///
/// # Errors
/// When the pod is not allowed to use the claim, or the claim is not allocated.
pub fn claim_drivers(pod: &Pod, pod_claim: &PodClaim, claim: &ResourceClaim) -> Result<BTreeSet<String>, String> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = &pod_claim.name;
    let owners = claim.metadata.owner_references.iter().flatten();
    if pod_claim.created_for_pod && !owners.filter(|o| o.controller == Some(true)).any(|o| o.uid == uid) {
        let pod = namespaced_name(pod);
        return Err(format!("ResourceClaim {namespace}/{name} was not created for pod {pod} (pod is not owner)"));
    }
    let status = claim.status.as_ref();
    if !status.iter().flat_map(|s| s.reserved_for.iter().flatten()).any(|consumer| consumer.uid == uid) {
        let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
        let claim_uid = claim.metadata.uid.as_deref().unwrap_or_default();
        return Err(format!("pod {pod_name} ({uid}) is not allowed to use ResourceClaim {name} ({claim_uid})"));
    }
    let Some(allocation) = status.and_then(|s| s.allocation.as_ref()) else {
        return Err(format!("ResourceClaim {name}: not allocated"));
    };
    let results = allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
    Ok(results.map(|result| result.driver.clone()).collect())
}

/// A container's reference to a claim, or to one request in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerClaim<'a> {
    /// The claim.
    pub claim: &'a ClaimState,
    /// The claim's name in the pod. Empty for the claim that backs the pod's extended resources.
    pub name_in_pod: String,
    /// The name of the request in the claim. Empty means all requests.
    pub request: String,
}

impl<'a> ContainerClaim<'a> {
    /// Returns the devices that the container uses, each with its driver's name.
    pub fn devices(&self) -> impl Iterator<Item = (&'a String, &'a PreparedDevice)> {
        let all_devices =
            self.claim.drivers.iter().flat_map(|(driver, devices)| devices.iter().map(move |d| (driver, d)));
        all_devices.filter(move |(_, device)| device.belongs_to(&self.request))
    }
}

/// Returns the claims that a container uses, skipping any that are not in `claims`.
pub fn container_claims<'a>(claims: &'a Claims, pod: &Pod, container: &Container) -> Vec<ContainerClaim<'a>> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let referenced_claims = pod_claims(pod).unwrap_or_default();
    let find_claim = |name_in_pod: &str| {
        let name = &referenced_claims.iter().find(|claim| claim.name_in_pod == name_in_pod)?.name;
        claims.values().find(|claim| claim.name == *name && claim.pods.contains(uid))
    };
    let named_claims = container.resources.iter().flat_map(|r| r.claims.iter().flatten()).filter_map(|reference| {
        let request = reference.request.clone().unwrap_or_default();
        Some(ContainerClaim { claim: find_claim(&reference.name)?, name_in_pod: reference.name.clone(), request })
    });
    let extended_status = pod.status.iter().filter_map(|s| s.extended_resource_claim_status.as_ref());
    let mappings =
        extended_status.flat_map(|status| &status.request_mappings).filter(|m| m.container_name == container.name);
    let extended_claims = mappings.filter_map(|mapping| {
        Some(ContainerClaim {
            claim: find_claim("")?,
            name_in_pod: String::new(),
            request: mapping.request_name.clone(),
        })
    });
    named_claims.chain(extended_claims).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn pod(status: kybern_json::Value) -> Pod {
        let template = json!({"name": "b", "resourceClaimTemplateName": "t"});
        let claims = json!([{"name": "a", "resourceClaimName": "shared"}, template]);
        let container_references = json!([{"name": "a", "request": "gpu"}, {"name": "b"}]);
        let container = json!({"name": "c", "resources": {"claims": container_references}});
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u"});
        let spec = json!({"containers": [container, {"name": "d"}], "resourceClaims": claims});
        kybern_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
    }
    fn device(name: &str, requests: &[&str]) -> PreparedDevice {
        let requests = requests.iter().map(|r| (*r).to_owned()).collect();
        PreparedDevice { device: name.into(), requests, ..PreparedDevice::default() }
    }

    #[test]
    fn claims_are_found_by_name_and_by_template() {
        let error = pod_claims(&pod(json!({}))).unwrap_err();
        assert_eq!(error, "pod \"ns/p\": ResourceClaim not created yet");
        let names = |status| {
            let claims = pod_claims(&pod(status)).unwrap();
            claims.into_iter().map(|c| (c.name_in_pod, c.name, c.created_for_pod)).collect::<Vec<_>>()
        };
        let claim =
            |name_in_pod: &str, name: &str, is_generated| (name_in_pod.to_owned(), name.to_owned(), is_generated);
        let status_without_claim = json!({"resourceClaimStatuses": [{"name": "b"}]});
        assert_eq!(names(status_without_claim), [claim("a", "shared", false)]);
        let status_with_both_claims = json!({"resourceClaimStatuses": [{"name": "b", "resourceClaimName": "p-b"}],
            "extendedResourceClaimStatus": {"resourceClaimName": "p-x", "requestMappings": []}});
        assert_eq!(
            names(status_with_both_claims),
            [claim("a", "shared", false), claim("b", "p-b", true), claim("", "p-x", true)]
        );
    }

    #[test]
    fn a_pod_can_only_use_claims_that_are_reserved_for_it() {
        let pod = pod(json!({}));
        let pod_claim = |created_for_pod| PodClaim { name_in_pod: "b".into(), name: "p-b".into(), created_for_pod };
        let drivers = |created_for_pod, metadata: kybern_json::Value, status: kybern_json::Value| {
            let claim = json!({"metadata": metadata, "spec": {}, "status": status});
            claim_drivers(&pod, &pod_claim(created_for_pod), &kybern_json::from_value(claim).unwrap())
        };
        let message = drivers(true, json!({}), json!({})).unwrap_err();
        assert_eq!(message, "ResourceClaim ns/p-b was not created for pod ns/p (pod is not owner)");
        let message = drivers(false, json!({"uid": "c"}), json!({})).unwrap_err();
        assert_eq!(message, "pod p (u) is not allowed to use ResourceClaim p-b (c)");
        let consumers = json!([{"resource": "pods", "name": "p", "uid": "u"}]);
        let message = drivers(false, json!({}), json!({"reservedFor": consumers})).unwrap_err();
        assert_eq!(message, "ResourceClaim p-b: not allocated");
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        let owner = json!({"ownerReferences": [owner]});
        let result = |driver: &str| json!({"request": "r", "driver": driver, "pool": "n", "device": "d"});
        let allocation = json!({"devices": {"results": [result("x"), result("y"), result("x")]}});
        let found = drivers(true, owner, json!({"reservedFor": consumers, "allocation": allocation}));
        assert_eq!(found, Ok(["x".to_owned(), "y".to_owned()].into()));
    }

    #[test]
    fn containers_get_the_devices_of_their_requests() {
        let extended = json!({"resourceClaimName": "p-x", "requestMappings": [
            {"containerName": "d", "resourceName": "example.com/gpu", "requestName": "container-1-request-0"}]});
        let pod = pod(json!({"resourceClaimStatuses": [{"name": "b", "resourceClaimName": "p-b"}],
            "extendedResourceClaimStatus": extended}));
        let claim = |name: &str, pod_uid: &str, devices: Vec<PreparedDevice>| ClaimState {
            name: name.into(),
            pods: [pod_uid.to_owned()].into(),
            drivers: [("x".to_owned(), devices)].into(),
            ..ClaimState::default()
        };
        let shared = vec![device("a0", &["gpu/fast"]), device("a1", &["nic"]), device("a2", &[])];
        let extended = vec![device("x0", &["container-0-request-0"]), device("x1", &["container-1-request-0"])];
        let claims: Claims = [
            ("1".to_owned(), claim("shared", "u", shared)),
            ("2".to_owned(), claim("p-b", "other", vec![device("old", &[])])),
            ("3".to_owned(), claim("p-b", "u", vec![device("b0", &["r"])])),
            ("4".to_owned(), claim("p-x", "u", extended)),
        ]
        .into();
        let devices = |container: usize| {
            let container = &pod.spec.as_ref().unwrap().containers[container];
            let used = container_claims(&claims, &pod, container);
            used.iter().flat_map(|c| c.devices().map(|(_, d)| d.device.clone()).collect::<Vec<_>>()).collect::<Vec<_>>()
        };
        assert_eq!(devices(0), ["a0", "a2", "b0"]);
        assert_eq!(devices(1), ["x1"]);
    }
}
