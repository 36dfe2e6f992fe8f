//! Updates the status of the Ingresses whose IngressClass Kybern serves itself, and reports their problems as events.
//!
//! The Ingress proxies on the nodes interpret Ingresses with the same code ([`kybern_api::ingress`]). Only this
//! controller writes the status and events, so that they are written once and not by every node.

mod problems;

use crate::extracts::NodeExtract;
use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::networking::v1::{
    Ingress, IngressClass, IngressLoadBalancerIngress, IngressLoadBalancerStatus, IngressStatus,
};
use kybern_api::ingress::{self as ingress_api, ServedClass};
use kybern_api::object::Object;
use kybern_client::store::{Delta, Extract, Index, Item};
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{EventRecord, Plan, reference, update_status};
use kybern_reconcile::view::{PlanContext, View, decode};
use smol_str::SmolStr;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The `kind` of the work queue key that triggers an update of all Ingresses' addresses. Every other key refers to one
/// Ingress, and triggers a report of its problems.
const ADDRESSES_KEY_KIND: &str = "addresses";
/// Ingresses by the names of the Services that they route to.
const INGRESSES_BY_SERVICE: Index = Index::Computed {
    name: "service",
    values: |item| parsed_ingress(item).into_iter().flat_map(|i| i.backends()).map(|b| b.service.clone()).collect(),
};
/// Ingresses by the names of their TLS Secrets.
const INGRESSES_BY_SECRET: Index = Index::Computed {
    name: "secret",
    values: |item| parsed_ingress(item).into_iter().flat_map(|i| i.secrets()).cloned().collect(),
};

/// An Ingress in the form that the proxies use, or None if it cannot be parsed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct IngressExtract(Option<ingress_api::Ingress>);

/// Parses an Ingress into an `IngressExtract`, which the informer caches.
pub(crate) fn extract(object: &Object) -> Extract {
    Arc::new(IngressExtract(ingress_api::Ingress::from_object(object).ok()))
}

fn parsed_ingress(item: &Item) -> Option<&ingress_api::Ingress> {
    item.extract::<IngressExtract>()?.0.as_ref()
}

/// Returns the class of an Ingress.
pub(crate) fn class_of(item: &Item) -> Option<&SmolStr> {
    parsed_ingress(item).map(|ingress| &ingress.class)
}

/// Returns the IngressClasses that Kybern serves and that at least one Ingress uses. The Ingress proxies listen on the
/// nodes that serve these classes.
pub(crate) fn classes_in_use(view: &View) -> Vec<ServedClass> {
    let mut all = served_classes(view);
    all.retain(|class| view.of::<Ingress>().iter().filter_map(class_of).any(|name| *name == class.name));
    all
}

/// Returns the controller's definition.
pub(crate) fn def() -> ControllerDef {
    ControllerDef {
        name: "ingress-controller",
        watches: vec![
            Watch::mapped::<Ingress>(keys_for_ingress).indexed(INGRESSES_BY_SERVICE).indexed(INGRESSES_BY_SECRET),
            Watch::mapped::<IngressClass>(keys_for_class),
            Watch::mapped::<Node>(keys_for_node),
            Watch::mapped::<Service>(|delta, view| keys_for_referenced_object(delta, view, INGRESSES_BY_SERVICE)),
            Watch::mapped::<Secret>(|delta, view| keys_for_referenced_object(delta, view, INGRESSES_BY_SECRET)),
        ],
        writes: vec![Access::subresource::<Ingress>("status", &["update", "patch"])],
        initial_keys: Vec::new(),
        workers: 1,
        plan: Arc::new(plan),
    }
}

fn addresses_key() -> Key {
    Key { kind: ADDRESSES_KEY_KIND.into(), ..Key::default() }
}

/// Returns the key that updates all addresses, the key of the changed Ingress, and the keys of all Ingresses that share
/// a host with it.
fn keys_for_ingress(delta: &Delta, view: &View) -> Vec<Key> {
    let mut keys = vec![addresses_key()];
    let parsed = |item: &Option<Item>| item.as_ref().and_then(parsed_ingress).cloned();
    let (old, new) = (parsed(&delta.old), parsed(&delta.new));
    if old == new {
        return keys;
    }
    keys.extend(delta.new.as_ref().map(Key::of));
    let old_and_new = || old.iter().chain(&new);
    let shares_host = |item: &&Item| {
        let is_other = delta.latest().is_some_and(|i| Key::of(i) != Key::of(item));
        is_other && parsed_ingress(item).is_some_and(|other| old_and_new().any(|i| problems::share_host(i, other)))
    };
    keys.extend(view.of::<Ingress>().iter().filter(shares_host).map(Key::of));
    keys
}

fn keys_for_class(_: &Delta, view: &View) -> Vec<Key> {
    let mut keys = vec![addresses_key()];
    keys.extend(view.of::<Ingress>().iter().map(Key::of));
    keys
}

fn keys_for_node(delta: &Delta, _: &View) -> Vec<Key> {
    let node_state = |item: &Option<Item>| {
        let item = item.as_ref()?;
        let extract = item.extract::<NodeExtract>()?;
        Some((extract.ready, extract.addresses.clone(), item.object.metadata.labels.clone()))
    };
    if node_state(&delta.old) == node_state(&delta.new) { Vec::new() } else { vec![addresses_key()] }
}

/// Returns the keys of the Ingresses that refer to the changed Service or Secret.
fn keys_for_referenced_object(delta: &Delta, view: &View, index: Index) -> Vec<Key> {
    let Some(latest) = delta.latest() else { return Vec::new() };
    let metadata = &latest.object.metadata;
    let ingresses = view.of::<Ingress>().lookup(index, Some(metadata.namespace.as_str()), &metadata.name);
    ingresses.map(Key::of).collect()
}

fn served_classes(view: &View) -> Vec<ServedClass> {
    ingress_api::classes(view.of::<IngressClass>().iter().map(|i| &i.object))
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    if key.kind == ADDRESSES_KEY_KIND { plan_addresses(context.view) } else { plan_events(context.view, key) }
}

/// Updates the status of every Ingress with the addresses of the ready nodes that serve its class.
fn plan_addresses(view: &View) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let status_by_class: HashMap<SmolStr, IngressStatus> =
        served_classes(view).into_iter().map(|c| (c.name.clone(), status(view, &c))).collect();
    for item in view.of::<Ingress>().iter().filter(|i| i.object.metadata.deletion_timestamp.is_none()) {
        let Some(status) = parsed_ingress(item).and_then(|i| status_by_class.get(&i.class)) else { continue };
        let stored: Ingress = decode(item)?;
        plan.add_action(update_status::<Ingress>(&item.object, stored.status.as_ref(), status)?);
    }
    Ok(plan)
}

fn status(view: &View, class: &ServedClass) -> IngressStatus {
    let serves_class = |item: &&Item| class.is_served_by(&item.object.metadata);
    let nodes = view.of::<Node>().iter().filter(serves_class).filter_map(Item::extract::<NodeExtract>);
    let addresses: BTreeSet<&SmolStr> = nodes.filter(|node| node.ready).flat_map(|node| &node.addresses).collect();
    let entry =
        |ip: &SmolStr| IngressLoadBalancerIngress { ip: Some(ip.to_string()), ..IngressLoadBalancerIngress::default() };
    let ingress = Some(addresses.into_iter().map(entry).collect::<Vec<_>>()).filter(|list| !list.is_empty());
    IngressStatus { load_balancer: Some(IngressLoadBalancerStatus { ingress }) }
}

/// Reports the problems of one Ingress as events.
fn plan_events(view: &View, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = view.get::<Ingress>(&key.namespace, &key.name) else { return Ok(plan) };
    let classes = served_classes(view);
    let is_served = |i: &ingress_api::Ingress| classes.iter().any(|c| c.name == i.class);
    let Some(ingress) =
        parsed_ingress(item).filter(|i| is_served(i) && item.object.metadata.deletion_timestamp.is_none())
    else {
        return Ok(plan);
    };
    let served_ingresses = view.of::<Ingress>().iter().filter_map(parsed_ingress).filter(|other| is_served(other));
    for (reason, message) in problems::find_problems(ingress, served_ingresses, view)? {
        plan.add_event(EventRecord {
            involved_object: reference::<Ingress>(&item.object),
            warning: true,
            reason: reason.into(),
            message,
        });
    }
    Ok(plan)
}
