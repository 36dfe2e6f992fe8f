//! Creates the ResourceClaim for a pod's extended resources.

use super::{Binder, dependency_error};
use crate::devices::PlannedClaim;
use crate::devices::claim::ResourceClaim;
use crate::pod::PodInfo;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim as ApiClaim;
use kybern_api::error::{Reason, Status};
use kybern_client::transport::MERGE_PATCH;
use kybern_client::typed;
use kybern_client::write::{DeleteOptions, ObjectPath};
use kybern_json::{Value, json};
use std::sync::Arc;

/// Marks the claims that the scheduler creates for extended resources.
const EXTENDED_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

impl Binder {
    /// Creates a planned claim if it does not exist yet, and records its name in the pod's status for the node to read.
    /// Returns the claim as stored in the API.
    pub(super) async fn ensure_claim_exists(
        &self,
        pod: &PodInfo,
        planned_claim: &PlannedClaim,
    ) -> Result<PlannedClaim, Status> {
        if !planned_claim.claim.uid.is_empty() {
            return Ok(planned_claim.clone());
        }
        let (desired, resource) = (&planned_claim.claim, typed::resource::<ApiClaim>());
        let (namespace, name) = (&desired.name.namespace, &desired.name.name);
        let path = ObjectPath { resource: &resource, namespace, name: "", subresource: "" };
        match self.writer.create(path, &new_claim(pod, desired)).await {
            // AlreadyExists is not an error: an earlier attempt may have created the claim.
            Err(status) if status.reason != Reason::AlreadyExists => return Err(status),
            _ => {}
        }
        let stored_claim = self.writer.transport().get(&resource, namespace, name).await.map_err(dependency_error)?;
        let claim = ResourceClaim::read(&stored_claim).map_err(|e| Status::internal(e.to_string()))?;
        if claim.deleting || claim.owner != pod.uid || !requests(&claim).eq(requests(desired)) {
            let options = DeleteOptions { uid: Some(claim.uid.to_string()), ..DeleteOptions::default() };
            self.writer.delete(ObjectPath { name, ..path }, &options).await.map_err(dependency_error)?;
            return Err(Status::new(
                Reason::Conflict,
                format!("claim {namespace}/{name} did not match the pod's requests"),
            ));
        }
        let status = json!({"extendedResourceClaimStatus": extended_claim_status(pod, desired)});
        let patch = json!({"metadata": {"uid": pod.uid}, "status": status});
        self.writer.patch(self.pod_path(pod, "status"), MERGE_PATCH, &patch).await?;
        Ok(PlannedClaim { claim, ..planned_claim.clone() })
    }
}

/// Returns the name, device class and device count for each request.
fn requests(claim: &ResourceClaim) -> impl Iterator<Item = (&str, &str, Option<usize>)> {
    claim.requests.iter().flatten().map(|request| (request.name.as_str(), request.class.as_str(), request.count))
}

fn new_claim(pod: &PodInfo, desired: &Arc<ResourceClaim>) -> Value {
    let request = |(name, class, count): (&str, &str, Option<usize>)| {
        let exactly = json!({"deviceClassName": class, "allocationMode": "ExactCount", "count": count});
        json!({"name": name, "exactly": exactly})
    };
    let owner = json!({
        "apiVersion": <Pod as k8s_openapi::Resource>::API_VERSION, "kind": <Pod as k8s_openapi::Resource>::KIND,
        "name": pod.name.name, "uid": pod.uid, "controller": true, "blockOwnerDeletion": true,
    });
    json!({
        "apiVersion": <ApiClaim as k8s_openapi::Resource>::API_VERSION,
        "kind": <ApiClaim as k8s_openapi::Resource>::KIND,
        "metadata": {
            "name": desired.name.name, "annotations": {EXTENDED_CLAIM_ANNOTATION: "true"}, "ownerReferences": [owner],
        },
        "spec": {"devices": {"requests": requests(desired).map(request).collect::<Vec<_>>()}},
    })
}

/// Returns the pod's `extendedResourceClaimStatus`: the name of the claim, and which request in the claim provides each
/// extended resource of each container.
fn extended_claim_status(pod: &PodInfo, claim: &ResourceClaim) -> Value {
    let is_claimed = |name: &str| requests(claim).any(|(request, ..)| request == name);
    let claimed_requests = pod.template.extended_requests.iter().filter(|request| is_claimed(&request.claim_request));
    let mappings = claimed_requests.map(|request| {
        let (container, resource) = (&request.container, &request.resource);
        json!({"containerName": container, "resourceName": resource, "requestName": request.claim_request})
    });
    json!({"resourceClaimName": claim.name.name, "requestMappings": mappings.collect::<Vec<_>>()})
}
