//! The resources and host ports that a pod uses on its node.

use super::spec::{Container, ContainerStatus, Spec, Status};
use kybern_api::meta::quantity::Quantity;
use kybern_json::Value;
use smol_str::{SmolStr, format_smolstr};
use std::collections::BTreeMap;

pub(crate) const CPU: &str = "cpu";
pub(crate) const MEMORY: &str = "memory";
pub(crate) const PODS: &str = "pods";
/// The requests that are assumed for scoring if a container specifies none, in millicores and bytes.
const DEFAULT_REQUESTS: [(&str, i64); 2] = [(CPU, 100), (MEMORY, 200 << 20)];

/// Upper limit for every amount, low enough that the sum over a thousand pods does not overflow. No machine has this
/// much, so a pod that requests more would not fit anywhere anyway.
const MAX_AMOUNT: i64 = 1 << 53;

/// Amounts by resource name: millicores for CPU, whole units for everything else.
pub(crate) type Amounts = BTreeMap<SmolStr, i64>;

/// A host port that a pod uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(crate) ip: SmolStr,
    pub(crate) protocol: SmolStr,
    pub(crate) port: i32,
}

impl HostPort {
    /// Returns true if the two ports cannot both be used on one node.
    pub(crate) fn collides(&self, other: &Self) -> bool {
        let is_wildcard = |ip: &str| ip.is_empty() || ip == "0.0.0.0" || ip == "::";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || is_wildcard(&self.ip) || is_wildcard(&other.ip))
    }
}

/// Returns millicores for CPU, and whole units for everything else. An invalid quantity counts as zero, but the API
/// server never stores one.
fn amount(resource: &str, value: &Value) -> i64 {
    let quantity = Quantity::from_value(value).unwrap_or(Quantity::ZERO);
    let amount = if resource == CPU { quantity.milli() } else { quantity.value() };
    amount.clamp(0, MAX_AMOUNT)
}

/// Reads a resource list.
pub(crate) fn amounts(resources: &BTreeMap<SmolStr, Value>) -> Amounts {
    resources.iter().map(|(name, value)| (name.clone(), amount(name, value))).collect()
}

fn add(total: &mut Amounts, addend: &Amounts) {
    for (name, amount) in addend {
        let sum = total.entry(name.clone()).or_insert(0);
        *sum = (*sum + *amount).min(MAX_AMOUNT);
    }
}

fn raise_to(total: &mut Amounts, at_least: &Amounts) {
    for (name, minimum) in at_least {
        let value = total.entry(name.clone()).or_insert(0);
        *value = (*value).max(*minimum);
    }
}

/// Returns the pod's peak requests, including a request of 1 for the `pods` resource.
pub(super) fn requests(spec: &Spec, status: &Status) -> Amounts {
    let mut total = peak_requests(spec, status, &[]);
    total.insert(PODS.into(), 1);
    total.retain(|_, n| *n != 0);
    total
}

/// Returns the CPU (millicores) and memory (bytes) requests that are used to score nodes. Containers without requests
/// are treated as requesting `DEFAULT_REQUESTS`. The `requests` argument must hold the pod's peak requests.
pub(super) fn non_zero_requests(spec: &Spec, status: &Status, requests: &Amounts) -> (i64, i64) {
    let needs_no_defaults = |container: &Container| {
        DEFAULT_REQUESTS.iter().all(|(resource, _)| container.resources.requests.contains_key(*resource))
    };
    if spec.init_containers.iter().chain(&spec.containers).all(needs_no_defaults) {
        cpu_and_memory(requests)
    } else {
        cpu_and_memory(&peak_requests(spec, status, &DEFAULT_REQUESTS))
    }
}

fn cpu_and_memory(total: &Amounts) -> (i64, i64) {
    (total.get(CPU).copied().unwrap_or(0), total.get(MEMORY).copied().unwrap_or(0))
}

/// The stages through which a resize passes.
#[derive(Clone, Copy)]
enum Stage {
    Desired,
    Allocated,
    Actual,
}

/// Returns the largest amounts that the pod requests at any stage of a resize. A resize that the node has rejected as
/// infeasible does not count. Pod-level requests take precedence; the pod's overhead is added.
fn peak_requests(spec: &Spec, status: &Status, defaults: &[(&str, i64)]) -> Amounts {
    let is_infeasible = status.conditions.iter().any(|c| c.kind == "PodResizePending" && c.reason == "Infeasible");
    let stages: &[Stage] = if status.container_statuses.is_empty() {
        &[Stage::Desired]
    } else if is_infeasible {
        &[Stage::Allocated, Stage::Actual]
    } else {
        &[Stage::Desired, Stage::Allocated, Stage::Actual]
    };
    let mut total = Amounts::new();
    for stage in stages {
        raise_to(&mut total, &peak_of_containers(spec, status, *stage, defaults));
    }
    let mut pod_level_requests = amounts(&spec.resources.requests);
    pod_level_requests.retain(|name, _| name == CPU || name == MEMORY || name.starts_with("hugepages-"));
    pod_level_requests.retain(|name, _| !(is_infeasible && status.allocated_resources.contains_key(name)));
    total.extend(pod_level_requests);
    add(&mut total, &amounts(&spec.overhead));
    if !spec.resources.requests.is_empty() {
        raise_to(&mut total, &amounts(&status.resources.requests));
        raise_to(&mut total, &amounts(&status.allocated_resources));
    }
    total
}

/// Returns the larger of two sums: all app containers plus all sidecars, or one init container plus the sidecars
/// started before it.
fn peak_of_containers(spec: &Spec, status: &Status, stage: Stage, defaults: &[(&str, i64)]) -> Amounts {
    let mut total = Amounts::new();
    let mut init_peak = Amounts::new();
    for init in &spec.init_containers {
        let mut requests = container_requests(init, &status.init_container_statuses, stage, defaults);
        if init.is_sidecar() {
            add(&mut total, &requests);
        } else {
            add(&mut requests, &total);
            raise_to(&mut init_peak, &requests);
        }
    }
    for container in &spec.containers {
        add(&mut total, &container_requests(container, &status.container_statuses, stage, defaults));
    }
    raise_to(&mut total, &init_peak);
    total
}

/// Returns a container's requests at one stage, or at the latest earlier stage that the node has reported.
fn container_requests(
    container: &Container,
    statuses: &[ContainerStatus],
    stage: Stage,
    defaults: &[(&str, i64)],
) -> Amounts {
    let mut result = amounts(match (stage, statuses.iter().find(|s| s.name == container.name)) {
        (Stage::Actual, Some(status)) if !status.resources.requests.is_empty() => &status.resources.requests,
        (Stage::Actual | Stage::Allocated, Some(status)) if !status.allocated_resources.is_empty() => {
            &status.allocated_resources
        }
        _ => &container.resources.requests,
    });
    for (name, amount) in defaults {
        result.entry((*name).into()).or_insert(*amount);
    }
    result
}

/// A container's request for an extended resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExtendedRequest {
    pub(crate) container: SmolStr,
    pub(crate) resource: SmolStr,
    pub(crate) count: usize,
    /// The name of the corresponding request in the ResourceClaim, if the resource is provided through one.
    pub(crate) claim_request: SmolStr,
}

/// Returns the requests for extended resources. An init container reuses the claim request of a later container that
/// needs the same amount of the same resource.
pub(super) fn extended_requests(spec: &Spec) -> Vec<ExtendedRequest> {
    let mut requests: Vec<ExtendedRequest> = Vec::new();
    let containers = spec.init_containers.iter().map(|c| (c, !c.is_sidecar()));
    let containers: Vec<_> = containers.chain(spec.containers.iter().map(|c| (c, false))).collect();
    for (index, (container, is_init)) in containers.into_iter().enumerate().rev() {
        let extended_resources = container.resources.requests.iter().filter(|(name, _)| name.contains('/'));
        for (position, (resource, value)) in extended_resources.enumerate() {
            let count = usize::try_from(amount(resource, value)).unwrap_or(0);
            let mut later_requests = requests.iter().filter(|r| is_init && r.resource == *resource && r.count == count);
            let shared_request = later_requests.next().map(|request| request.claim_request.clone());
            let claim_request =
                shared_request.unwrap_or_else(|| format_smolstr!("container-{index}-request-{position}"));
            let (container, resource) = (container.name.clone(), resource.clone());
            requests.push(ExtendedRequest { container, resource, count, claim_request });
        }
    }
    requests.retain(|request| request.count > 0);
    requests
}

pub(super) fn ports(spec: &Spec) -> Vec<HostPort> {
    let sidecars = spec.init_containers.iter().filter(|c| c.is_sidecar());
    let ports = spec.containers.iter().chain(sidecars).flat_map(|c| &c.ports).filter(|p| p.host_port > 0);
    ports.map(|p| HostPort { ip: p.host_ip.clone(), protocol: p.protocol.clone(), port: p.host_port }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::spec::PodView;
    use super::*;
    use kybern_json::json;

    #[test]
    fn a_pod_that_is_being_resized_uses_the_larger_of_its_actual_and_desired_requests() {
        let pod = json!({
            "spec": {"resources": {"requests": {"cpu": "1", "memory": "2Gi"}}, "containers": [{"name": "a"}]},
            "status": {"resources": {"requests": {"cpu": "2"}}, "allocatedResources": {"cpu": "1", "memory": "1Gi"}},
        });
        let PodView { spec, status } = kybern_json::from_value(pod).unwrap();
        let used = requests(&spec, &status);
        assert_eq!((used[CPU], used[MEMORY]), (2000, 2 << 30));
    }

    #[test]
    fn moved_requests_count_once_and_an_infeasible_resize_does_not_count() {
        let desired = |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let allocated = |name: &str, cpu: &str| json!({"name": name, "allocatedResources": {"cpu": cpu}});
        for (cpu, reason, expected) in
            [("3", "Deferred", 4000), ("99", "Deferred", 100_000), ("99", "Infeasible", 4000)]
        {
            let pod = json!({
                "spec": {"containers": [desired("a", "1"), desired("b", cpu)]},
                "status": {
                    "containerStatuses": [allocated("a", "3"), allocated("b", "1")],
                    "conditions": [{"type": "PodResizePending", "reason": reason}],
                },
            });
            let PodView { spec, status } = kybern_json::from_value(pod).unwrap();
            assert_eq!(requests(&spec, &status)[CPU], expected, "{cpu} {reason}");
        }
    }

    #[test]
    fn init_containers_reuse_the_claim_requests_of_later_containers() {
        let container = |name: &str, count: i64, policy: &str| {
            let requests = json!({"cpu": "1", "example.com/gpu": count.to_string()});
            json!({"name": name, "restartPolicy": policy, "resources": {"requests": requests}})
        };
        let init = [container("same", 2, ""), container("other", 1, ""), container("sidecar", 2, "Always")];
        let spec = json!({"initContainers": init, "containers": [container("main", 2, ""), container("none", 0, "")]});
        let PodView { spec, .. } = kybern_json::from_value(json!({ "spec": spec })).unwrap();
        let format_request = |r: ExtendedRequest| format!("{} {}={}", r.container, r.claim_request, r.count);
        let expected = [
            "main container-3-request-0=2",
            "sidecar container-2-request-0=2",
            "other container-1-request-0=1",
            "same container-3-request-0=2",
        ];
        assert_eq!(extended_requests(&spec).into_iter().map(format_request).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn non_zero_requests_equal_the_peak_with_default_requests() {
        let request_lists = [json!({}), json!({"cpu": "1"}), json!({"cpu": "0", "memory": "1Mi"})];
        for (init, main) in request_lists.iter().flat_map(|init| request_lists.iter().map(move |main| (init, main))) {
            let pod = json!({"spec": {
                "initContainers": [{"name": "init", "resources": {"requests": init}}],
                "containers": [{"name": "main", "resources": {"requests": main}}],
            }});
            let PodView { spec, status } = kybern_json::from_value(pod).unwrap();
            let expected = cpu_and_memory(&peak_requests(&spec, &status, &DEFAULT_REQUESTS));
            assert_eq!(non_zero_requests(&spec, &status, &requests(&spec, &status)), expected, "{init} {main}");
        }
    }
}
