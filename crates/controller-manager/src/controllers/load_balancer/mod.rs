//! Assigns addresses to Services of type LoadBalancer. A Service gets either addresses from a configured pool or the
//! nodes' own addresses.

mod index;
mod nodes;
mod pools;
mod reserved_ports;

use crate::controllers::ingress as ingress_proxy;
use index::{MANAGED_SERVICES, is_managed, keys_for_service, managed_services};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kybern_api::load_balancer::{ANNOUNCED_CONDITION, POOLS_CONFIG_MAP};
use kybern_client::store::{Delta, Item, SLICES_BY_SERVICE};
use kybern_json::{Value, json};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{EventRecord, Plan, patch_status, reference};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Name of the controller.
pub const NAME: &str = "service-controller";

/// The `kind` of the work queue key that refers to the ConfigMap with the address pools. All other keys refer to
/// Services.
const CONFIG_KEY_KIND: &str = "config";

/// Values for the `warning` field of an event.
const WARNING: bool = true;
const NORMAL: bool = false;

/// The addresses of a Service, or the reason why it has none.
type AddressResult = Result<Vec<IpAddr>, String>;

/// Returns the controller's definition. `peer_ports` are the servers' ports for replication traffic.
pub(crate) fn def(peer_ports: watch::Receiver<Vec<u16>>) -> ControllerDef {
    ControllerDef {
        name: NAME,
        watches: vec![
            Watch::mapped::<Service>(keys_for_service).indexed(MANAGED_SERVICES),
            Watch::mapped::<Node>(keys_for_node),
            Watch::mapped::<EndpointSlice>(keys_for_slice).indexed(SLICES_BY_SERVICE),
            Watch::mapped::<ConfigMap>(keys_for_config_map),
            Watch::mapped::<Ingress>(keys_for_ingress),
            Watch::mapped::<IngressClass>(|_, view| managed_service_keys(view)),
        ],
        writes: vec![Access::subresource::<Service>("status", &["patch", "update"])],
        initial_keys: Vec::new(),
        // A single worker, because each plan depends on the addresses of the other Services.
        workers: 1,
        plan: Arc::new(move |context, key| {
            let current_ports = peer_ports.borrow().clone();
            plan(context, key, &current_ports)
        }),
    }
}

/// Returns the keys of all load balancers if a node's addresses, ports or labels have changed. The labels determine
/// which nodes serve Ingresses.
fn keys_for_node(delta: &Delta, view: &View) -> Vec<Key> {
    let addresses_and_ports = |item: &Item| {
        let node = decode::<Node>(item).ok()?;
        let ports = (reserved_ports::kubelet_port(&node), reserved_ports::ingress_ports(&node));
        Some((nodes::load_balancer_addresses(&node), ports))
    };
    let node_state = |i: &Option<Item>| i.as_ref().map(|i| (addresses_and_ports(i), i.object.metadata.labels.clone()));
    if node_state(&delta.old) == node_state(&delta.new) { Vec::new() } else { managed_service_keys(view) }
}

/// Returns the keys of all load balancers if an Ingress was created, deleted or moved to another class. The first
/// Ingress in a class makes the Ingress proxy occupy ports on the nodes, and deleting the last one releases them.
fn keys_for_ingress(delta: &Delta, view: &View) -> Vec<Key> {
    let class = |i: &Option<Item>| i.as_ref().and_then(ingress_proxy::class_of).cloned();
    if class(&delta.old) == class(&delta.new) { Vec::new() } else { managed_service_keys(view) }
}

fn keys_for_slice(delta: &Delta, view: &View) -> Vec<Key> {
    let Some(item) = delta.latest() else { return Vec::new() };
    let metadata = &item.object.metadata;
    if (metadata.namespace.as_str(), metadata.name.as_str()) == reserved_ports::API_SERVER_SLICE {
        return managed_service_keys(view);
    }
    let Some(name) = metadata.label("kubernetes.io/service-name") else { return Vec::new() };
    let service = view.get::<Service>(&metadata.namespace, name).filter(|i| is_managed(i));
    let is_affected = service.is_some_and(|i| decode::<Service>(i).is_ok_and(|s| has_local_traffic_policy(&s)));
    if is_affected { vec![Key::new(metadata.namespace.clone(), name)] } else { Vec::new() }
}

fn keys_for_config_map(delta: &Delta, view: &View) -> Vec<Key> {
    let is_pool_config =
        |i: &Item| (i.object.metadata.namespace.as_str(), i.object.metadata.name.as_str()) == POOLS_CONFIG_MAP;
    if !delta.latest().is_some_and(is_pool_config) {
        return Vec::new();
    }
    let config_key = Key { kind: CONFIG_KEY_KIND.into(), ..Key::default() };
    std::iter::once(config_key).chain(managed_service_keys(view)).collect()
}

fn managed_service_keys(view: &View) -> Vec<Key> {
    managed_services(view).map(Key::of).collect()
}

fn spec(service: &Service) -> Option<&ServiceSpec> {
    service.spec.as_ref()
}

fn has_local_traffic_policy(service: &Service) -> bool {
    spec(service).is_some_and(|s| s.external_traffic_policy.as_deref() == Some("Local"))
}

/// Returns true if `address` belongs to one of the Service's IP families.
fn has_ip_family(service: &Service, address: IpAddr) -> bool {
    let families = spec(service).and_then(|s| s.ip_families.as_deref()).unwrap_or_default();
    families.is_empty() || families.iter().any(|f| (f == "IPv6") == address.is_ipv6())
}

fn plan(context: &PlanContext<'_>, key: &Key, peer_ports: &[u16]) -> Result<Plan, Error> {
    if key.kind == CONFIG_KEY_KIND {
        return pools::plan_pool_events(context.view);
    }
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Service>(&key.namespace, &key.name).filter(|i| is_managed(i)) else {
        return Ok(plan);
    };
    let service: Service = decode(item)?;
    let config = pools::read_pools(context.view)?;
    let (address_pools, _) = &config;
    let uses_pool = pools::is_pool_service(address_pools, &service);
    let result = match uses_pool {
        true => pools::addresses(context.view, item, &config)?,
        false => nodes::addresses(context.view, item, &service, address_pools, peer_ports)?,
    };
    let add_event = |plan: &mut Plan, warning: bool, reason: &str, message: String| {
        let involved_object = reference::<Service>(&item.object);
        plan.add_event(EventRecord { involved_object, warning, reason: reason.into(), message });
    };
    let desired_addresses = result.unwrap_or_else(|error| {
        add_event(&mut plan, WARNING, "SyncLoadBalancerFailed", format!("Error syncing load balancer: {error}"));
        Vec::new()
    });
    let mut status = json!({});
    let is_changed = assigned_addresses(&service) != desired_addresses;
    if is_changed {
        let entries: Vec<Value> = desired_addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
        status["loadBalancer"] =
            json!({"ingress": if entries.is_empty() { Value::Null } else { Value::from(entries) }});
    }
    if let Some(conditions) = updated_conditions(&service, uses_pool && !desired_addresses.is_empty(), context) {
        status["conditions"] = json!(conditions);
    }
    if status != json!({}) {
        plan.add_action(patch_status::<Service>(&item.object, status));
    }
    if is_changed && !desired_addresses.is_empty() {
        add_event(&mut plan, NORMAL, "EnsuredLoadBalancer", "Ensured load balancer".to_owned());
    }
    Ok(plan)
}

/// Returns the Service's new conditions if `ANNOUNCED_CONDITION` must be added or removed.
fn updated_conditions(service: &Service, is_announced: bool, context: &PlanContext<'_>) -> Option<Vec<Condition>> {
    let existing = service.status.as_ref().and_then(|s| s.conditions.clone()).unwrap_or_default();
    let is_announced_condition = |c: &Condition| c.type_ == ANNOUNCED_CONDITION;
    if existing.iter().any(|c| is_announced_condition(c) && c.status == "True") == is_announced {
        return None;
    }
    let mut updated: Vec<Condition> = existing.into_iter().filter(|c| !is_announced_condition(c)).collect();
    if is_announced {
        updated.push(Condition {
            type_: ANNOUNCED_CONDITION.into(),
            status: "True".into(),
            reason: "AddressOfPool".into(),
            message: "One node at a time announces the load balancer's addresses".into(),
            last_transition_time: context.time(),
            observed_generation: None,
        });
    }
    Some(updated)
}

/// Returns a Service's current load balancer addresses, from `status.loadBalancer.ingress`.
fn assigned_addresses(service: &Service) -> Vec<IpAddr> {
    let entries = service.status.as_ref().and_then(|s| s.load_balancer.as_ref()).and_then(|l| l.ingress.as_ref());
    entries.into_iter().flatten().filter_map(|i| i.ip.as_ref()?.parse().ok()).collect()
}

fn service_ports(service: &Service) -> impl Iterator<Item = (i32, &str)> {
    let ports = spec(service).and_then(|s| s.ports.as_ref()).into_iter().flatten();
    ports.map(|p| (p.port, p.protocol.as_deref().unwrap_or("TCP")))
}
