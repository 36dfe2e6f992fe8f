//! Resource usage of pods.

use super::{ResourceList, Scope, add, resource_list};
use crate::meta::quantity::Quantity;
use crate::meta::time;
use crate::tree;
use jiff::Timestamp;
use kybern_json::Value;
use smol_str::{SmolStr, format_smolstr};

/// Resources that a quota may list without a prefix (`cpu` means `requests.cpu`). Quotas also accept them with the
/// prefixes `requests.` and `limits.`.
const COMPUTE_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// The requests and limits that every container must set if a quota lists them.
const REQUIRED_IN_CONTAINERS: [&str; 6] =
    ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// Returns a pod's usage, without the `count/pods` entry; empty once the pod has terminated.
pub fn usage(pod: &Value) -> ResourceList {
    if matches!(tree::text(pod, "status.phase"), "Succeeded" | "Failed") {
        return ResourceList::new();
    }
    let spec = pod.get("spec").unwrap_or(&tree::NULL);
    let mut used = to_quota_resources(&pod_resources(spec, "requests"), &pod_resources(spec, "limits"));
    used.insert("pods".into(), Quantity::from_int(1));
    used
}

/// Returns the time after which a terminating pod no longer uses quota, so that a pod on an unreachable node does not
/// block its replacement. As in Kubernetes, this is one grace period after the deletion timestamp, although that
/// timestamp already includes the grace period.
pub fn usage_deadline(pod: &Value) -> Option<Timestamp> {
    let deletion_time = time::parse_value(tree::at(pod, "metadata.deletionTimestamp"))?;
    let grace_seconds = tree::int(pod, "metadata.deletionGracePeriodSeconds")?;
    Timestamp::from_second(deletion_time.checked_add(grace_seconds)?).ok()
}

/// Returns requests and limits keyed by the resource names that quotas use.
fn to_quota_resources(requests: &ResourceList, limits: &ResourceList) -> ResourceList {
    let mut used = ResourceList::new();
    for (name, amount) in requests {
        let allows_unprefixed_name = COMPUTE_RESOURCES.contains(&name.as_str()) || name.starts_with("hugepages-");
        if allows_unprefixed_name {
            used.insert(name.clone(), *amount);
        }
        if allows_unprefixed_name || is_extended_resource(name) {
            used.insert(format_smolstr!("requests.{name}"), *amount);
        }
    }
    for (name, amount) in limits.iter().filter(|(name, _)| COMPUTE_RESOURCES.contains(&name.as_str())) {
        used.insert(format_smolstr!("limits.{name}"), *amount);
    }
    used
}

fn is_extended_resource(name: &str) -> bool {
    name.split_once('/').is_some_and(|(domain, _)| domain != "kubernetes.io" && !domain.ends_with(".kubernetes.io"))
}

/// Returns a pod's peak usage: the amounts that its containers need, or the pod-level amounts where they are set, plus
/// the overhead. `list_name` is `requests` or `limits`.
pub fn pod_resources(spec: &Value, list_name: &str) -> ResourceList {
    let mut sum = peak_container_resources(spec, list_name);
    sum.extend(declared_resources(spec, list_name));
    let mut overhead = resource_list(spec.get("overhead"));
    if list_name == "limits" {
        // The overhead is only added to limits that are set.
        overhead.retain(|name, _| sum.get(name).is_some_and(|a| !a.is_zero()));
    }
    add(&mut sum, &overhead);
    sum
}

/// Returns the requests or limits that a container or a pod spec declares.
fn declared_resources(container_or_pod: &Value, list_name: &str) -> ResourceList {
    resource_list(container_or_pod.get("resources").and_then(|r| r.get(list_name)))
}

/// Returns the peak usage of a pod's containers. This is the larger of two amounts: all containers and sidecars
/// together, or an init container plus the sidecars that start before it.
pub fn peak_container_resources(spec: &Value, list_name: &str) -> ResourceList {
    let resources_of = |c: &Value| declared_resources(c, list_name);
    let mut sum = ResourceList::new();
    tree::list(spec, "containers").iter().for_each(|c| add(&mut sum, &resources_of(c)));
    let (mut sidecar_sum, mut init_peak) = (ResourceList::new(), ResourceList::new());
    for init_container in tree::list(spec, "initContainers") {
        if tree::text(init_container, "restartPolicy") == "Always" {
            add(&mut sidecar_sum, &resources_of(init_container));
            raise_to_at_least(&mut init_peak, &sidecar_sum);
        } else {
            let mut with_sidecars = sidecar_sum.clone();
            add(&mut with_sidecars, &resources_of(init_container));
            raise_to_at_least(&mut init_peak, &with_sidecars);
        }
    }
    add(&mut sum, &sidecar_sum);
    raise_to_at_least(&mut sum, &init_peak);
    sum
}

fn raise_to_at_least(target: &mut ResourceList, minimums: &ResourceList) {
    for (name, amount) in minimums {
        let larger = target.get(name).map_or(*amount, |current| (*current).max(*amount));
        target.insert(name.clone(), larger);
    }
}

/// True when the pod matches `scope`; false for a scope that does not apply to pods. `qos_class` is the pod's QoS
/// class.
pub fn in_scope(pod: &Value, qos_class: &str, scope: &Scope) -> bool {
    let has_deadline = || tree::int(pod, "spec.activeDeadlineSeconds").is_some_and(|s| s >= 0);
    match scope.name.as_str() {
        "Terminating" => has_deadline(),
        "NotTerminating" => !has_deadline(),
        "BestEffort" => qos_class == "BestEffort",
        "NotBestEffort" => qos_class != "BestEffort",
        "PriorityClass" => scope.matches(tree::text(pod, "spec.priorityClassName")),
        "CrossNamespacePodAffinity" => uses_cross_namespace_affinity(pod),
        _ => false,
    }
}

/// True when a pod affinity or anti-affinity term sets `namespaces` or `namespaceSelector`.
fn uses_cross_namespace_affinity(pod: &Value) -> bool {
    let is_cross_namespace = |term: &Value| {
        !tree::list(term, "namespaces").is_empty() || term.get("namespaceSelector").is_some_and(|s| !s.is_null())
    };
    ["podAffinity", "podAntiAffinity"].iter().any(|affinity_type| {
        let path = |mode: &str| format!("spec.affinity.{affinity_type}.{mode}DuringSchedulingIgnoredDuringExecution");
        let preferred = tree::list(pod, &path("preferred")).iter().filter_map(|p| p.get("podAffinityTerm"));
        tree::list(pod, &path("required")).iter().chain(preferred).any(is_cross_namespace)
    })
}

/// Returns an error message if a container omits a request or limit that a quota restricts, such as `must specify
/// limits.cpu for: c`.
pub fn missing_for_quota<'a>(pod: &Value, limited_resources: impl Iterator<Item = &'a SmolStr>) -> Option<String> {
    // If a value is set at the pod level, the containers need not set it.
    let pod_level = to_quota_resources(
        &resource_list(tree::at(pod, "spec.resources.requests")),
        &resource_list(tree::at(pod, "spec.resources.limits")),
    );
    let containers = || tree::list(pod, "spec.containers").iter().chain(tree::list(pod, "spec.initContainers"));
    let mut missing = Vec::new();
    for name in
        limited_resources.filter(|n| REQUIRED_IN_CONTAINERS.contains(&n.as_str()) && !pod_level.contains_key(*n))
    {
        let is_declared_by = |c: &Value| {
            to_quota_resources(&declared_resources(c, "requests"), &declared_resources(c, "limits")).contains_key(name)
        };
        let mut container_names: Vec<&str> =
            containers().filter(|c| !is_declared_by(c)).map(|c| tree::text(c, "name")).collect();
        container_names.sort_unstable();
        container_names.dedup();
        if !container_names.is_empty() {
            missing.push(format!("{name} for: {}", container_names.join(",")));
        }
    }
    (!missing.is_empty()).then(|| format!("must specify {}", missing.join("; ")))
}
