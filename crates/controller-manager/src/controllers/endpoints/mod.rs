//! Publishes the pods behind a Service: EndpointSlices and, for older clients, Endpoints.
//!
//! `backend` finds a Service's pods, from which `slices` builds the EndpointSlices and `legacy` builds the Endpoints.
//! `mirror` creates EndpointSlices for manually maintained Endpoints. `topology` adds zone hints to EndpointSlices.

mod backend;
mod legacy;
mod mirror;
mod slices;
mod topology;
mod trigger_time;

use crate::controller_refs::keys_selecting;
use crate::extracts::PodExtract;
use crate::indexes::{BY_SELECTED_LABEL, PODS_BY_NODE};
use k8s_openapi::api::core::v1::{Endpoints, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kybern_client::store::{Delta, Index, Item, SLICES_BY_SERVICE};
use kybern_reconcile::def::{Access, ControllerDef, Key, Watch};
use kybern_reconcile::view::View;
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use topology::{TOPOLOGY_AWARE_SERVICES, Topology};

/// Label on the EndpointSlices and Endpoints of a headless Service.
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The EndpointSlice controller.
pub(crate) fn slice_controller() -> ControllerDef {
    let topology = Arc::new(Topology::default());
    let watch_topology = Arc::clone(&topology);
    ControllerDef {
        name: "endpointslice-controller",
        watches: vec![
            Watch::primary::<Service>().indexed(TOPOLOGY_AWARE_SERVICES).indexed(BY_SELECTED_LABEL),
            Watch::mapped::<Pod>(keys_for_pod).indexed(PODS_BY_NODE).indexed(Index::AllLabels).changes_only(),
            Watch::mapped::<EndpointSlice>(keys_for_slice),
            Watch::mapped::<Node>(move |delta, view| {
                [keys_for_node(delta, view), watch_topology.keys_for_node(delta, view)].concat()
            })
            .changes_only(),
        ],
        writes: vec![
            Access::to::<EndpointSlice>(&["create", "update", "patch", "delete"]),
            Access::subresource::<Service>("finalizers", &["update"]),
        ],
        initial_keys: Vec::new(),
        workers: 4,
        plan: Arc::new(move |context, key| slices::plan(context, key, &topology)),
    }
}

/// The Endpoints controller.
pub(crate) fn endpoints_controller() -> ControllerDef {
    ControllerDef {
        name: "endpoint-controller",
        watches: vec![
            Watch::mapped::<Service>(legacy::keys_for_service).indexed(BY_SELECTED_LABEL),
            Watch::mapped::<Pod>(keys_for_pod).indexed(Index::AllLabels).changes_only(),
            Watch::primary::<Endpoints>(),
        ],
        writes: vec![Access::to::<Endpoints>(&["create", "update", "patch", "delete"])],
        initial_keys: Vec::new(),
        workers: 4,
        plan: Arc::new(legacy::plan),
    }
}

/// The EndpointSlice mirroring controller.
pub(crate) fn mirroring_controller() -> ControllerDef {
    ControllerDef {
        name: "endpointslicemirroring-controller",
        watches: vec![
            Watch::primary::<Endpoints>(),
            Watch::primary::<Service>(),
            Watch::mapped::<EndpointSlice>(keys_for_slice).indexed(SLICES_BY_SERVICE),
        ],
        writes: vec![
            Access::to::<EndpointSlice>(&["create", "update", "patch", "delete"]),
            Access::subresource::<Endpoints>("finalizers", &["update"]),
        ],
        initial_keys: Vec::new(),
        workers: 2,
        plan: Arc::new(mirror::plan),
    }
}

/// If a change to a pod affects its endpoints, returns the keys of the Services that select the pod or used to select
/// it.
fn keys_for_pod(delta: &Delta, view: &View) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&delta.old, &delta.new)
        && has_equal_endpoints(old, new)
    {
        return Vec::new();
    }
    // A pod without an address is no endpoint.
    let mut keys: Vec<Key> = [&delta.old, &delta.new]
        .into_iter()
        .flatten()
        .filter(|i| i.extract::<PodExtract>().is_some_and(|pod| !pod.ips.is_empty()))
        .flat_map(|i| keys_selecting::<Service>(view, &i.object))
        .collect();
    keys.sort();
    keys.dedup();
    keys
}

/// Returns true if the old and new state of a pod result in the same endpoints. Ports are not compared, because they
/// are immutable.
fn has_equal_endpoints(old: &Item, new: &Item) -> bool {
    let endpoint_state = |i: &Item| {
        i.extract::<PodExtract>().map(|pod| (pod.ready, pod.phase.is_terminal(), pod.node.clone(), pod.ips.clone()))
    };
    let (old_meta, new_meta) = (&old.object.metadata, &new.object.metadata);
    old_meta.labels == new_meta.labels
        && old_meta.deletion_timestamp.is_some() == new_meta.deletion_timestamp.is_some()
        && old_meta.uid == new_meta.uid
        && endpoint_state(old) == endpoint_state(new)
}

/// If a node was created, deleted or moved to another zone, returns the keys of the Services that select its pods.
fn keys_for_node(delta: &Delta, view: &View) -> Vec<Key> {
    let [old_zone, new_zone] =
        [&delta.old, &delta.new].map(|node| node.as_ref().map(|i| i.object.metadata.label(ZONE_LABEL)));
    let Some(node) = delta.latest().filter(|_| old_zone != new_zone) else { return Vec::new() };
    let pods = view.of::<Pod>().lookup(PODS_BY_NODE, None, &node.object.metadata.name);
    let keys: BTreeSet<Key> = pods.flat_map(|pod| keys_selecting::<Service>(view, &pod.object)).collect();
    keys.into_iter().collect()
}

fn keys_for_slice(delta: &Delta, _: &View) -> Vec<Key> {
    let key = |i: &Item| {
        Some(Key::new(i.object.metadata.namespace.clone(), i.object.metadata.label(slices::SERVICE_NAME_LABEL)?))
    };
    let mut keys: Vec<Key> = [&delta.old, &delta.new].into_iter().flatten().filter_map(key).collect();
    keys.dedup();
    keys
}

/// Returns true if the EndpointSlice and Endpoints controllers maintain the Service's endpoints. Users manage the
/// endpoints of Services without a selector.
fn is_managed(service: &Service, namespace: &SmolStr) -> bool {
    let spec = service.spec.clone().unwrap_or_default();
    let has_selector = spec.selector.is_some_and(|s| !s.is_empty());
    has_selector && spec.type_.as_deref() != Some("ExternalName") && !namespace.is_empty()
}

/// Returns the minimum time between two updates of a Service's endpoints. Each update costs the servers and all nodes
/// time for every endpoint, so a large rollout would take quadratic time without it. The first change never waits.
pub(super) fn batch_period(endpoint_count: usize) -> Duration {
    if endpoint_count < 25 { Duration::ZERO } else { Duration::from_millis(250) }
}

fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false)
}

/// Returns the Service's labels, plus the headless label if the Service is headless.
fn service_labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS_LABEL);
    if service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS_LABEL.into(), String::new());
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::sources;
    use crate::kinds::ServedKinds;
    use kybern_json::{Value, json};
    use kybern_reconcile::plan::{Plan, describe};
    use kybern_reconcile::view::PlanContext;

    fn node(zone: &str, cpu: &str, heartbeat: &str) -> Option<Item> {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
        let node = json!({"kind": "Node", "metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": zone}},
            "status": {"allocatable": {"cpu": cpu}, "conditions": [ready]}});
        View::new(sources(&ServedKinds::default(), &[node])).get::<Node>("", "n1").cloned()
    }

    fn service(name: &str, annotations: Value) -> Value {
        json!({"kind": "Service", "metadata": {"name": name, "namespace": "shop", "annotations": annotations},
            "spec": {"selector": {"app": name}}})
    }

    #[test]
    fn disabled_hints_are_reported_until_a_plan_has_succeeded() {
        let view = View::new(sources(&ServedKinds::default(), &[service("web", json!({}))]));
        let (def, now) = (slice_controller(), jiff::Timestamp::UNIX_EPOCH);
        let plan_after = |previous: &Plan| {
            let context = PlanContext { view: &view, now, steady_now: now, failure: None, memory: &previous.memory() };
            (def.plan)(&context, &Key::new("shop", "web")).expect("a plan")
        };
        let has_event = |plan: &Plan| describe(plan).to_string().contains("TopologyAwareHintsDisabled");
        let with_hints = Plan::remembering(true);
        let (first, retry) = (plan_after(&with_hints), plan_after(&with_hints));
        assert!(has_event(&first) && has_event(&retry));
        assert!(!has_event(&plan_after(&retry)));
    }

    #[test]
    fn a_node_change_affects_only_the_services_that_depend_on_it() {
        let objects = [
            service("web", json!({})),
            service("other", json!({})),
            service("auto", json!({"service.kubernetes.io/topology-mode": "Auto"})),
            json!({"kind": "Pod", "metadata": {"name": "a", "namespace": "shop", "labels": {"app": "web"}},
                "spec": {"nodeName": "n1"}}),
        ];
        let view = View::new(sources(&ServedKinds::default(), &objects));
        let (earlier, later) = ("2030-01-01T00:00:00Z", "2030-01-01T00:05:00Z");
        for (old, new, expected) in [
            (node("z1", "2", earlier), node("z1", "2", later), ""),
            (node("z1", "2", earlier), node("z1", "4", earlier), "auto"),
            (None, node("z1", "2", earlier), "web auto"),
            (node("z1", "2", earlier), node("z2", "2", earlier), "web auto"),
            (node("z1", "2", earlier), None, "web auto"),
        ] {
            let watch = slice_controller().watches.pop().expect("the watch for nodes");
            let keys = (watch.keys)(&Delta { old, new }, &view);
            let names: Vec<&str> = keys.iter().map(|key| key.name.as_str()).collect();
            assert_eq!(names.join(" "), expected);
        }
    }
}
