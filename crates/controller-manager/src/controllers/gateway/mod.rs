//! Gives Kybern's Gateways their Services, and writes the statuses and events of Gateway API's objects.
//!
//! The proxies on the nodes interpret the objects with the same code ([`kybern_gateway`]).

mod cluster;
mod reports;
mod services;

use crate::controllers::load_balancer::MANAGED_SERVICES;
use crate::kinds::ServedKinds;
use cluster::ClusterView;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kybern_api::ingress::gateway::{CLAIMS_CONFIG_MAP, CONTROLLER, GROUP};
use kybern_api::ingress::{DEFAULT_CLASS, NAMESPACE};
use kybern_client::store::{Delta, Item, NamespacedName};
use kybern_client::transport::Resource;
use kybern_gateway::Model;
use kybern_gateway::objects::{KINDS, Kind, affects_routing};
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::plan::{Action, ObjectRef, Plan};
use kybern_reconcile::view::{PlanContext, View};
use std::sync::Arc;

/// Name of the controller.
pub const NAME: &str = "gateway-controller";

/// The `kind`s of the work queue keys that create the default class, publish the hosts of the routes, and update all
/// statuses. A key without a kind updates the Service of one Gateway. One key's failure does not delay the others.
const CLASS_KEY: &str = "class";
const HOSTS_KEY: &str = "hosts";
const STATUS_KEY: &str = "status";

/// Returns the controller's definition. It watches only the kinds that exist in a version that it knows.
pub(crate) fn def(kinds: &ServedKinds) -> ControllerDef {
    let mut watches = Vec::from_iter(KINDS.iter().filter_map(|kind| {
        let resource = kinds.collection_for_kind(&format!("{GROUP}/v1"), kind.name)?.resource;
        let is_known = kind.versions.contains(&resource.version.as_str());
        is_known.then(|| Watch::new(resource, Arc::new(move |delta, view| keys_for_object(kind, delta, view))))
    }));
    let has_classes = watches.iter().any(|watch| watch.resource.plural == "gatewayclasses");
    watches.extend([
        Watch::mapped::<Service>(|delta, view| keys_for_dependency(view, || mentions(delta, "LoadBalancer")))
            .indexed(MANAGED_SERVICES)
            .changes_only(),
        Watch::mapped::<Namespace>(|_, view| keys_for_dependency(view, || true)).changes_only(),
        Watch::mapped::<Secret>(|_, view| keys_for_dependency(view, || false)).changes_only(),
        Watch::mapped::<ConfigMap>(keys_for_config_map).changes_only(),
        Watch::mapped::<Ingress>(|_, view| keys_for_dependency(view, || false)).changes_only(),
        Watch::read_only::<IngressClass>(),
        Watch::read_only::<Node>(),
        Watch::read_only::<EndpointSlice>(),
    ]);
    let access = |resource: String, verbs| Access { group: GROUP.into(), resource, verbs, names: Vec::new() };
    let mut writes = vec![
        access("gatewayclasses".into(), &["create"]),
        Access::to::<Service>(&["create", "patch", "delete"]),
        Access::to::<ConfigMap>(&["create"]),
        Access::to::<ConfigMap>(&["patch"]).named(&[CLAIMS_CONFIG_MAP.1]),
    ];
    writes.extend(KINDS.iter().map(|kind| access(format!("{}/status", kind.plural), &["patch"])));
    // A server that has just started may not know the kinds yet. It would see no routes, and release their hosts.
    let initial_keys = if has_classes { vec![key(CLASS_KEY), key(HOSTS_KEY)] } else { Vec::new() };
    ControllerDef { name: NAME, watches, writes, initial_keys, workers: 2, plan: Arc::new(plan) }
}

fn key(kind: &str) -> Key {
    Key { kind: kind.into(), ..Key::default() }
}

fn keys_for_object(kind: &Kind, delta: &Delta, view: &View) -> Vec<Key> {
    let mut keys = vec![key(STATUS_KEY)];
    keys.extend((kind.name == "GatewayClass").then(|| key(CLASS_KEY)));
    if affects_routing(delta) {
        keys.push(key(HOSTS_KEY));
        keys.extend(keys_for_dependency(view, || !kind.name.ends_with("Route")));
    }
    keys
}

fn mentions(delta: &Delta, text: &str) -> bool {
    delta
        .old
        .iter()
        .chain(&delta.new)
        .any(|item| std::str::from_utf8(&item.object.bytes.unpack()).is_ok_and(|json| json.contains(text)))
}

fn keys_for_config_map(delta: &Delta, view: &View) -> Vec<Key> {
    let is_setting =
        delta.latest().map(Key::of).is_some_and(|key| key.namespace == NAMESPACE && key.name.starts_with("kybern-"));
    let is_relevant = !view.store(GROUP, "gateways").is_empty() && (is_setting || mentions(delta, "\"ca.crt\""));
    if is_relevant { keys_for_dependency(view, || true) } else { Vec::new() }
}

/// Returns the keys for a change to an object that Gateways or routes may depend on.
fn keys_for_dependency(view: &View, may_affect_ports: impl FnOnce() -> bool) -> Vec<Key> {
    let gateways = view.store(GROUP, "gateways");
    match gateways.is_empty() {
        true => Vec::new(),
        false if may_affect_ports() => gateways.iter().map(Key::of).chain([HOSTS_KEY, STATUS_KEY].map(key)).collect(),
        false => vec![key(STATUS_KEY)],
    }
}

fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let view = context.view;
    if key.kind == CLASS_KEY {
        return Ok(plan_class(view));
    }
    // A Service depends on no route and on no other Gateway.
    let kinds =
        KINDS.iter().filter(|kind| !key.kind.is_empty() || !(kind.name.ends_with("Route") || kind.name == "Gateway"));
    let gateway = view.store(GROUP, "gateways").get(&NamespacedName::new(key.namespace.clone(), key.name.clone()));
    let items: Vec<&Item> = kinds.flat_map(|kind| view.store(GROUP, kind.plural).iter()).chain(gateway).collect();
    let mut cluster = ClusterView::new(view);
    let model = Model::new(&items, &mut cluster);
    match (key.kind.as_str(), gateway) {
        (HOSTS_KEY, _) => reports::plan_hosts(&model, &mut cluster),
        (STATUS_KEY, _) => Ok(reports::plan_statuses(&model, &mut cluster, context)),
        (_, Some(gateway)) => services::plan(&gateway.object, model.gateways.first(), view),
        // The garbage collector deletes the Service.
        (_, None) => Ok(Plan::none()),
    }
}

fn plan_class(view: &View) -> Plan {
    let mut plan = Plan::none();
    if view.store(GROUP, "gatewayclasses").get(&NamespacedName::new("", DEFAULT_CLASS)).is_none() {
        let to =
            ObjectRef { resource: Resource::new(GROUP, "v1", "gatewayclasses"), namespace: "".into(), name: "".into() };
        let object = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass",
            "metadata": {"name": DEFAULT_CLASS}, "spec": {"controllerName": CONTROLLER},
        });
        plan.add_action(Action::Create { to, object, events: None });
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hosts_are_released_before_the_kinds_are_known() {
        assert!(def(&ServedKinds::default()).initial_keys.is_empty());
    }
}
