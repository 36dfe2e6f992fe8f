//! Tests the managers with the static policies.

use super::policies::NodeReservation;
use super::settings::ResourceManagerSettings;
use super::*;
use futures::FutureExt;
use kybern_client::memory::MemoryApi;
use kybern_json::json;

/// Returns managers with the static policies, which load and store their state in `dir`. The machine has two NUMA nodes
/// with two CPUs each. CPU 0 is reserved.
pub(super) fn managers(dir: &Path, topology: TopologyPolicy) -> ResourceManagers {
    let settings = ResourceManagerSettings { static_cpus: true, static_memory: true, topology, ..Default::default() };
    let machine = machine::tests::machine(2, 1, 2, 1);
    let policies = ResourcePolicies::new(settings, machine, NodeReservation { cpu_milli: 1000, memory: 0 }).unwrap();
    let (api, notifier) = (Arc::new(MemoryApi::default()), PodNotifier::default());
    let devices = DeviceManager::new(Paths::new(dir, dir), StateFile::default(), notifier.clone());
    let claims = ClaimManager::new(api, "n1", StateFile::default(), notifier);
    ResourceManagers::new(policies, StateFile::new(&dir.join("state.json")), Arc::new(devices), Arc::new(claims))
}

pub(super) fn pod(uid: &str, cpu: &str) -> Pod {
    let container = json!({"name": "c", "resources": {"limits": {"cpu": cpu, "memory": "1Gi"}}});
    kybern_json::from_value(json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}})).unwrap()
}

/// Returns the CPUs, the NUMA nodes and the CPU quota with which a pod's container is created.
async fn container_settings(managers: &ResourceManagers, pod: &Pod) -> (String, String, i64) {
    let container = &pod.spec.as_ref().unwrap().containers[0];
    let resources = pb::LinuxContainerResources { cpu_quota: 5, ..Default::default() };
    let linux = pb::LinuxContainerConfig { resources: Some(resources), ..Default::default() };
    let mut config = pb::ContainerConfig { linux: Some(linux), ..Default::default() };
    managers.prepare_container(pod, container, true).await.unwrap().apply(&mut config);
    let resources = config.linux.unwrap().resources.unwrap();
    (resources.cpuset_cpus, resources.cpuset_mems, resources.cpu_quota)
}

fn settings(cpus: &str, nodes: &str, quota: i64) -> (String, String, i64) {
    (cpus.to_owned(), nodes.to_owned(), quota)
}

#[tokio::test]
async fn exclusive_cpus_and_memory_survive_an_agent_restart() {
    let dir = tempfile::tempdir().unwrap();
    let first = managers(dir.path(), TopologyPolicy::None);
    let (exclusive, shared) = (pod("a", "2"), pod("b", "500m"));
    first.allocate(&exclusive).await.unwrap();
    first.allocate(&shared).await.unwrap();
    assert_eq!(container_settings(&first, &exclusive).await, settings("2-3", "0", 0));
    assert_eq!(container_settings(&first, &shared).await, settings("0-1", "0", 5));
    assert!(first.has_exclusive_cpus("a") && !first.has_exclusive_cpus("b"));
    let rejection = first.allocate(&pod("c", "2")).await.unwrap_err();
    let cause = "not enough cpus available to satisfy request: requested=2, available=1";
    let message = format!("Allocate failed due to {cause}, which is unexpected");
    assert_eq!((rejection.reason.as_str(), rejection.message), ("UnexpectedAdmissionError", message));

    let restarted = managers(dir.path(), TopologyPolicy::None);
    assert_eq!(restarted.pod_uids(), ["a".to_owned(), "b".to_owned()].into());
    assert_eq!(container_settings(&restarted, &exclusive).await, settings("2-3", "0", 0));
    restarted.release_all("a").await.unwrap();
    assert_eq!(container_settings(&restarted, &shared).await, settings("0-3", "0", 5));
}

#[tokio::test]
async fn resources_come_from_the_same_numa_node() {
    let dir = tempfile::tempdir().unwrap();
    let managers = managers(dir.path(), TopologyPolicy::SingleNumaNode);
    let aligned = pod("a", "2");
    managers.allocate(&aligned).await.unwrap();
    assert_eq!(container_settings(&managers, &aligned).await, settings("2-3", "1", 0));
    managers.release("a");
    let rejection = managers.allocate(&pod("b", "3")).await.unwrap_err();
    let expected = ("TopologyAffinityError", "Resources cannot be allocated with Topology locality");
    assert_eq!((rejection.reason.as_str(), rejection.message.as_str()), expected);
    assert!(managers.pod_uids().is_empty());
}

#[tokio::test]
async fn pods_without_aligned_resources_do_not_wait_for_device_plugins() {
    let dir = tempfile::tempdir().unwrap();
    let managers = managers(dir.path(), TopologyPolicy::SingleNumaNode);
    let _held_by_another_pod = managers.alignment_lock.lock().await;
    let pod_json = json!({"metadata": {"uid": "a"}, "spec": {"containers": [{"name": "c"}]}});
    let best_effort = kybern_json::from_value(pod_json).unwrap();
    managers.allocate(&best_effort).now_or_never().expect("the pod does not wait").unwrap();
}

#[tokio::test]
async fn a_pod_keeps_its_aligned_resources_when_it_is_admitted_again() {
    let dir = tempfile::tempdir().unwrap();
    let aligned = pod("a", "2");
    // The first iteration admits the pod. The others simulate restarts of the agent, one with each alignment scope.
    for is_pod_scope in [false, false, true] {
        let mut managers = managers(dir.path(), TopologyPolicy::SingleNumaNode);
        managers.policies.settings.is_pod_scope = is_pod_scope;
        managers.allocate(&aligned).await.unwrap();
        assert_eq!(container_settings(&managers, &aligned).await, settings("2-3", "1", 0));
    }
}

#[tokio::test]
async fn container_uses_shared_cpus_if_a_stored_cpu_is_offline_or_reserved() {
    for cpus in ["3-4", "0-1"] {
        let (dir, exclusive) = (tempfile::tempdir().unwrap(), pod("a", "2"));
        let first = managers(dir.path(), TopologyPolicy::None);
        first.allocate(&exclusive).await.unwrap();
        first.assignments.lock().0.get_mut("a").unwrap()[0].cpus = cpus.parse().unwrap();
        first.save();
        let restarted = managers(dir.path(), TopologyPolicy::None);
        assert_eq!(container_settings(&restarted, &exclusive).await, settings("0-3", "0", 5));
    }
}
