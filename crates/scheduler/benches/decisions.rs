//! Measures the scheduler on 5,000 nodes: decisions per second, and the duration of a search for preemption victims
//! with 20,000 pods running. Also measures the allocation of 1,000 devices on one node. Prints a table; fails if a
//! target is missed.

use kybern_api::object::Object;
use kybern_json::{Value, json};
use kybern_scheduler::simulation::{ScheduleResult, SimulatedPod, Simulation};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const NODES: usize = 5_000;
const ZONES: usize = 10;
const RUNNING_PODS: usize = 20_000;
const DECISIONS: usize = 20_000;
const PREEMPTION_SEARCHES: usize = 200;
const RANDOM_SEED: u64 = 7;

fn object(tree: &Value) -> Object {
    kybern_client::codec::parse_object(tree.to_string().as_bytes()).expect("an object")
}

fn pod(tree: &Value) -> SimulatedPod {
    SimulatedPod::read(&object(tree)).expect("a pod")
}

/// Returns a pod that belongs to workload number `app`, with the fields in `extra_spec` added to its spec.
fn workload_pod(name: &str, app: usize, extra_spec: &Value) -> SimulatedPod {
    let mut spec = json!({"schedulerName": "default-scheduler",
        "containers": [{"name": "c", "image": "web:1", "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}]});
    for (field, value) in extra_spec.as_object().into_iter().flatten() {
        spec[field] = value.clone();
    }
    let labels = json!({"app": format!("app-{app}")});
    pod(&json!({"metadata": {"name": name, "uid": name, "namespace": "default", "labels": labels}, "spec": spec}))
}

fn cluster(cpu_per_node: &str) -> Simulation {
    let mut simulation = Simulation::new(RANDOM_SEED);
    for i in 0..NODES {
        let name = format!("node-{i}");
        let labels = json!({"kubernetes.io/hostname": name,
            "topology.kubernetes.io/zone": format!("zone-{}", i % ZONES), "kubernetes.io/arch": "amd64"});
        let allocatable = json!({"cpu": cpu_per_node, "memory": "64Gi", "pods": "110", "ephemeral-storage": "100Gi"});
        let node = json!({"metadata": {"name": name, "labels": labels}, "status": {"allocatable": allocatable}});
        simulation.add_node(&object(&node)).expect("a node");
    }
    simulation
}

/// Schedules and places every pod. Returns the number of decisions per second.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn decision_rate(simulation: &mut Simulation, pods: &[SimulatedPod]) -> f64 {
    let start = Instant::now();
    for pod in pods {
        let ScheduleResult::Scheduled(node) = simulation.schedule_pod(pod) else {
            panic!("no node for a pod: {:?}", simulation.schedule_pod(pod))
        };
        simulation.assign_pod(pod, &node);
    }
    pods.len() as f64 / start.elapsed().as_secs_f64()
}

fn unconstrained_rate() -> f64 {
    let pods: Vec<SimulatedPod> =
        (0..DECISIONS).map(|i| workload_pod(&format!("p{i}"), i % 50, &Value::Null)).collect();
    decision_rate(&mut cluster("32"), &pods)
}

/// Returns the decision rate for pods that are evenly divided among `workloads` workloads.
fn constrained_rate(workloads: usize, extra_spec: impl Fn(usize) -> Value) -> f64 {
    let pods: Vec<SimulatedPod> =
        (0..DECISIONS).map(|i| workload_pod(&format!("p{i}"), i % workloads, &extra_spec(i % workloads))).collect();
    decision_rate(&mut cluster("32"), &pods)
}

fn app_selector(app: usize) -> Value {
    json!({"matchLabels": {"app": format!("app-{app}")}})
}

fn spread_rate(topology_key: &str, workloads: usize) -> f64 {
    constrained_rate(workloads, |app| {
        json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": topology_key,
            "whenUnsatisfiable": "DoNotSchedule", "labelSelector": app_selector(app)}]})
    })
}

fn anti_affinity_rate(workloads: usize) -> f64 {
    constrained_rate(workloads, |app| {
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": app_selector(app)});
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    })
}

/// Returns the mean duration of a search for preemption victims in a full cluster.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn preemption_time(extra_spec: &Value) -> Duration {
    let mut simulation = cluster("4");
    for i in 0..RUNNING_PODS {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]);
        let spec = json!({"containers": containers, "priority": i % 7});
        let running_pod = workload_pod(&format!("r{i}"), i % 50, &spec);
        simulation.assign_pod(&running_pod, &format!("node-{}", i % NODES));
    }
    let mut spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "2", "memory": "1Gi"}}}],
        "priority": 1000});
    for (field, value) in extra_spec.as_object().into_iter().flatten() {
        spec[field] = value.clone();
    }
    let preemptor = workload_pod("important", 1, &spec);
    // The first search is not timed: it computes cached pod counts that later searches reuse.
    assert!(
        matches!(simulation.schedule_pod(&preemptor), ScheduleResult::Preempt(_, 2)),
        "{:?}",
        simulation.schedule_pod(&preemptor)
    );
    let start = Instant::now();
    for _ in 0..PREEMPTION_SEARCHES {
        std::hint::black_box(simulation.schedule_pod(&preemptor));
    }
    start.elapsed() / u32::try_from(PREEMPTION_SEARCHES).expect("a small count")
}

/// Returns how long it takes to allocate one device to each of 1,000 pods on a node with 1,000 devices.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn device_allocation_time() -> Duration {
    let mut simulation = Simulation::new(RANDOM_SEED);
    let status = json!({"allocatable": {"cpu": "1000", "memory": "1Ti", "pods": "1000"}});
    simulation.add_node(&object(&json!({"metadata": {"name": "n"}, "status": status}))).expect("a node");
    let selectors = json!([{"cel": {"expression": "device.driver == 'gpu.example.com'"}}]);
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"selectors": selectors}});
    simulation.add_device_class(&object(&class)).expect("a class");
    for slice in 0..10 {
        let device = |n: i32| json!({"name": format!("d{slice}-{n}"), "attributes": {"index": {"int": n}}});
        let devices: Vec<Value> = (0..100).map(device).collect();
        let spec = json!({"driver": "gpu.example.com", "nodeName": "n", "devices": devices,
            "pool": {"name": "n", "generation": 1, "resourceSliceCount": 10}});
        let slice = json!({"metadata": {"name": format!("s{slice}")}, "spec": spec});
        simulation.add_resource_slice(&object(&slice)).expect("a slice");
    }
    let exactly = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1});
    let mut pods = Vec::new();
    for n in 0..1000 {
        let name = format!("p{n}");
        let metadata = json!({"name": name, "namespace": "default", "uid": name, "resourceVersion": "1"});
        let claim = json!({"metadata": metadata,
            "spec": {"devices": {"requests": [{"name": "r", "exactly": exactly}]}}});
        simulation.add_resource_claim(&object(&claim)).expect("a claim");
        pods.push(workload_pod(&name, 1, &json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": name}]})));
    }
    let start = Instant::now();
    for pod in &pods {
        assert_eq!(simulation.schedule_pod(pod), ScheduleResult::Scheduled("n".into()));
        simulation.assign_pod(pod, "n");
    }
    start.elapsed()
}

fn main() -> ExitCode {
    let mut is_target_missed = false;
    println!("{:<58}{:>16}{:>16}", "scheduler, 5,000 nodes", "measured", "target");
    let mut report_rate = |name: &str, measured: f64, target: f64| {
        is_target_missed |= measured < target;
        println!("{name:<58}{measured:>14.0}/s{target:>14.0}/s");
    };
    report_rate("plain pods", unconstrained_rate(), 20_000.0);
    report_rate("topology spread by zone, 100 workloads", spread_rate("topology.kubernetes.io/zone", 100), 5_000.0);
    report_rate("topology spread by host name, 10 workloads", spread_rate("kubernetes.io/hostname", 10), 5_000.0);
    report_rate("required anti-affinity by host name, 100 workloads", anti_affinity_rate(100), 5_000.0);
    report_rate("required anti-affinity by host name, 5 workloads", anti_affinity_rate(5), 5_000.0);
    let mut report_duration = |name: &str, measured: Duration, target: Duration| {
        is_target_missed |= measured > target;
        println!("{name:<58}{measured:>16.2?}{target:>16.2?}");
    };
    let preemption_target = Duration::from_millis(2);
    report_duration("preemption, 20,000 pods running", preemption_time(&Value::Null), preemption_target);
    let spread_spec = json!({"topologySpreadConstraints": [{"maxSkew": 5000, "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": app_selector(1)}]});
    report_duration(
        "preemption with topology spread, 20,000 pods running",
        preemption_time(&spread_spec),
        preemption_target,
    );
    report_duration("1,000 claims for 1,000 devices on a node", device_allocation_time(), Duration::from_millis(100));
    if is_target_missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
