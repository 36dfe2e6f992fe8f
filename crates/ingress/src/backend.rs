//! Uses EndpointSlices to track the endpoints behind each Service port.

use arc_swap::ArcSwap;
use kybern_api::endpoints::{EndpointSlice, SERVICE_NAME_LABEL};
pub use kybern_api::ingress::Protocol;
use kybern_api::ingress::{Backend as ServiceRef, Port};
use kybern_api::object::Object;
use kybern_client::store::NamespacedName;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use smol_str::SmolStr;
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// Returns the protocol for a port's `appProtocol`.
fn parse_app_protocol(app_protocol: &str) -> Protocol {
    match app_protocol {
        "kubernetes.io/h2c" | "grpc" | "h2c" => Protocol::H2c,
        _ => Protocol::Http1,
    }
}

/// A snapshot of a Service port's endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Endpoints {
    /// Addresses, sorted.
    pub addresses: Vec<SocketAddr>,
    /// The protocol that the endpoints speak.
    pub protocol: Protocol,
}

/// A port of a Service, with its current endpoints.
#[derive(Debug, Default)]
pub struct Backend {
    endpoints: ArcSwap<Endpoints>,
    next_index: AtomicUsize,
}

impl Backend {
    /// Creates a backend with these endpoints.
    pub fn new(endpoints: Endpoints) -> Self {
        Self { endpoints: ArcSwap::from_pointee(endpoints), next_index: AtomicUsize::new(0) }
    }
    /// Returns the current endpoints.
    pub fn endpoints(&self) -> Arc<Endpoints> {
        self.endpoints.load_full()
    }
    /// Replaces the endpoints.
    pub fn set_endpoints(&self, endpoints: Endpoints) {
        if **self.endpoints.load() != endpoints {
            self.endpoints.store(Arc::new(endpoints));
        }
    }
    /// Returns the index of the endpoint to use next, out of `count` endpoints (round robin).
    pub fn next_endpoint_index(&self, count: usize) -> usize {
        self.next_index.fetch_add(1, Ordering::Relaxed).checked_rem(count).unwrap_or_default()
    }
}

/// Returns the session cookie value that identifies an endpoint. It is a hash, so it does not reveal the address.
pub fn cookie_value(endpoint: &SocketAddr) -> String {
    hex::encode(&Sha256::digest(endpoint.to_string())[..8])
}

/// The backends in use. They are held weakly, so a backend is dropped once no routing table refers to it.
#[derive(Debug, Default)]
pub struct Backends {
    by_service: HashMap<NamespacedName, HashMap<ServiceRef, Weak<Backend>>>,
}

impl Backends {
    /// Returns the backend for a Service port, creating it if needed. The `bool` is true if the backend was just
    /// created, in which case the caller must load its endpoints.
    pub fn get_or_create(&mut self, namespace: &SmolStr, service_ref: &ServiceRef) -> (Arc<Backend>, bool) {
        let service = NamespacedName::new(namespace.clone(), service_ref.service.as_str());
        let ports = self.by_service.entry(service).or_default();
        if let Some(backend) = ports.get(service_ref).and_then(Weak::upgrade) {
            return (backend, false);
        }
        let new_backend = Arc::new(Backend::default());
        ports.insert(service_ref.clone(), Arc::downgrade(&new_backend));
        (new_backend, true)
    }
    /// Removes unused backends.
    pub fn remove_unused(&mut self) {
        self.by_service.retain(|_, ports| {
            ports.retain(|_, backend| backend.strong_count() > 0);
            !ports.is_empty()
        });
    }
    /// Returns the backends of a Service.
    pub fn for_service(&self, service: &NamespacedName) -> impl Iterator<Item = (&ServiceRef, Arc<Backend>)> {
        let ports = self.by_service.get(service).into_iter().flatten();
        ports.filter_map(|(service_ref, backend)| Some((service_ref, backend.upgrade()?)))
    }
}

/// Returns the name of the Service that a slice belongs to.
pub fn service_of(slice: &Object) -> Option<&str> {
    slice.metadata.label(SERVICE_NAME_LABEL)
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Service {
    spec: ServiceSpec,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct ServiceSpec {
    #[serde(rename = "type")]
    kind: String,
    ports: Vec<ServicePort>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    name: SmolStr,
    port: u16,
    protocol: String,
    app_protocol: String,
}

/// Returns the endpoints of a Service's port: the ready ones or, if there are none, those that are terminating
/// and still serving. The result is empty if the Service does not have the port.
///
/// # Errors
/// If the Service or a slice cannot be decoded.
pub fn select_endpoints<'a>(
    service: &Object,
    port_ref: &Port,
    slices: impl Iterator<Item = &'a Object>,
) -> Result<Endpoints, kybern_json::Error> {
    let service_view: Service = service.deserialize()?;
    let is_referenced = |p: &&ServicePort| {
        matches!(p.protocol.as_str(), "" | "TCP")
            && match port_ref {
                Port::Name(name) => p.name == *name,
                Port::Number(number) => p.port == *number,
            }
    };
    let Some(port) =
        service_view.spec.ports.iter().find(is_referenced).filter(|_| service_view.spec.kind != "ExternalName")
    else {
        return Ok(Endpoints::default());
    };
    let (mut ready_addresses, mut terminating_addresses) = (BTreeSet::new(), BTreeSet::new());
    for slice in slices {
        let slice: EndpointSlice = slice.deserialize()?;
        let Some(target_port) = slice.port(&port.name, "TCP") else { continue };
        for endpoint in &slice.endpoints {
            let Some(ip) = endpoint.address() else { continue };
            if endpoint.is_ready() {
                ready_addresses.insert(SocketAddr::new(ip, target_port));
            } else if endpoint.is_serving_terminating() {
                terminating_addresses.insert(SocketAddr::new(ip, target_port));
            }
        }
    }
    let addresses = if ready_addresses.is_empty() { terminating_addresses } else { ready_addresses };
    Ok(Endpoints { addresses: addresses.into_iter().collect(), protocol: parse_app_protocol(&port.app_protocol) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{Value, json};

    fn object(body: Value) -> Object {
        Object { metadata: Arc::default(), revision: 1, bytes: body.to_string().into() }
    }

    fn resolve(port: &Port, endpoints: Value) -> (Vec<String>, Protocol) {
        let service = object(json!({ "spec": { "ports": [
            { "name": "http", "port": 80, "protocol": "TCP" },
            { "name": "grpc", "port": 90, "protocol": "TCP", "appProtocol": "kubernetes.io/h2c" },
        ] } }));
        let slice = object(json!({ "endpoints": endpoints, "ports": [
            { "name": "http", "port": 8080 }, { "name": "grpc", "port": 9090 } ] }));
        let resolved = super::select_endpoints(&service, port, [&slice].into_iter()).expect("endpoints");
        (resolved.addresses.iter().map(ToString::to_string).collect(), resolved.protocol)
    }

    #[test]
    fn ready_endpoints_win_over_terminating_ones() {
        let terminating = json!({ "addresses": ["10.42.0.3"],
            "conditions": { "ready": false, "serving": true, "terminating": true } });
        let ready = json!({ "addresses": ["10.42.0.2"], "conditions": { "ready": true } });
        let http = Port::Number(80);
        assert_eq!(resolve(&http, json!([terminating, ready])).0, ["10.42.0.2:8080"]);
        assert_eq!(resolve(&http, json!([terminating])).0, ["10.42.0.3:8080"]);
        assert_eq!(resolve(&Port::Name("grpc".into()), json!([ready])), (vec!["10.42.0.2:9090".into()], Protocol::H2c));
        assert!(resolve(&Port::Number(81), json!([ready])).0.is_empty(), "the service does not have the port");
    }

    #[test]
    fn loopback_address_is_not_an_endpoint() {
        assert!(resolve(&Port::Number(80), json!([{ "addresses": ["127.0.0.1"] }])).0.is_empty());
    }

    #[test]
    fn unused_backend_is_dropped() {
        let mut backends = Backends::default();
        let service_ref = ServiceRef { service: "web".into(), port: Port::Number(80) };
        let (first, is_new) = backends.get_or_create(&"ns".into(), &service_ref);
        assert!(is_new && !backends.get_or_create(&"ns".into(), &service_ref).1);
        let (web, other) = (NamespacedName::new("ns", "web"), NamespacedName::new("other", "web"));
        assert_eq!((backends.for_service(&web).count(), backends.for_service(&other).count()), (1, 0));
        drop(first);
        backends.remove_unused();
        assert_eq!(backends.for_service(&web).count(), 0);
    }
}
