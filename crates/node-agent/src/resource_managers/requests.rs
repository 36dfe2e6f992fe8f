//! The resources that containers request from the CPU, memory and device managers.

use crate::cgroup::QosClass;
use crate::pods::resources;
use crate::pods::spec::{self, ContainerType};
use k8s_openapi::api::core::v1::{Container, Pod};
use kybern_api::meta::quantity::Quantity;
use std::collections::BTreeMap;

/// The requests of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerRequest {
    /// The container's name.
    pub name: String,
    /// True for an init container other than a sidecar. It exits before the next container starts, so that container
    /// can reuse its resources.
    pub is_init: bool,
    /// The number of exclusive CPUs. 0 if the container shares its CPUs.
    pub cpus: usize,
    /// The memory in bytes by resource: `memory` and huge pages. Empty if it may come from any NUMA node.
    pub memory: BTreeMap<String, u64>,
    /// The number of devices by extended resource.
    pub devices: BTreeMap<String, u64>,
}

/// Returns the requests of a pod's containers, in the order in which they start. Only Guaranteed pods get exclusive
/// CPUs and NUMA-local memory.
pub fn container_requests(pod: &Pod) -> Vec<ContainerRequest> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    // As in Kubernetes, the managers do not support pod-level resources.
    let can_get_exclusive_resources =
        resources::qos_class(pod) == QosClass::Guaranteed && resources::pod_level_resources(spec).is_none();
    let request = |(c, container_type): (&Container, ContainerType)| ContainerRequest {
        name: c.name.clone(),
        is_init: container_type == ContainerType::Init,
        cpus: if can_get_exclusive_resources { whole_cpus(c) } else { 0 },
        memory: if can_get_exclusive_resources { memory_requests(c) } else { BTreeMap::new() },
        devices: device_counts(pod, c),
    };
    spec::non_ephemeral_containers(spec).map(request).collect()
}

fn whole_cpus(c: &Container) -> usize {
    let milli = resources::request(c, "cpu").map_or(0, Quantity::milli);
    if milli % 1000 == 0 { usize::try_from(milli / 1000).unwrap_or(0) } else { 0 }
}

fn memory_requests(c: &Container) -> BTreeMap<String, u64> {
    let requests = c.resources.iter().flat_map(|r| r.requests.iter().chain(&r.limits)).flat_map(BTreeMap::keys);
    let names = requests.filter(|name| *name == "memory" || name.starts_with("hugepages-"));
    let amount = |name: &String| u64::try_from(resources::request(c, name)?.value()).ok();
    names.filter_map(|name| Some((name.clone(), amount(name)?))).collect()
}

/// Returns a container's extended resources, except those that a ResourceClaim provides. Only limits are read, because
/// requests must equal them.
fn device_counts(pod: &Pod, c: &Container) -> BTreeMap<String, u64> {
    let claim_status = pod.status.as_ref().and_then(|s| s.extended_resource_claim_status.as_ref());
    let is_claimed = |resource: &String| {
        let mut mappings = claim_status.iter().flat_map(|claim| &claim.request_mappings);
        mappings.any(|m| m.container_name == c.name && m.resource_name == *resource)
    };
    let limits = c.resources.iter().flat_map(|r| r.limits.iter().flatten());
    let extended = limits.filter(|(name, _)| name.contains('/') && !is_claimed(name));
    let count = |quantity: &str| u64::try_from(quantity.parse::<Quantity>().ok()?.value()).ok();
    extended.filter_map(|(name, q)| Some((name.clone(), count(&q.0).filter(|count| *count > 0)?))).collect()
}

/// Returns the requests of a pod as a whole: for each resource, the largest sum over containers that run at the same
/// time. An init container runs alongside the sidecars that are declared before it.
pub fn pod_request(containers: &[ContainerRequest]) -> ContainerRequest {
    let mut peak = ContainerRequest::default();
    let mut running = ContainerRequest::default();
    for container in containers {
        let mut current = running.clone();
        current.cpus += container.cpus;
        add_amounts(&mut current.memory, &container.memory);
        add_amounts(&mut current.devices, &container.devices);
        peak.cpus = peak.cpus.max(current.cpus);
        raise_to_max(&mut peak.memory, &current.memory);
        raise_to_max(&mut peak.devices, &current.devices);
        if !container.is_init {
            running = current;
        }
    }
    peak
}

fn add_amounts(totals: &mut BTreeMap<String, u64>, amounts: &BTreeMap<String, u64>) {
    for (name, amount) in amounts {
        let sum = totals.entry(name.clone()).or_default();
        *sum = sum.saturating_add(*amount);
    }
}

fn raise_to_max(totals: &mut BTreeMap<String, u64>, amounts: &BTreeMap<String, u64>) {
    for (name, amount) in amounts {
        let peak = totals.entry(name.clone()).or_default();
        *peak = (*peak).max(*amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn requests(spec: kybern_json::Value) -> Vec<ContainerRequest> {
        container_requests(&kybern_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
    }
    fn container(name: &str, cpu: &str) -> kybern_json::Value {
        let limits = json!({"cpu": cpu, "memory": "1Ki", "hugepages-2Mi": "2Mi", "example.com/gpu": "2"});
        json!({"name": name, "resources": {"limits": limits}})
    }

    #[test]
    fn only_guaranteed_pods_have_exclusive_resources() {
        let memory = || [("hugepages-2Mi".to_owned(), 2 << 20), ("memory".to_owned(), 1024)].into();
        let devices = || [("example.com/gpu".to_owned(), 2)].into();
        let whole_cpus_request =
            ContainerRequest { name: "a".into(), is_init: false, cpus: 2, memory: memory(), devices: devices() };
        assert_eq!(requests(json!({"containers": [container("a", "2")]})), std::slice::from_ref(&whole_cpus_request));
        let fractional = requests(json!({"containers": [container("a", "1500m")]}));
        assert_eq!(fractional, [ContainerRequest { cpus: 0, ..whole_cpus_request.clone() }]);
        let shared = ContainerRequest { cpus: 0, memory: BTreeMap::new(), ..whole_cpus_request };
        let burstable = requests(json!({"containers": [container("a", "2"), {"name": "b"}]}));
        assert_eq!(burstable[0], shared);
        let limits = json!({"limits": {"cpu": "4", "memory": "1Gi"}});
        assert_eq!(requests(json!({"containers": [container("a", "2")], "resources": limits})), [shared]);
    }

    #[test]
    fn devices_provided_by_claims_are_not_requested_from_plugins() {
        let devices = |claimed_for: &str| {
            let mapping = json!({"containerName": claimed_for, "resourceName": "example.com/gpu", "requestName": "r"});
            let claim = json!({"resourceClaimName": "c", "requestMappings": [mapping]});
            let status = json!({"extendedResourceClaimStatus": claim});
            let pod = json!({"metadata": {}, "spec": {"containers": [container("a", "1")]}, "status": status});
            container_requests(&kybern_json::from_value(pod).unwrap())[0].devices.len()
        };
        assert_eq!((devices("a"), devices("b")), (0, 1));
    }

    #[test]
    fn pod_request_is_the_peak_of_concurrent_containers() {
        let totals = |init: &[(&str, &str, bool)]| {
            let init = init.iter().map(|(name, cpu, is_sidecar)| {
                let mut c = container(name, cpu);
                if *is_sidecar {
                    c["restartPolicy"] = "Always".into();
                }
                c
            });
            let init: Vec<_> = init.collect();
            let total = pod_request(&requests(json!({"initContainers": init, "containers": [container("a", "2")]})));
            (total.cpus, total.devices["example.com/gpu"])
        };
        assert_eq!(totals(&[]), (2, 2));
        assert_eq!(totals(&[("i", "1", false)]), (2, 2));
        assert_eq!(totals(&[("i", "5", false)]), (5, 2));
        assert_eq!(totals(&[("s", "1", true), ("i", "1", false)]), (3, 4));
        assert_eq!(totals(&[("s", "1", true), ("i", "4", false)]), (5, 4));
    }
}
