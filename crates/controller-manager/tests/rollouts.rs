//! Simulates rolling updates, and checks after every write that they respect limits such as `maxSurge` and
//! `maxUnavailable`. Each random seed determines the order of all steps, and whether the template changes again during
//! the update. Set `SIM_SEEDS=500` to run more seeds.

mod sim;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use kybern_client::memory::MemoryApi;
use kybern_client::typed;
use kybern_json::{Value, json};
use sim::{BROKEN_IMAGE, SeededRng, Sim, image, is_available, is_not_deleting, template};
use std::collections::BTreeMap;

/// Returns the random seeds with which each test runs.
fn seeds() -> std::ops::Range<u64> {
    let count = std::env::var("SIM_SEEDS").ok().and_then(|n| n.parse().ok());
    0..count.unwrap_or(24)
}

fn pods(api: &MemoryApi) -> Vec<Value> {
    api.trees(&typed::resource::<Pod>())
}

fn count_available(api: &MemoryApi) -> i64 {
    i64::try_from(pods(api).iter().filter(|p| is_available(p)).count()).expect("a small number")
}

/// Returns the images to roll out, in order. The last is always `web:2`; sometimes a broken or intermediate one comes
/// first.
fn image_changes(rng: &mut SeededRng) -> Vec<&'static str> {
    match rng.below(3) {
        0 => vec!["web:2"],
        1 => vec![BROKEN_IMAGE, "web:2"],
        _ => vec!["web:3", "web:2"],
    }
}

fn image_patch(image: &str) -> Value {
    json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}})
}

#[tokio::test]
async fn deployments_respect_max_surge_and_max_unavailable() {
    for seed in seeds() {
        let mut sim = Sim::new(seed, &["deployment-controller", "replicaset-controller"]);
        let replicas = i64::try_from(1 + sim.rng.below(6)).expect("a small number");
        let (surge, unavailable) = [(1, 0), (0, 1), (2, 1), (1, 3), (6, 0)][sim.rng.below(5)];
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template("web:1"),
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}});
        sim.create::<Deployment>(json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})).await;
        sim.run_until_idle(&|_| {}).await;
        assert_eq!(count_available(&sim.api), replicas, "seed {seed}");

        let check = |api: &MemoryApi| {
            let sets = api.trees(&typed::resource::<ReplicaSet>());
            let total: i64 = sets.iter().filter_map(|s| s["spec"]["replicas"].as_i64()).sum();
            assert!(total <= replicas + surge, "seed {seed}: {total} of {replicas}+{surge}");
            let available = count_available(api);
            assert!(available >= replicas - unavailable, "seed {seed}: {available} of {replicas}-{unavailable}");
        };
        for image in image_changes(&mut sim.rng) {
            sim.patch::<Deployment>("web", image_patch(image)).await;
            sim.run_random_steps(30, &check).await;
        }
        sim.run_until_idle(&check).await;
        let final_pods = pods(&sim.api);
        assert!(final_pods.iter().all(|p| image(p) == "web:2" && is_available(p)), "seed {seed}: {final_pods:#?}");
        assert_eq!(count_available(&sim.api), replicas, "seed {seed}");
    }
}

#[tokio::test]
async fn deployments_with_the_recreate_strategy_never_mix_templates() {
    for seed in seeds() {
        let mut sim = Sim::new(seed, &["deployment-controller", "replicaset-controller"]);
        let spec = json!({"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": template("web:1"),
            "strategy": {"type": "Recreate"}});
        sim.create::<Deployment>(json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})).await;
        sim.run_until_idle(&|_| {}).await;
        let check = |api: &MemoryApi| {
            let pods = pods(api);
            assert!(pods.iter().all(|p| image(p) == image(&pods[0])), "seed {seed}: {pods:#?}");
        };
        for image in image_changes(&mut sim.rng) {
            sim.patch::<Deployment>("web", image_patch(image)).await;
            sim.run_random_steps(30, &check).await;
        }
        sim.run_until_idle(&check).await;
        let final_pods = pods(&sim.api);
        assert!(
            final_pods.len() == 3 && final_pods.iter().all(|p| image(p) == "web:2"),
            "seed {seed}: {final_pods:#?}"
        );
    }
}

/// Older releases stored zero values in templates, whereas this release omits them. The next update of an object from
/// an older release removes its zero values, and that must not start a rollout.
#[tokio::test]
async fn omitted_zero_values_do_not_count_as_a_new_template() {
    let controllers =
        ["deployment-controller", "replicaset-controller", "daemon-set-controller", "statefulset-controller"];
    let mut sim = Sim::new(1, &controllers);
    let mut old_template = template("web:1");
    old_template["spec"]["hostNetwork"] = false.into();
    old_template["spec"]["containers"][0]["env"] = json!([{"name": "E", "value": ""}]);
    let object = |name: &str, extra_spec: Value| {
        let mut template = old_template.clone();
        template["metadata"]["labels"] = json!({"app": name});
        let mut spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
        spec.as_object_mut().expect("a map").extend(extra_spec.as_object().expect("a map").clone());
        json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec})
    };
    sim.create::<Node>(json!({"metadata": {"name": "n1"}, "spec": {}})).await;
    sim.create::<Deployment>(object("deployment", json!({"replicas": 2}))).await;
    sim.create::<StatefulSet>(object("set", json!({"replicas": 2, "serviceName": "set"}))).await;
    sim.create::<DaemonSet>(object("daemon", json!({"updateStrategy": {"type": "RollingUpdate"}}))).await;
    sim.run_until_idle(&|_| {}).await;
    let uids =
        |api: &MemoryApi| -> Vec<String> { pods(api).iter().map(|p| p["metadata"]["uid"].to_string()).collect() };
    let (uids_before, replica_set_count) = (uids(&sim.api), sim.api.trees(&typed::resource::<ReplicaSet>()).len());
    assert_eq!((uids_before.len(), replica_set_count), (5, 1));

    let containers = json!([{"name": "c", "image": "web:1", "env": [{"name": "E"}]}]);
    let patch = json!({"spec": {"template": {"spec": {"hostNetwork": null, "containers": containers}}}});
    sim.patch::<Deployment>("deployment", patch.clone()).await;
    sim.patch::<StatefulSet>("set", patch.clone()).await;
    sim.patch::<DaemonSet>("daemon", patch).await;
    sim.run_until_idle(&|_| {}).await;
    assert_eq!(uids(&sim.api), uids_before, "no pod is replaced");
    assert_eq!(sim.api.trees(&typed::resource::<ReplicaSet>()).len(), 1);
}

/// Returns the pods, keyed by their StatefulSet ordinal.
fn pods_by_ordinal(api: &MemoryApi) -> BTreeMap<i64, Value> {
    let ordinal = |p: &Value| p["metadata"]["name"].as_str()?.rsplit_once('-')?.1.parse().ok();
    pods(api).into_iter().map(|p| (ordinal(&p).expect("an ordinal"), p)).collect()
}

#[tokio::test]
async fn stateful_sets_start_in_order_and_update_from_the_highest_ordinal() {
    for seed in seeds() {
        let mut sim = Sim::new(seed, &["statefulset-controller"]);
        let replicas = i64::try_from(2 + sim.rng.below(4)).expect("a small number");
        let first_ordinal = i64::try_from(sim.rng.below(3)).expect("a small number");
        let partition = i64::try_from(sim.rng.below(3)).expect("a small number").min(replicas);
        let max_unavailable = [1, 1, 2][sim.rng.below(3)];
        let is_parallel = sim.rng.below(2) == 0;
        let policy = if is_parallel { "Parallel" } else { "OrderedReady" };
        let spec = json!({"replicas": replicas, "serviceName": "web", "selector": {"matchLabels": {"app": "web"}},
            "template": template("web:1"), "podManagementPolicy": policy, "ordinals": {"start": first_ordinal},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition, "maxUnavailable": max_unavailable}}});
        sim.create::<StatefulSet>(json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})).await;
        let ordinals = first_ordinal..first_ordinal + replicas;
        let check_order = |api: &MemoryApi| {
            let pods = pods_by_ordinal(api);
            assert!(pods.keys().all(|o| ordinals.contains(o)), "seed {seed}: {:?}", pods.keys());
            let first_unready = ordinals.clone().find(|o| !pods.get(o).is_some_and(is_available));
            let later_pod_count = pods.keys().filter(|o| first_unready.is_some_and(|unready| **o > unready)).count();
            assert!(is_parallel || later_pod_count == 0, "seed {seed}: a pod did not wait for its predecessor");
        };
        sim.run_until_idle(&check_order).await;
        assert_eq!(count_available(&sim.api), replicas, "seed {seed}");

        let check = |api: &MemoryApi| {
            let available = count_available(api);
            assert!(
                available >= replicas - max_unavailable,
                "seed {seed}: {available} of {replicas}-{max_unavailable}"
            );
            let below_partition = pods_by_ordinal(api).into_iter().filter(|(o, _)| *o < first_ordinal + partition);
            assert!(below_partition.into_iter().all(|(_, p)| image(&p) == "web:1"), "seed {seed}: below the partition");
        };
        sim.patch::<StatefulSet>("web", image_patch("web:2")).await;
        sim.run_until_idle(&check).await;
        for (ordinal, pod) in pods_by_ordinal(&sim.api) {
            let expected = if ordinal < first_ordinal + partition { "web:1" } else { "web:2" };
            assert_eq!(image(&pod), expected, "seed {seed}: {ordinal}");
        }
        assert_eq!(sim.api.trees(&typed::resource::<ControllerRevision>()).len(), 2, "seed {seed}");

        // Restore the old template and scale down, which deletes the highest ordinals.
        sim.patch::<StatefulSet>("web", image_patch("web:1")).await;
        sim.patch::<StatefulSet>("web", json!({"spec": {"replicas": replicas - 1}})).await;
        sim.run_until_idle(&|_| {}).await;
        let final_pods = pods_by_ordinal(&sim.api);
        assert!(
            final_pods.keys().copied().eq(first_ordinal..first_ordinal + replicas - 1),
            "seed {seed}: {:?}",
            final_pods.keys()
        );
        assert!(final_pods.values().all(|p| image(p) == "web:1"), "seed {seed}");
        let revisions = sim.api.trees(&typed::resource::<ControllerRevision>());
        let mut numbers: Vec<i64> = revisions.iter().filter_map(|r| r["revision"].as_i64()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [2, 3], "seed {seed}: the first revision is used again");
    }
}

#[tokio::test]
async fn daemon_sets_update_node_by_node() {
    for seed in seeds() {
        let mut sim = Sim::new(seed, &["daemon-set-controller"]);
        let node_count = 2 + sim.rng.below(4);
        for i in 0..node_count {
            sim.create::<Node>(json!({"metadata": {"name": format!("n{i}")}, "spec": {}})).await;
        }
        let (surge, unavailable) = [(0, 1), (0, 2), (1, 0), (2, 0)][sim.rng.below(4)];
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template("web:1"),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}});
        sim.create::<DaemonSet>(json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})).await;
        sim.run_until_idle(&|_| {}).await;

        let check = |api: &MemoryApi| {
            let mut pods_by_node: BTreeMap<String, Vec<Value>> = BTreeMap::new();
            for pod in pods(api).into_iter().filter(is_not_deleting) {
                pods_by_node.entry(node_of(&pod)).or_default().push(pod);
            }
            let available = pods_by_node.values().filter(|pods| pods.iter().any(is_available)).count();
            assert!(available + unavailable >= node_count, "seed {seed}: {available} of {node_count}-{unavailable}");
            let surging_nodes = pods_by_node.values().filter(|pods| pods.len() > 1).count();
            assert!(
                surging_nodes <= surge && pods_by_node.values().all(|pods| pods.len() <= 2),
                "seed {seed}: {surging_nodes} nodes have a surge pod"
            );
        };
        for image in image_changes(&mut sim.rng) {
            sim.patch::<DaemonSet>("web", image_patch(image)).await;
            sim.run_random_steps(30, &check).await;
        }
        sim.run_until_idle(&check).await;
        let final_pods = pods(&sim.api);
        assert_eq!(final_pods.len(), node_count, "seed {seed}");
        assert!(final_pods.iter().all(|p| image(p) == "web:2" && is_available(p)), "seed {seed}: {final_pods:#?}");
    }
}

/// Returns the node that a pod is bound to or created for.
fn node_of(pod: &Value) -> String {
    let affinity_pointer = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/matchFields/0/values/0";
    let node = pod["spec"]["nodeName"].as_str().or_else(|| pod.pointer(affinity_pointer)?.as_str());
    node.expect("a node").to_owned()
}
