//! The component names that the controllers' events have as their source. Dashboards and alert rules filter on them.

/// Pairs of a controller's name and its event source, for the controllers whose two names differ in Kubernetes.
const EVENT_SOURCES: &[(&str, &str)] = &[
    ("daemon-set-controller", "daemonset-controller"),
    ("disruption-controller", "controllermanager"),
    ("endpointslice-controller", "endpoint-slice-controller"),
    ("endpointslicemirroring-controller", "endpoint-slice-mirroring-controller"),
    ("ephemeral-volume-controller", "ephemeral_volume"),
    ("expand-controller", "volume_expand"),
    ("generic-garbage-collector", "garbage-collector-controller"),
    ("node-ipam-controller", "cidrAllocator"),
    ("persistent-volume-binder", "persistentvolume-controller"),
    ("resource-claim-controller", "resource_claim"),
];

/// The reason of the events about evictions for NoExecute taints. Kubernetes has a separate controller for these
/// evictions, which also acts as the service account `node-controller` but has its own event source.
pub(crate) const TAINT_EVICTION_REASON: &str = "TaintManagerEviction";

/// Returns the source of a controller's events with this reason.
pub(crate) fn event_source(controller: &'static str, reason: &str) -> &'static str {
    if reason == TAINT_EVICTION_REASON {
        return "taint-eviction-controller";
    }
    EVENT_SOURCES.iter().find(|(name, _)| *name == controller).map_or(controller, |(_, source)| *source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_names_a_controller() {
        let definitions = crate::definitions();
        for (name, _) in EVENT_SOURCES {
            assert!(definitions.iter().any(|def| def.name == *name), "{name}");
        }
    }

    #[test]
    fn a_controller_without_an_entry_uses_its_name() {
        assert_eq!(event_source("daemon-set-controller", "FailedCreate"), "daemonset-controller");
        assert_eq!(event_source("job-controller", "FailedCreate"), "job-controller");
    }

    #[test]
    fn taint_evictions_have_their_own_source() {
        assert_eq!(event_source("node-controller", "TaintManagerEviction"), "taint-eviction-controller");
        assert_eq!(event_source("node-controller", "NodeNotReady"), "node-controller");
    }
}
