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

/// Returns the source of a controller's events.
pub(crate) fn event_source(controller: &'static str) -> &'static str {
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
        assert_eq!(event_source("daemon-set-controller"), "daemonset-controller");
        assert_eq!(event_source("job-controller"), "job-controller");
    }
}
