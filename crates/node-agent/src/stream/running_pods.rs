//! The kubelet's `/runningpods/`: the pods that run according to the container runtime, whatever the API says.

use crate::error::Result;
use crate::runtime::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID, Runtime};
use kybern_json::{Value, json};
use kybern_wire::cri as pb;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// Returns a PodList of the pods that have a ready sandbox or a running container, the newest first.
///
/// # Errors
/// When the runtime cannot list its sandboxes or containers.
pub(super) async fn list(runtime: &dyn Runtime) -> Result<Value> {
    let mut sandboxes = runtime.sandboxes(None).await?;
    sandboxes.retain(|sandbox| sandbox.state() == pb::PodSandboxState::SandboxReady);
    sandboxes.sort_by_key(|sandbox| Reverse(sandbox.created_at));
    let mut containers = runtime.containers(None).await?;
    containers.retain(|container| container.state() == pb::ContainerState::ContainerRunning);
    containers.sort_by_key(|container| Reverse(container.created_at));
    let mut listed_uids = HashSet::new();
    let pods: Vec<Value> = sandboxes
        .iter()
        .map(|sandbox| &sandbox.labels)
        .chain(containers.iter().map(|container| &container.labels))
        // Other programs may have created sandboxes and containers that belong to no pod.
        .filter(|labels| labels.get(POD_UID).is_some_and(|uid| listed_uids.insert(uid.clone())))
        .map(|labels| pod(labels, &containers))
        .collect();
    Ok(json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods }))
}

/// Returns the pod that these labels name, with its containers among `running`.
fn pod(labels: &HashMap<String, String>, running: &[pb::Container]) -> Value {
    let uid = labels.get(POD_UID);
    let containers: Vec<Value> = running.iter().filter(|c| c.labels.get(POD_UID) == uid).map(container).collect();
    json!({
        "metadata": { "name": labels.get(POD_NAME), "namespace": labels.get(POD_NAMESPACE), "uid": uid },
        "spec": { "containers": containers },
        "status": {},
    })
}

fn container(container: &pb::Container) -> Value {
    let image = container.image.as_ref().map(|spec| &spec.image);
    json!({ "name": container.labels.get(CONTAINER_NAME), "image": image, "resources": {} })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_node_runtime::fake::FakeRuntime;

    /// Starts a pod with the container `c`. Returns the IDs of the sandbox and the container.
    async fn start_pod(runtime: &FakeRuntime, name: &str) -> (String, String) {
        let labels = [(POD_NAMESPACE, "ns"), (POD_NAME, name), (POD_UID, name), (CONTAINER_NAME, "c")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let sandbox_config = pb::PodSandboxConfig { labels: labels.clone().into(), ..Default::default() };
        let sandbox = runtime.run_sandbox(sandbox_config.clone(), "").await.unwrap();
        let image = Some(pb::ImageSpec { image: "sha256:1".into(), ..Default::default() });
        let config = pb::ContainerConfig { labels: labels.into(), image, ..Default::default() };
        let id = runtime.create_container(&sandbox, config, sandbox_config).await.unwrap();
        runtime.start_container(&id).await.unwrap();
        (sandbox, id)
    }

    #[tokio::test]
    async fn only_running_pods_and_containers_are_listed() {
        let runtime = FakeRuntime::default();
        runtime.run_sandbox(pb::PodSandboxConfig::default(), "").await.unwrap();
        start_pod(&runtime, "running").await;
        let (_, crashed) = start_pod(&runtime, "crashed").await;
        runtime.exit(&crashed, 1);
        let (sandbox, finished) = start_pod(&runtime, "finished").await;
        runtime.exit(&finished, 0);
        runtime.stop_sandbox(&sandbox).await.unwrap();
        let expected_pod = |name: &str, containers: Value| {
            let metadata = json!({ "name": name, "namespace": "ns", "uid": name });
            json!({ "metadata": metadata, "spec": { "containers": containers }, "status": {} })
        };
        let containers = json!([{ "name": "c", "image": "sha256:1", "resources": {} }]);
        let expected = vec![expected_pod("crashed", json!([])), expected_pod("running", containers)];
        assert_eq!(list(&runtime).await.unwrap()["items"], Value::Array(expected));
    }
}
