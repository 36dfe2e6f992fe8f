//! Maintains a Service's Endpoints object, the legacy predecessor of EndpointSlices.

use super::backend::{Backend, Port, backends};
use super::slices::families;
use super::trigger_time::{Readiness, set_trigger_time, trigger_time};
use super::{is_managed, publishes_not_ready, service_labels};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_client::store::Delta;
use kybern_client::typed;
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{ObjectRef, Plan, Precondition, create, delete, patch_object};
use kybern_reconcile::view::{PlanContext, View, decode};
use std::collections::BTreeMap;

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER_NAME: &str = "endpoint-controller";
/// Maximum number of addresses in one Endpoints object. Any others are omitted, and the object is marked as truncated.
const MAX_ADDRESSES: usize = 1000;
const OVER_CAPACITY_ANNOTATION: &str = "endpoints.kubernetes.io/over-capacity";

pub(super) fn keys_for_service(delta: &Delta, _: &View) -> Vec<Key> {
    delta.new.iter().map(Key::of).chain(Key::of_deletion(delta)).collect()
}

pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let existing = context.view.get::<Endpoints>(&key.namespace, &key.name);
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Service>(&key.namespace, &key.name) else {
        let Some(endpoints) = existing else { return Ok(plan) };
        if endpoints.object.metadata.label(MANAGED_BY) != Some(CONTROLLER_NAME) {
            // Manually created Endpoints are deleted with their Service, but may exist before it or without it.
            if !key.is_deletion() {
                return Ok(plan);
            }
            let object = ObjectRef::typed::<Service>(key.namespace.clone(), key.name.clone());
            plan.require(Precondition::Absent { object, uid: "".into() });
        }
        plan.add_action(delete(&typed::resource::<Endpoints>(), &endpoints.object, None));
        return Ok(plan);
    };
    let service: Service = decode(item)?;
    // A Service that has been created again is handled under its ordinary key.
    if key.is_deletion() || !is_managed(&service, &key.namespace) {
        return Ok(plan);
    }
    let old = existing.map(decode::<Endpoints>).transpose()?;
    let backends = backends(context.view, item, &service)?;
    let mut new = with_backends(old.clone().unwrap_or_else(|| new_endpoints(key)), &service, &backends);
    if old.as_ref() == Some(&new) {
        return Ok(plan);
    }
    let time = trigger_time(item, &backends, old.as_ref().map(readiness).as_ref(), &readiness(&new));
    set_trigger_time(&mut new.metadata, time);
    plan.batch_period = super::batch_period(backends.len());
    plan.add_action(match &old {
        Some(old) => patch_object(old, &new, "")?,
        None => Some(create(&new, None)?),
    });
    Ok(plan)
}

fn readiness(endpoints: &Endpoints) -> Readiness<'_> {
    let mut readiness = Readiness::new();
    for subset in endpoints.subsets.iter().flatten() {
        for (addresses, is_ready) in [(&subset.addresses, true), (&subset.not_ready_addresses, false)] {
            let uids = addresses.iter().flatten().filter_map(|address| address.target_ref.as_ref()?.uid.as_deref());
            readiness.extend(uids.map(|uid| (uid, is_ready)));
        }
    }
    readiness
}

fn new_endpoints(key: &Key) -> Endpoints {
    let (name, namespace) = (Some(key.name.to_string()), Some(key.namespace.to_string()));
    Endpoints { metadata: ObjectMeta { name, namespace, ..ObjectMeta::default() }, subsets: None }
}

fn with_backends(mut endpoints: Endpoints, service: &Service, backends: &[Backend]) -> Endpoints {
    let publish_not_ready = publishes_not_ready(service);
    // Endpoints only contain addresses of the Service's primary IP family.
    let is_ipv6 = families(service)[0];
    // Only a headless Service can have no ports. Otherwise, a backend without ports lacks all named target ports.
    let has_ports = service.spec.as_ref().and_then(|s| s.ports.as_ref()).is_some_and(|ports| !ports.is_empty());
    let is_usable = |backend: &&Backend| {
        (publish_not_ready || !backend.terminating)
            && backend.address(is_ipv6).is_some()
            && !(has_ports && backend.ports.is_empty())
    };
    let mut usable_backends: Vec<&Backend> = backends.iter().filter(is_usable).collect();
    if usable_backends.len() > MAX_ADDRESSES {
        // Put ready backends first, so that they survive the truncation.
        usable_backends.sort_by_key(|b| !b.is_ready(publish_not_ready));
    }
    let subsets = subsets(&usable_backends[..usable_backends.len().min(MAX_ADDRESSES)], is_ipv6, publish_not_ready);
    endpoints.subsets = (!subsets.is_empty()).then_some(subsets);
    let mut labels = service_labels(service);
    labels.insert(MANAGED_BY.into(), CONTROLLER_NAME.into());
    endpoints.metadata.labels = Some(labels);
    let mut annotations = endpoints.metadata.annotations.take().unwrap_or_default();
    annotations.remove(OVER_CAPACITY_ANNOTATION);
    if usable_backends.len() > MAX_ADDRESSES {
        annotations.insert(OVER_CAPACITY_ANNOTATION.into(), "truncated".into());
    }
    endpoints.metadata.annotations = (!annotations.is_empty()).then_some(annotations);
    endpoints
}

/// Groups the backends by their ports. Each group has separate, sorted lists of ready and not-ready addresses.
fn subsets(backends: &[&Backend], is_ipv6: bool, publish_not_ready: bool) -> Vec<EndpointSubset> {
    let mut groups: BTreeMap<&[Port], (Vec<EndpointAddress>, Vec<EndpointAddress>)> = BTreeMap::new();
    for backend in backends {
        let Some(ip) = backend.address(is_ipv6) else { continue };
        let address = EndpointAddress {
            ip: ip.to_string(),
            hostname: backend.hostname.clone(),
            node_name: backend.node.clone(),
            target_ref: Some(backend.target_ref.clone()),
        };
        let (ready, not_ready) = groups.entry(&backend.ports).or_default();
        if backend.is_ready(publish_not_ready) { ready.push(address) } else { not_ready.push(address) }
    }
    let sorted_or_none = |mut addresses: Vec<EndpointAddress>| {
        addresses.sort_by(|a, b| a.ip.cmp(&b.ip));
        (!addresses.is_empty()).then_some(addresses)
    };
    groups
        .into_iter()
        .map(|(ports, (ready, not_ready))| EndpointSubset {
            addresses: sorted_or_none(ready),
            not_ready_addresses: sorted_or_none(not_ready),
            ports: (!ports.is_empty()).then(|| ports.iter().map(to_endpoint_port).collect()),
        })
        .collect()
}

fn to_endpoint_port(port: &Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()).filter(|n| !n.is_empty()),
        port: port.number,
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    }
}
