//! Moves running containers to the remaining shared CPUs when another container is assigned exclusive CPUs.

use super::ResourceManagers;
use crate::error::Result;
use crate::runtime::{CONTAINER_NAME, POD_UID, Runtime};
use kybern_wire::cri as pb;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The delay before a failed update is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl ResourceManagers {
    /// Keeps the cpusets of running containers up to date until cancelled. Does nothing unless the CPU manager's static
    /// policy is enabled.
    pub async fn run(self: Arc<Self>, runtime: Arc<dyn Runtime>, cancel: CancellationToken) {
        // The cpuset that was last applied to each container, by container ID.
        let mut applied = HashMap::new();
        while self.policies.cpu.is_some() && !cancel.is_cancelled() {
            let result = self.update_containers(&*runtime, &mut applied).await;
            let next_update = async {
                match result {
                    Ok(()) => self.shared_cpus_changed.notified().await,
                    Err(error) => {
                        tracing::debug!(%error, "cannot change the CPUs of a container; retrying");
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            };
            cancel.run_until_cancelled(next_update).await;
        }
    }

    /// Triggers an update after a container has started, because the shared pool may have changed since the container
    /// was created.
    pub fn notify_container_started(&self) {
        if self.policies.cpu.is_some() {
            self.shared_cpus_changed.notify_one();
        }
    }

    async fn update_containers(&self, runtime: &dyn Runtime, applied: &mut HashMap<String, String>) -> Result<()> {
        let mut containers = runtime.containers(None).await?;
        containers.retain(|c| c.state() == pb::ContainerState::ContainerRunning);
        applied.retain(|id, _| containers.iter().any(|c| c.id == *id));
        let mut result = Ok(());
        for container in containers {
            let label = |key: &str| container.labels.get(key).map(String::as_str).unwrap_or_default();
            let cpus = self.container_cpus(&self.assignments.lock(), label(POD_UID), label(CONTAINER_NAME)).to_string();
            if applied.get(&container.id) == Some(&cpus) {
                continue;
            }
            let resources = pb::LinuxContainerResources { cpuset_cpus: cpus.clone(), ..Default::default() };
            match runtime.update_container(&container.id, resources).await {
                // Keep going, because the other containers must still be moved off the exclusive CPUs.
                Err(e) if !e.is_not_found() => result = Err(e),
                // The update succeeded, or the container has been removed in the meantime.
                _ => drop(applied.insert(container.id, cpus)),
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{managers, pod};
    use super::super::topology::TopologyPolicy;
    use super::*;
    use kybern_node_runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn running_containers_are_moved_off_exclusive_cpus() {
        let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::default());
        let labels = [(POD_UID, "old"), (CONTAINER_NAME, "c")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = pb::ContainerConfig { labels: labels.into(), ..Default::default() };
        let id = fake.create_container("s", config, pb::PodSandboxConfig::default()).await.unwrap();
        fake.start_container(&id).await.unwrap();
        let cpus = || {
            let state = fake.state.lock();
            state.configs[&id].linux.as_ref().unwrap().resources.as_ref().unwrap().cpuset_cpus.clone()
        };
        let (managers, mut applied) = (managers(dir.path(), TopologyPolicy::None), HashMap::new());
        managers.update_containers(&fake, &mut applied).await.unwrap();
        assert_eq!(cpus(), "0-3");
        managers.allocate(&pod("new", "2")).await.unwrap();
        managers.update_containers(&fake, &mut applied).await.unwrap();
        assert_eq!(cpus(), "0-1");
        let calls = fake.state.lock().calls.len();
        managers.update_containers(&fake, &mut applied).await.unwrap();
        assert_eq!(fake.state.lock().calls.len(), calls, "nothing has changed");
    }

    #[tokio::test]
    async fn a_failed_update_does_not_prevent_updating_other_containers() {
        let (dir, fake) = (tempfile::tempdir().unwrap(), FakeRuntime::default());
        for _ in 0..2 {
            let config = pb::ContainerConfig::default();
            let id = fake.create_container("s", config, pb::PodSandboxConfig::default()).await.unwrap();
            fake.start_container(&id).await.unwrap();
        }
        fake.state.lock().failing_calls.insert("UpdateContainerResources", "frozen".into());
        let (managers, mut applied) = (managers(dir.path(), TopologyPolicy::None), HashMap::new());
        assert!(managers.update_containers(&fake, &mut applied).await.is_err());
        let updates = fake.state.lock().calls.iter().filter(|call| call.starts_with("UpdateContainer")).count();
        assert_eq!((updates, applied.len()), (2, 0));
    }
}
