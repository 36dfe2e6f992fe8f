//! Finds the ready endpoints of a Service.

use super::address::{Address, proxyable_address};
use crate::cache::selector::Selector;
use crate::error::no_such_path;
use crate::nodes::Nodes;
use crate::registry::kinds::Kinds;
use kybern_api::endpoints::{Endpoint, EndpointSlice, Port, SERVICE_NAME_LABEL};
use kybern_api::error::{Reason, Status};
use kybern_api::object::Object;
use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Deserialize, Default)]
#[serde(default)]
struct Service {
    spec: ServiceSpec,
}
#[derive(Deserialize, Default)]
#[serde(default)]
struct ServiceSpec {
    ports: Vec<Port>,
}

/// Returns a randomly chosen ready endpoint. `port` is the number or name of one of the Service's ports.
///
/// # Errors
/// 503 if the Service has no ready endpoint.
pub(super) fn find_endpoint(
    kinds: &Kinds,
    nodes: &Nodes,
    service: &Object,
    port: &str,
    tls: bool,
) -> Result<Address, Status> {
    let name = &service.metadata.name;
    let slices = endpoint_slices(kinds, service)?;
    let slice_port_name = port_name(&deserialize_object::<Service>(service)?, name, port)?;
    let mut ready_endpoints = ready_endpoints_for_port(&slices, &slice_port_name);
    if ready_endpoints.is_empty() {
        return Err(unavailable(format!("no endpoints available for service \"{name}\"")));
    }
    let (endpoint, port) = ready_endpoints.swap_remove(rand::random_range(0..ready_endpoints.len()));
    // An endpoint without a node name can be reached through any node.
    let any_node = || nodes.connected_names().into_iter().next();
    let node = Some(endpoint.node_name.clone()).filter(|n| !n.is_empty()).or_else(any_node);
    let node = node.ok_or_else(|| unavailable("no node is connected to this server".into()))?;
    let ip = proxyable_address(endpoint.addresses.first().map(String::as_str).unwrap_or_default())?;
    Ok(Address { node, ip, port, tls })
}

/// Returns 503 ServiceUnavailable with the given message.
pub(super) fn unavailable(text: String) -> Status {
    Status::new(Reason::ServiceUnavailable, text)
}

fn deserialize_object<T: DeserializeOwned>(object: &Object) -> Result<T, Status> {
    object.deserialize().map_err(|e| Status::internal(e.to_string()))
}

fn endpoint_slices(kinds: &Kinds, service: &Object) -> Result<Vec<EndpointSlice>, Status> {
    let kind = kinds.by_plural("discovery.k8s.io", "endpointslices").ok_or_else(no_such_path)?;
    let labels = format!("{SERVICE_NAME_LABEL}={}", service.metadata.name);
    let selector = Selector::parse(&kind.def, &labels, "")?;
    let snapshot = kind.cache.snapshot(0);
    let prefix = kind.cache.keys().namespace_prefix(Some(&service.metadata.namespace));
    snapshot.matching_objects(&prefix, &selector).map(deserialize_object).collect()
}

/// Returns the name of the requested port, because EndpointSlices identify ports by name.
fn port_name(service: &Service, service_name: &str, port: &str) -> Result<String, Status> {
    let Ok(number) = port.parse::<u16>() else { return Ok(port.to_owned()) };
    let port = service.spec.ports.iter().find(|p| p.port == number);
    let missing = || unavailable(format!("no service port {number} found for service \"{service_name}\""));
    Ok(port.ok_or_else(missing)?.name.clone())
}

fn ready_endpoints_for_port<'a>(slices: &'a [EndpointSlice], port: &str) -> Vec<(&'a Endpoint, u16)> {
    let is_usable = |endpoint: &&Endpoint| endpoint.is_ready() && !endpoint.addresses.is_empty();
    let ready_endpoints = |slice: &'a EndpointSlice| {
        slice
            .port(port, "TCP")
            .map(|port_number| slice.endpoints.iter().filter(is_usable).map(move |endpoint| (endpoint, port_number)))
    };
    slices.iter().filter_map(ready_endpoints).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{from_value, json};

    #[test]
    fn a_service_port_is_found_by_name_and_number() {
        let service: Service = from_value(json!({"spec": {"ports": [{"name": "http", "port": 80}]}})).expect("service");
        let name = |port| port_name(&service, "web", port).map_err(|s| s.message);
        assert_eq!(name("80"), Ok("http".into()));
        assert_eq!(name("http"), Ok("http".into()));
        assert_eq!(name("81"), Err("no service port 81 found for service \"web\"".into()));
        let slices: Vec<EndpointSlice> = from_value(json!([{
            "ports": [{"name": "http", "port": 8080}],
            "endpoints": [{"addresses": ["10.42.0.7"]}, {"addresses": ["10.42.0.8"], "conditions": {"ready": false}}],
        }]))
        .expect("slices");
        let endpoints_for = |port| {
            ready_endpoints_for_port(&slices, port)
                .iter()
                .map(|(e, p)| (e.addresses[0].clone(), *p))
                .collect::<Vec<_>>()
        };
        assert_eq!(endpoints_for("http"), [("10.42.0.7".into(), 8080)]);
        assert_eq!(endpoints_for(""), []);
    }
}
