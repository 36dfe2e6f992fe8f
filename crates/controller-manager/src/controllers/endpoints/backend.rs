//! Finds the pods behind a Service, from which both its EndpointSlices and its Endpoints are built.

use crate::extracts::{NamedPort, PodExtract, SelectorExtract};
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::view::View;
use smol_str::SmolStr;

/// A port of a backend.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) name: String,
    pub(super) protocol: String,
    pub(super) number: i32,
    pub(super) app_protocol: Option<String>,
}

/// A pod behind a Service.
pub(super) struct Backend {
    pub(super) ips: Vec<SmolStr>,
    pub(super) ports: Vec<Port>,
    /// True if the pod is ready.
    pub(super) serving: bool,
    /// The last transition of the pod's Ready condition, in seconds since the epoch; 0 if unknown.
    pub(super) ready_transition_time: i64,
    pub(super) terminating: bool,
    pub(super) node: Option<String>,
    /// The pod's hostname. Only set if the pod's subdomain is the name of the Service.
    pub(super) hostname: Option<String>,
    pub(super) target_ref: ObjectReference,
}

impl Backend {
    /// Returns true if the backend should receive new connections.
    pub(super) fn is_ready(&self, publish_not_ready: bool) -> bool {
        publish_not_ready || (self.serving && !self.terminating)
    }
    /// Returns the backend's IPv6 address if `is_ipv6`, and its IPv4 address otherwise.
    pub(super) fn address(&self, is_ipv6: bool) -> Option<&SmolStr> {
        self.ips.iter().find(|ip| ip.contains(':') == is_ipv6)
    }
}

/// Returns the pods that the Service selects, sorted by name. Skips pods that have no address or have terminated.
pub(super) fn backends(view: &View, item: &Item, service: &Service) -> Result<Vec<Backend>, Error> {
    let Some(SelectorExtract(selector)) = item.extract() else { return Ok(Vec::new()) };
    let ports = service.spec.as_ref().and_then(|s| s.ports.clone()).unwrap_or_default();
    let has_named_ports = ports.iter().any(|p| matches!(p.target_port, Some(IntOrString::String(_))));
    let pods = view.of::<Pod>().select(&item.object.metadata.namespace, selector);
    pods.into_iter()
        .filter_map(|p| p.extract::<PodExtract>().map(|extract| (p, extract)))
        .filter(|(_, extract)| !extract.phase.is_terminal() && !extract.ips.is_empty())
        .map(|(pod, extract)| {
            let named_ports = if has_named_ports { extract.named_ports.get_or_read(pod)? } else { &[] };
            Ok(backend(pod, extract, &item.object.metadata.name, resolve_ports(&ports, named_ports)))
        })
        .collect()
}

fn backend(pod: &Item, extract: &PodExtract, service_name: &str, ports: Vec<Port>) -> Backend {
    let metadata = &pod.object.metadata;
    Backend {
        ips: extract.ips.to_vec(),
        ports,
        serving: extract.ready,
        ready_transition_time: extract.ready_since,
        terminating: metadata.deletion_timestamp.is_some(),
        node: (!extract.node.is_empty()).then(|| extract.node.to_string()),
        hostname: extract
            .hostname_and_subdomain
            .as_deref()
            .filter(|(_, subdomain)| subdomain == service_name)
            .map(|(host, _)| host.to_string()),
        target_ref: ObjectReference {
            kind: Some(<Pod as k8s_openapi::Resource>::KIND.into()),
            namespace: Some(metadata.namespace.to_string()),
            name: Some(metadata.name.to_string()),
            uid: Some(metadata.uid.to_string()),
            ..ObjectReference::default()
        },
    }
}

/// Resolves the Service's target ports for a pod. Omits named ports that the pod does not have.
fn resolve_ports(ports: &[ServicePort], named_ports: &[NamedPort]) -> Vec<Port> {
    let resolve = |service_port: &ServicePort| {
        let protocol = service_port.protocol.clone().unwrap_or_else(|| "TCP".into());
        let number = match &service_port.target_port {
            None => service_port.port,
            Some(IntOrString::Int(n)) => *n,
            Some(IntOrString::String(name)) => {
                named_ports.iter().find(|p| p.name == *name && p.protocol == protocol)?.container_port
            }
        };
        Some(Port {
            name: service_port.name.clone().unwrap_or_default(),
            protocol,
            number,
            app_protocol: service_port.app_protocol.clone(),
        })
    };
    let mut resolved: Vec<Port> = ports.iter().filter_map(resolve).collect();
    resolved.sort();
    resolved
}
