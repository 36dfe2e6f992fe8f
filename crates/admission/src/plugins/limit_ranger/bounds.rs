//! Checks requests and limits against the bounds in a LimitRange: the minimum, the maximum and the maximum
//! limit-to-request ratio.

use crate::json_fields::{list, text};
use kybern_api::meta::quantity::Quantity;
use kybern_api::quota::pod::peak_container_resources;
use kybern_api::quota::{ResourceList, resource_list};
use kybern_json::Value;

/// The resources whose pod-level amounts take precedence over the containers' amounts. As in Kubernetes' LimitRanger,
/// this does not apply to huge pages.
const POD_LEVEL_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// The requests and limits of a container or pod.
#[derive(Debug, Default)]
struct ResourceRequirements {
    requests: ResourceList,
    limits: ResourceList,
}

impl ResourceRequirements {
    fn from_resources(resources: &Value) -> Self {
        Self { requests: quantities_at(resources, "/requests"), limits: quantities_at(resources, "/limits") }
    }
}

/// Returns a message for each way in which a pod violates `limit`, which is one item in a LimitRange.
pub(super) fn pod_violations(pod: &Value, limit: &Value) -> Vec<String> {
    match text(limit, "/type") {
        "Container" => {
            let containers =
                ["containers", "initContainers"].iter().flat_map(|list_name| list(pod, &format!("/spec/{list_name}")));
            containers
                .flat_map(|c| {
                    bound_violations(
                        &ResourceRequirements::from_resources(c.get("resources").unwrap_or(&Value::Null)),
                        limit,
                        "Container",
                    )
                })
                .collect()
        }
        "Pod" => bound_violations(&pod_requirements(pod), limit, "Pod"),
        _ => Vec::new(),
    }
}

/// Returns a message for each way in which a claim violates `limit`, which is one item in a LimitRange.
pub(super) fn claim_violations(claim: &Value, limit: &Value) -> Vec<String> {
    let limit_type = text(limit, "/type");
    if limit_type != "PersistentVolumeClaim" {
        return Vec::new();
    }
    // As in Kubernetes, only a claim's requests are checked. Its limits and the limit-to-request ratio are ignored.
    let requirements = ResourceRequirements {
        requests: quantities_at(claim, "/spec/resources/requests"),
        limits: ResourceList::new(),
    };
    let min_violations = quantities_at(limit, "/min")
        .into_iter()
        .filter_map(|(r, bound)| min_violation(&requirements, &r, bound, limit_type));
    let max_violations = quantities_at(limit, "/max")
        .into_iter()
        .filter_map(|(r, bound)| max_request_violation(&requirements, &r, bound, limit_type));
    min_violations.chain(max_violations).collect()
}

/// Returns a pod's effective resources: the pod-level amounts where they are set, and otherwise the most that its
/// containers need at the same time. Unlike in ResourceQuota accounting, the pod's overhead does not count.
fn pod_requirements(pod: &Value) -> ResourceRequirements {
    let effective_amounts = |list_name: &str| {
        let mut pod_level = quantities_at(pod, &format!("/spec/resources/{list_name}"));
        pod_level.retain(|resource, _| POD_LEVEL_RESOURCES.contains(&resource.as_str()));
        let mut effective = peak_container_resources(&pod["spec"], list_name);
        effective.extend(pod_level);
        effective
    };
    ResourceRequirements { requests: effective_amounts("requests"), limits: effective_amounts("limits") }
}

fn bound_violations(requirements: &ResourceRequirements, limit: &Value, limit_type: &str) -> Vec<String> {
    let min_violations = quantities_at(limit, "/min")
        .into_iter()
        .filter_map(|(r, bound)| min_violation(requirements, &r, bound, limit_type));
    let max_violations = quantities_at(limit, "/max")
        .into_iter()
        .filter_map(|(r, bound)| max_violation(requirements, &r, bound, limit_type));
    let ratio_violations = quantities_at(limit, "/maxLimitRequestRatio")
        .into_iter()
        .filter_map(|(r, bound)| ratio_violation(requirements, &r, bound, limit_type));
    min_violations.chain(max_violations).chain(ratio_violations).collect()
}

fn min_violation(
    requirements: &ResourceRequirements,
    resource: &str,
    bound: Quantity,
    limit_type: &str,
) -> Option<String> {
    let rule = format!("minimum {resource} usage per {limit_type} is {bound}");
    match (requirements.requests.get(resource), requirements.limits.get(resource)) {
        (None, _) => Some(format!("{rule}.  No request is specified")),
        (Some(request), _) if *request < bound => Some(format!("{rule}, but request is {request}")),
        (_, Some(limit)) if *limit < bound => Some(format!("{rule}, but limit is {limit}")),
        _ => None,
    }
}

fn max_violation(
    requirements: &ResourceRequirements,
    resource: &str,
    bound: Quantity,
    limit_type: &str,
) -> Option<String> {
    let rule = format!("maximum {resource} usage per {limit_type} is {bound}");
    match (requirements.limits.get(resource), requirements.requests.get(resource)) {
        (None, _) => Some(format!("{rule}.  No limit is specified")),
        (Some(limit), _) if *limit > bound => Some(format!("{rule}, but limit is {limit}")),
        (_, Some(request)) if *request > bound => Some(format!("{rule}, but request is {request}")),
        _ => None,
    }
}

fn max_request_violation(
    requirements: &ResourceRequirements,
    resource: &str,
    bound: Quantity,
    limit_type: &str,
) -> Option<String> {
    let rule = format!("maximum {resource} usage per {limit_type} is {bound}");
    match requirements.requests.get(resource) {
        None => Some(format!("{rule}.  No request is specified")),
        Some(request) if *request > bound => Some(format!("{rule}, but request is {request}")),
        Some(_) => None,
    }
}

fn ratio_violation(
    requirements: &ResourceRequirements,
    resource: &str,
    bound: Quantity,
    limit_type: &str,
) -> Option<String> {
    let rule = format!("{resource} max limit to request ratio per {limit_type} is {bound}");
    let Some(request) = requirements.requests.get(resource).filter(|request| !request.is_zero()) else {
        return Some(format!("{rule}, but no request is specified or request is 0"));
    };
    let Some(limit) = requirements.limits.get(resource).filter(|limit| !limit.is_zero()) else {
        return Some(format!("{rule}, but no limit is specified or limit is 0"));
    };
    let ratio = limit.milli() as f64 / request.milli() as f64;
    (ratio > bound.milli() as f64 / 1000.0).then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
}

/// Returns the quantities at `pointer`. Skips invalid quantities, because the object's validation rejects them.
fn quantities_at(tree: &Value, pointer: &str) -> ResourceList {
    resource_list(tree.pointer(pointer))
}
