//! Maintains the EndpointSlices of a Service with as few writes as possible. Each slice has at most 100 endpoints.

use super::backend::{Backend, Port, backends};
use super::topology::{Topology, is_topology_aware};
use super::trigger_time::{Readiness, set_trigger_time, trigger_time};
use super::{ZONE_LABEL, is_managed, publishes_not_ready, service_labels};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kybern_client::store::Item;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{
    Action, EventRecord, Plan, PlanStep, controller_reference, create, delete, patch_object, reference,
};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::collections::BTreeMap;

pub(super) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
pub(super) const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
const CONTROLLER_NAME: &str = "endpointslice-controller.k8s.io";
/// Maximum number of endpoints in a slice.
const MAX_ENDPOINTS_PER_SLICE: usize = 100;

/// The properties that all endpoints in a slice share: the IP family (true for IPv6) and the ports.
pub(super) type SliceGroup = (bool, Vec<Port>);

/// An existing slice and the endpoints that it should contain.
pub(super) struct ExistingSlice<'a> {
    pub(super) item: &'a Item,
    slice: EndpointSlice,
    endpoints: Vec<Endpoint>,
}

impl<'a> ExistingSlice<'a> {
    /// Decodes a slice, and returns it with its `SliceGroup`.
    pub(super) fn from_item(item: &'a Item) -> Result<(SliceGroup, Self), Error> {
        let slice: EndpointSlice = decode(item)?;
        Ok((group_of(&slice), Self { item, slice, endpoints: Vec::new() }))
    }
}

pub(super) fn plan(context: &PlanContext<'_>, key: &Key, topology: &Topology) -> Result<Plan, Error> {
    let Some(item) = context.view.get::<Service>(&key.namespace, &key.name) else {
        return Ok(Plan::none());
    };
    let service: Service = decode(item)?;
    let had_hints: bool = context.memory.get();
    if !is_managed(&service, &key.namespace) {
        return Ok(Plan::remembering(had_hints));
    }
    let mut existing_slices: BTreeMap<SliceGroup, Vec<ExistingSlice<'_>>> = BTreeMap::new();
    for slice in slices_of(context.view, item) {
        let (group, existing_slice) = ExistingSlice::from_item(slice)?;
        existing_slices.entry(group).or_default().push(existing_slice);
    }
    let (backends, skipped_backends): (Vec<Backend>, Vec<Backend>) = backends(context.view, item, &service)?
        .into_iter()
        .partition(|backend| publishes_not_ready(&service) || has_node(context.view, backend));
    let events: Vec<EventRecord> = skipped_backends.iter().take(1).map(|b| missing_node_event(item, b)).collect();
    let mut endpoints_by_group = desired_endpoints(context.view, item, &service, &backends);
    let (has_hints, hint_events) =
        topology.add_hints(context.view, item, had_hints, &families(&service), &mut endpoints_by_group);
    let old_endpoints = existing_slices.values().flatten().flat_map(|s| s.slice.endpoints.iter().flatten());
    let old_readiness = (!existing_slices.is_empty()).then(|| readiness(old_endpoints));
    let time = trigger_time(item, &backends, old_readiness.as_ref(), &readiness(endpoints_by_group.values().flatten()));
    let writer = SliceWriter::new(item, controller_reference::<Service>(&item.object), labels(&service));
    let mut plan = plan_writes(&writer.with_trigger_time(time), &service, endpoints_by_group, existing_slices)?;
    events.into_iter().chain(hint_events).for_each(|event| plan.add_event(event));
    plan.remember(has_hints);
    plan.batch_period = super::batch_period(backends.len());
    Ok(plan)
}

/// Plans the writes that turn the existing slices into the desired ones.
fn plan_writes(
    writer: &SliceWriter<'_>,
    service: &Service,
    mut endpoints_by_group: BTreeMap<SliceGroup, Vec<Endpoint>>,
    mut existing_slices: BTreeMap<SliceGroup, Vec<ExistingSlice<'_>>>,
) -> Result<Plan, Error> {
    // An IP family without endpoints gets one empty slice, so that clients can tell that it has no endpoints rather
    // than that its slices are missing.
    for is_ipv6 in families(service) {
        if !endpoints_by_group.keys().any(|group| group.0 == is_ipv6) {
            endpoints_by_group.insert((is_ipv6, Vec::new()), Vec::new());
        }
    }
    let mut obsolete_slices: Vec<ExistingSlice<'_>> = Vec::new();
    for (group, slices) in &mut existing_slices {
        if !endpoints_by_group.contains_key(group) {
            obsolete_slices.append(slices);
        }
    }
    let mut parts = Vec::new();
    for (group, endpoints) in endpoints_by_group {
        let mut slices = existing_slices.remove(&group).unwrap_or_default();
        // Reusing a slice takes one write instead of two. Its ports can change, but its IP family cannot.
        if slices.is_empty()
            && let Some(index) = obsolete_slices.iter().position(|s| group_of(&s.slice).0 == group.0)
        {
            slices.push(obsolete_slices.remove(index));
        }
        parts.push(writer.reconcile(&group, endpoints, slices)?);
    }
    let mut plan = Plan::independent(parts);
    plan.extend(Plan::independent(obsolete_slices.iter().map(|obsolete| Plan::action(delete_slice(obsolete.item)))));
    if service.metadata.deletion_timestamp.is_some() {
        // New slices would keep a foreground deletion from finishing.
        plan.retain_steps(|step| !matches!(step, PlanStep::Action(Action::Create { .. })));
    }
    Ok(plan)
}

fn readiness<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Readiness<'a> {
    endpoints.filter_map(|e| Some((e.target_ref.as_ref()?.uid.as_deref()?, e.conditions.as_ref()?.serving?))).collect()
}

fn has_node(view: &View, backend: &Backend) -> bool {
    backend.node.as_deref().is_some_and(|node| view.get::<Node>("", node).is_some())
}

fn missing_node_event(service: &Item, backend: &Backend) -> EventRecord {
    let key = service.object.metadata.key();
    let pod = backend.target_ref.name.as_deref().unwrap_or_default();
    let node = backend.node.as_deref().unwrap_or_default();
    let cause = format!("skipping Pod {pod} for Service {key}: Node {node} Not Found");
    EventRecord {
        involved_object: reference::<Service>(&service.object),
        warning: true,
        reason: "FailedToUpdateEndpointSlices".into(),
        message: format!("Error updating Endpoint Slices for Service {key}: {cause}"),
    }
}

/// Returns the EndpointSlices that this controller maintains for the Service.
fn slices_of<'a>(view: &'a View, service: &'a Item) -> impl Iterator<Item = &'a Item> {
    let owned = view.of::<EndpointSlice>().owned_by(&service.object.metadata.uid);
    owned.filter(|s| {
        s.object.metadata.label(MANAGED_BY_LABEL) == Some(CONTROLLER_NAME)
            && s.object.metadata.deletion_timestamp.is_none()
    })
}

/// Plans the writes to the EndpointSlices of one owner: a Service or an Endpoints object.
pub(super) struct SliceWriter<'a> {
    item: &'a Item,
    owner: OwnerReference,
    labels: BTreeMap<String, String>,
    /// If `None`, the annotations on existing slices are left unchanged.
    annotations: Option<BTreeMap<String, String>>,
    trigger_time: Option<Timestamp>,
}

impl<'a> SliceWriter<'a> {
    pub(super) fn new(item: &'a Item, owner: OwnerReference, labels: BTreeMap<String, String>) -> Self {
        Self { item, owner, labels, annotations: None, trigger_time: None }
    }
    /// Sets these annotations on every slice.
    pub(super) fn with_annotations(self, annotations: BTreeMap<String, String>) -> Self {
        Self { annotations: Some(annotations), ..self }
    }
    /// Records the trigger time in the slices that have to be written.
    fn with_trigger_time(self, trigger_time: Option<Timestamp>) -> Self {
        Self { trigger_time, ..self }
    }

    /// Distributes one group's endpoints over the existing slices, then over new ones. Existing endpoints stay in their
    /// slice. New endpoints first fill slices that have to be written anyway, then the slices with the fewest
    /// endpoints.
    pub(super) fn reconcile(
        &self,
        group: &SliceGroup,
        endpoints: Vec<Endpoint>,
        mut slices: Vec<ExistingSlice<'_>>,
    ) -> Result<Plan, Error> {
        let mut unassigned: BTreeMap<String, Endpoint> = endpoints.into_iter().map(|e| (endpoint_key(&e), e)).collect();
        for existing in &mut slices {
            existing.endpoints =
                existing.slice.endpoints.iter().flatten().filter_map(|e| unassigned.remove(&endpoint_key(e))).collect();
        }
        slices.sort_by_key(|s| {
            let is_unchanged = s.slice.endpoints.as_ref() == Some(&s.endpoints);
            (is_unchanged, s.endpoints.len())
        });
        for existing in &mut slices {
            let free_slots = MAX_ENDPOINTS_PER_SLICE.saturating_sub(existing.endpoints.len());
            existing.endpoints.extend(std::iter::from_fn(|| unassigned.pop_first()).take(free_slots).map(|(_, e)| e));
        }
        let mut plan = Plan::none();
        let overflow: Vec<Endpoint> = unassigned.into_values().collect();
        if slices.is_empty() && overflow.is_empty() {
            plan.add_action(create(&self.new_slice(group, &[]), None)?);
        }
        for chunk in overflow.chunks(MAX_ENDPOINTS_PER_SLICE) {
            plan.add_action(create(&self.new_slice(group, chunk), None)?);
        }
        let has_endpoints = !overflow.is_empty() || slices.iter().any(|s| !s.endpoints.is_empty());
        let mut parts = vec![plan];
        for (i, existing) in slices.into_iter().enumerate() {
            // Delete empty slices, but keep one if the group has no endpoints at all.
            let is_superfluous = existing.endpoints.is_empty() && (has_endpoints || i > 0);
            parts.push(Plan::action(if is_superfluous {
                Some(delete_slice(existing.item))
            } else {
                self.update_slice(group, existing)?
            }));
        }
        Ok(Plan::independent(parts))
    }

    fn update_slice(&self, group: &SliceGroup, mut existing: ExistingSlice<'_>) -> Result<Option<Action>, Error> {
        // A missing list of endpoints equals an empty one.
        existing.slice.endpoints.get_or_insert_default();
        let mut updated = existing.slice.clone();
        if group_of(&updated) != *group {
            updated.ports = to_endpoint_ports(&group.1);
        }
        updated.endpoints = Some(existing.endpoints);
        updated.metadata.labels = Some(self.labels.clone());
        if let Some(annotations) = &self.annotations {
            updated.metadata.annotations = (!annotations.is_empty()).then(|| annotations.clone());
        }
        if updated == existing.slice {
            return Ok(None);
        }
        set_trigger_time(&mut updated.metadata, self.trigger_time);
        patch_object(&existing.slice, &updated, "")
    }

    fn new_slice(&self, (is_ipv6, ports): &SliceGroup, endpoints: &[Endpoint]) -> EndpointSlice {
        let mut slice = EndpointSlice {
            metadata: ObjectMeta {
                generate_name: Some(format!("{}-", self.item.object.metadata.name)),
                namespace: Some(self.item.object.metadata.namespace.to_string()),
                labels: Some(self.labels.clone()),
                annotations: self.annotations.clone().filter(|a| !a.is_empty()),
                owner_references: Some(vec![self.owner.clone()]),
                ..ObjectMeta::default()
            },
            address_type: if *is_ipv6 { "IPv6" } else { "IPv4" }.into(),
            endpoints: Some(endpoints.to_vec()),
            ports: to_endpoint_ports(ports),
        };
        set_trigger_time(&mut slice.metadata, self.trigger_time);
        slice
    }
}

pub(super) fn delete_slice(slice: &Item) -> Action {
    delete(&typed::resource::<EndpointSlice>(), &slice.object, None)
}

/// Returns the endpoints of the Service, grouped by IP family and ports.
fn desired_endpoints(
    view: &View,
    item: &Item,
    service: &Service,
    backends: &[Backend],
) -> BTreeMap<SliceGroup, Vec<Endpoint>> {
    let publish_not_ready = publishes_not_ready(service);
    // The topology annotation takes precedence over `trafficDistribution`.
    let uses_distribution = !is_topology_aware(item);
    let mut desired: BTreeMap<SliceGroup, Vec<Endpoint>> = BTreeMap::new();
    for backend in backends {
        let zone = backend.node.as_deref().and_then(|node| zone_of(view, node));
        for is_ipv6 in families(service) {
            let Some(address) = backend.address(is_ipv6) else { continue };
            let mut endpoint = endpoint(backend, address, publish_not_ready, zone.clone());
            if uses_distribution {
                endpoint.hints = hints(service, &endpoint);
            }
            desired.entry((is_ipv6, backend.ports.clone())).or_default().push(endpoint);
        }
    }
    desired
}

fn endpoint(backend: &Backend, address: &str, publish_not_ready: bool, zone: Option<String>) -> Endpoint {
    Endpoint {
        // Unlike a pod's status, an EndpointSlice requires the canonical form.
        addresses: vec![address.parse().map_or_else(|_| address.to_owned(), |ip: std::net::IpAddr| ip.to_string())],
        conditions: Some(EndpointConditions {
            ready: Some(backend.is_ready(publish_not_ready)),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target_ref.clone()),
        zone,
        ..Endpoint::default()
    }
}

/// Returns the topology hints for an endpoint if the Service sets `trafficDistribution`. Only ready endpoints have
/// hints.
fn hints(service: &Service, endpoint: &Endpoint) -> Option<EndpointHints> {
    let distribution = service.spec.as_ref()?.traffic_distribution.as_deref()?;
    if endpoint.conditions.as_ref().and_then(|c| c.ready) != Some(true) {
        return None;
    }
    let zones = || endpoint.zone.clone().map(|name| vec![ForZone { name }]);
    let nodes = || endpoint.node_name.clone().map(|name| vec![ForNode { name }]);
    let hints = match distribution {
        "PreferClose" | "PreferSameZone" => EndpointHints { for_zones: zones(), for_nodes: None },
        "PreferSameNode" => EndpointHints { for_zones: zones(), for_nodes: nodes() },
        _ => return None,
    };
    (hints != EndpointHints::default()).then_some(hints)
}

fn zone_of(view: &View, node: &str) -> Option<String> {
    view.get::<Node>("", node)?.object.metadata.label(ZONE_LABEL).map(str::to_owned)
}

/// Returns the identity of an endpoint: its addresses and its pod.
fn endpoint_key(endpoint: &Endpoint) -> String {
    let pod_uid = endpoint.target_ref.as_ref().and_then(|t| t.uid.as_deref()).unwrap_or_default();
    format!("{}|{pod_uid}", endpoint.addresses.join(","))
}

fn to_endpoint_ports(ports: &[Port]) -> Option<Vec<EndpointPort>> {
    (!ports.is_empty()).then(|| ports.iter().map(to_endpoint_port).collect())
}

fn to_endpoint_port(port: &Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.number),
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    }
}

fn group_of(slice: &EndpointSlice) -> SliceGroup {
    let port = |p: &EndpointPort| Port {
        name: p.name.clone().unwrap_or_default(),
        protocol: p.protocol.clone().unwrap_or_else(|| "TCP".into()),
        number: p.port.unwrap_or(0),
        app_protocol: p.app_protocol.clone(),
    };
    let mut ports: Vec<Port> = slice.ports.iter().flatten().map(port).collect();
    ports.sort();
    (slice.address_type == "IPv6", ports)
}

/// Returns the Service's IP families, primary family first. True stands for IPv6 and false for IPv4.
pub(super) fn families(service: &Service) -> Vec<bool> {
    let families = service.spec.as_ref().and_then(|s| s.ip_families.clone()).filter(|f| !f.is_empty());
    families.map_or_else(|| vec![false], |f| f.iter().map(|f| f == "IPv6").collect())
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service_labels(service);
    labels.insert(SERVICE_NAME_LABEL.into(), service.metadata.name.clone().unwrap_or_default());
    labels.insert(MANAGED_BY_LABEL.into(), CONTROLLER_NAME.into());
    labels
}
