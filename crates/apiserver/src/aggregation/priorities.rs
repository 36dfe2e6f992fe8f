//! The default priorities of API groups and their versions, which determine their order in discovery. Higher priorities
//! come first. An APIService can override the defaults.

use super::GROUP;
use kybern_api::kinds::metrics;

/// The priorities of the built-in groups.
const BUILT_IN_GROUP_PRIORITIES: [(&str, i32); 22] = [
    ("", 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("apiextensions.k8s.io", 16_700),
    ("admissionregistration.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("resource.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("storagemigration.k8s.io", 15_800),
    // The group that serves the APIService resource comes before all others.
    (GROUP, i32::MAX),
];

/// The priority of a custom resource's group.
const CUSTOM_GROUP_PRIORITY: i32 = 1_000;
/// The priority of the metrics API group. It matches the priority that metrics-server registers.
const METRICS_GROUP_PRIORITY: i32 = 100;
/// The priority of every version of a group that is not built in.
const CUSTOM_VERSION_PRIORITY: i32 = 100;

/// Returns the priority of a group.
pub(crate) fn group_priority(group: &str) -> i32 {
    let built_in = BUILT_IN_GROUP_PRIORITIES.iter().find(|(name, _)| *name == group).map(|(_, priority)| *priority);
    built_in.unwrap_or(if group == metrics::GROUP { METRICS_GROUP_PRIORITY } else { CUSTOM_GROUP_PRIORITY })
}

/// Returns the priority of a version in its group.
pub(super) fn version_priority(group: &str, version: &str) -> i32 {
    if !BUILT_IN_GROUP_PRIORITIES.iter().any(|(name, _)| *name == group) {
        return CUSTOM_VERSION_PRIORITY;
    }
    match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io" | "resource.k8s.io", "v1") => 21,
        (_, version) if version.contains("alpha") => 9,
        (_, version) if version.contains("beta") => 12,
        _ => 15,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::kind::Support;

    #[test]
    fn every_built_in_group_has_a_priority() {
        for def in kybern_api::kinds::table().iter().filter(|def| def.support != Support::NotServed) {
            assert!(BUILT_IN_GROUP_PRIORITIES.iter().any(|(name, _)| *name == def.group), "{}", def.group);
        }
        assert_eq!((group_priority("example.com"), group_priority("metrics.k8s.io")), (1_000, 100));
    }

    #[test]
    fn version_priorities_match_kubernetes() {
        for (group, version, priority) in [
            ("", "v1", 1),
            ("apps", "v1", 15),
            ("autoscaling", "v1", 15),
            ("autoscaling", "v2", 30),
            ("flowcontrol.apiserver.k8s.io", "v1", 21),
            ("resource.k8s.io", "v1", 21),
            ("example.com", "v1alpha1", 100),
        ] {
            assert_eq!(version_priority(group, version), priority, "{group}/{version}");
        }
    }
}
