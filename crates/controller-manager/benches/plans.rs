//! Measures how long controllers take to compute a plan (the writes that reconcile one object) in a cluster with many
//! objects. Prints a table with one line for each case.
//!
//! `cargo bench --package kybern-controller-manager --bench plans`

use kybern_api::environment::SystemClock;
use kybern_client::store::{Item, Store};
use kybern_client::{codec, typed};
use kybern_controller_manager::{definitions, extract_fns};
use kybern_json::{Value, json};
use kybern_reconcile::def::{ControllerDef, Key};
use kybern_reconcile::memory::Memory;
use kybern_reconcile::steady_clock::SteadyClock;
use kybern_reconcile::view::{PlanContext, Source, View};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, Pod};

/// Number of pods in the workload.
const PODS: usize = 10_000;
/// Number of nodes on which the pods run.
const NODES: usize = 1_000;
/// Number of times that each plan is measured.
const ROUNDS: usize = 50;

fn fixed_source<K: k8s_openapi::Resource>(objects: impl Iterator<Item = Value>) -> Source {
    let extract_fns = extract_fns(&SteadyClock::new(Arc::new(SystemClock::default())));
    let resource = typed::resource::<K>();
    let extract = extract_fns.get(&resource);
    let item = |tree: Value| {
        let object = codec::parse_object(tree.to_string().as_bytes()).expect("an object");
        let extract = extract.map(|extract_fn| extract_fn(&object));
        Item { object, extract }
    };
    let store: Store = objects.map(item).collect();
    Source::Fixed(resource, store)
}

fn containers(image: &str) -> Value {
    let variables: Vec<Value> =
        (0..8).map(|i| json!({"name": format!("VARIABLE_{i}"), "value": "some value"})).collect();
    json!([{"name": "main", "image": image, "env": variables, "resources": {"requests": {"cpu": "10m"}}}])
}

/// Returns a running pod with a realistic size.
fn pod(i: usize, name: String, labels: &Value, owner: &Value) -> Value {
    let condition =
        |type_: &str| json!({"type": type_, "status": "True", "lastTransitionTime": "2030-01-01T00:00:00Z"});
    let condition_types = ["PodScheduled", "Initialized", "ContainersReady", "Ready", "PodReadyToStartContainers"];
    json!({
        "metadata": {"name": name, "namespace": "shop", "uid": format!("uid-{i:08}-4b1f-9c2d"), "labels": labels,
            "resourceVersion": "5", "creationTimestamp": "2030-01-01T00:00:00Z", "ownerReferences": [owner]},
        "spec": {"nodeName": format!("node-{}", i % NODES), "containers": containers("web:1")},
        "status": {"phase": "Running", "podIPs": [{"ip": "10.42.0.1"}], "conditions": condition_types.map(condition)},
    })
}

fn owner(kind: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": "owner", "controller": true})
}

fn template() -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": containers("web:1")}})
}

fn workload(kind: &str, extra_spec: &Value, status: &Value) -> Value {
    let mut workload = json!({
        "apiVersion": "apps/v1", "kind": kind,
        "metadata": {"name": "web", "namespace": "shop", "uid": "owner", "generation": 1, "resourceVersion": "4"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template()},
        "status": status,
    });
    let (spec, extra_spec) =
        (workload["spec"].as_object_mut().expect("a spec"), extra_spec.as_object().expect("an object"));
    spec.extend(extra_spec.clone());
    workload
}

fn replica_set_sources(replicas: usize) -> Vec<Source> {
    let status = json!({"replicas": PODS, "readyReplicas": PODS, "availableReplicas": PODS, "fullyLabeledReplicas": PODS,
        "terminatingReplicas": 0, "observedGeneration": 1});
    let labels = json!({"app": "web", "pod-template-hash": "7966b64447"});
    let pods = (0..PODS).map(move |i| pod(i, format!("web-7966b64447-{i:05}"), &labels, &owner("ReplicaSet")));
    let set = workload("ReplicaSet", &json!({"replicas": replicas}), &status);
    vec![fixed_source::<ReplicaSet>([set].into_iter()), fixed_source::<Pod>(pods)]
}

fn controller_revision_source(kind: &str, hash_label: &str) -> Source {
    let mut template = template();
    template["$patch"] = json!("replace");
    fixed_source::<ControllerRevision>(
        [json!({
            "metadata": {"name": "web-one", "namespace": "shop", "uid": "r",
                "labels": {"app": "web", hash_label: "one"}, "ownerReferences": [owner(kind)]},
            "revision": 1, "data": {"spec": {"template": template}},
        })]
        .into_iter(),
    )
}

fn stateful_set_sources() -> Vec<Source> {
    let pods = (0..PODS).map(|i| {
        let name = format!("web-{i}");
        let labels = json!({"app": "web", "statefulset.kubernetes.io/pod-name": name,
            "apps.kubernetes.io/pod-index": i.to_string(), "controller-revision-hash": "web-one"});
        pod(i, name, &labels, &owner("StatefulSet"))
    });
    let status = json!({"replicas": PODS, "readyReplicas": PODS, "availableReplicas": PODS, "currentReplicas": PODS,
        "updatedReplicas": PODS, "currentRevision": "web-one", "updateRevision": "web-one", "collisionCount": 0,
        "observedGeneration": 1});
    let set = workload("StatefulSet", &json!({"replicas": PODS, "serviceName": "web"}), &status);
    vec![
        fixed_source::<StatefulSet>([set].into_iter()),
        fixed_source::<Pod>(pods),
        controller_revision_source("StatefulSet", "controller.kubernetes.io/hash"),
    ]
}

fn daemon_set_sources() -> Vec<Source> {
    let labels = json!({"app": "web", "controller-revision-hash": "one"});
    let pods = (0..NODES).map(move |i| pod(i, format!("web-{i:05}"), &labels, &owner("DaemonSet")));
    let nodes = (0..NODES).map(|i| {
        json!({"metadata": {"name": format!("node-{i}"), "labels": {"kubernetes.io/os": "linux"}},
            "spec": {"taints": [{"key": "node.kubernetes.io/disk-pressure", "effect": "NoSchedule"}]}})
    });
    let status = json!({"desiredNumberScheduled": NODES, "currentNumberScheduled": NODES, "numberReady": NODES,
        "numberAvailable": NODES, "updatedNumberScheduled": NODES, "numberMisscheduled": 0, "observedGeneration": 1});
    vec![
        fixed_source::<DaemonSet>([workload("DaemonSet", &json!({}), &status)].into_iter()),
        fixed_source::<Pod>(pods),
        fixed_source::<Node>(nodes),
        controller_revision_source("DaemonSet", "controller-revision-hash"),
    ]
}

/// Computes a plan `ROUNDS` times. Returns the sorted durations and the number of steps in the plan.
fn measure(def: &ControllerDef, sources: Vec<Source>) -> (Vec<Duration>, usize) {
    let sources: Arc<[Source]> = sources.into();
    let now = "2030-02-01T00:00:00Z".parse().expect("a time");
    let (mut durations, mut step_count) = (Vec::new(), 0);
    for _ in 0..ROUNDS {
        let view = View::new(Arc::clone(&sources));
        let context = PlanContext { view: &view, now, steady_now: now, failure: None, memory: &Memory::default() };
        let start = Instant::now();
        let plan = (def.plan)(&context, &Key::new("shop", "web")).expect("a plan");
        durations.push(start.elapsed());
        step_count = plan.steps.len();
    }
    durations.sort_unstable();
    (durations, step_count)
}

fn main() {
    let defs = definitions();
    let cases: [(&str, &str, Vec<Source>); 5] = [
        ("ReplicaSet, 10,000 pods, nothing to do", "replicaset-controller", replica_set_sources(PODS)),
        ("ReplicaSet, 10,000 pods, 2,000 missing", "replicaset-controller", replica_set_sources(PODS + 2_000)),
        ("ReplicaSet, 10,000 pods, 2,000 too many", "replicaset-controller", replica_set_sources(PODS - 2_000)),
        ("StatefulSet, 10,000 pods, nothing to do", "statefulset-controller", stateful_set_sources()),
        ("DaemonSet, 1,000 nodes, nothing to do", "daemon-set-controller", daemon_set_sources()),
    ];
    println!("{:<44} {:>6} {:>10} {:>10}", "plan", "steps", "p50 ms", "max ms");
    for (name, controller, sources) in cases {
        let def = defs.iter().find(|d| d.name == controller).expect("a controller");
        let (durations, step_count) = measure(def, sources);
        let milliseconds = |d: Duration| d.as_secs_f64() * 1000.0;
        let (median, max) = (durations[durations.len() / 2], durations[durations.len() - 1]);
        println!("{name:<44} {step_count:>6} {:>10.2} {:>10.2}", milliseconds(median), milliseconds(max));
    }
}
