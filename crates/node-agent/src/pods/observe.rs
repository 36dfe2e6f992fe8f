//! Reads a pod's state from the runtime. The pod's worker does this each time before it plans its next actions.

use crate::error::Result;
use crate::runtime::{CONTAINER_NAME, Runtime};
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1 as core;
pub use kybern_node_model::pods::observe::{ObservedContainer, ObservedPod, RuntimeState, Sandbox};
use kybern_wire::cri as pb;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The container annotation that holds the number of consecutive restarts (see [`super::plan::backoff`]). It lets a
/// restarted agent continue with the same backoff.
pub const BACKOFF_STEP: &str = "kybern.io/backoff-step";

/// The container annotation that holds the image as named in the pod's spec. The runtime only stores the resolved
/// image.
pub const REQUESTED_IMAGE: &str = "kybern.io/image";

fn timestamp_from_nanos(nanos: i64) -> Option<Timestamp> {
    (nanos > 0).then(|| Timestamp::from_nanosecond(i128::from(nanos)).ok()).flatten()
}

/// Reads the pod's state from the runtime. Unchanged parts are taken from the earlier observation `before`: a ready
/// sandbox keeps its addresses, and a running container keeps its status.
///
/// # Errors
/// When a runtime call fails. Sandboxes and containers that disappear in the meantime are skipped.
pub async fn observe(runtime: &dyn Runtime, uid: &str, before: &ObservedPod) -> Result<ObservedPod> {
    let (mut sandboxes, listed_containers) =
        tokio::try_join!(runtime.sandboxes(Some(uid)), runtime.containers(Some(uid)))?;
    sandboxes.sort_by_key(|s| (s.metadata.as_ref().map_or(0, |m| m.attempt), s.created_at));
    let latest = sandboxes.pop();
    let containers = try_join_all(listed_containers.into_iter().map(|c| observe_container(runtime, c, before)));
    let sandbox = async {
        match latest {
            Some(s) => observe_sandbox(runtime, s, before).await,
            None => Ok(None),
        }
    };
    let (containers, sandbox) = tokio::try_join!(containers, sandbox)?;
    let mut containers: Vec<ObservedContainer> = containers.into_iter().flatten().collect();
    containers.sort_by(|a, b| (&a.name, b.attempt).cmp(&(&b.name, a.attempt)));
    Ok(ObservedPod { sandbox, old_sandboxes: sandboxes.into_iter().map(|s| s.id).collect(), containers })
}

/// Returns the state of a listed container. None if it no longer exists.
async fn observe_container(
    runtime: &dyn Runtime,
    container: pb::Container,
    before: &ObservedPod,
) -> Result<Option<ObservedContainer>> {
    if let Some(cached) = before
        .running_containers()
        .find(|b| b.id == container.id && container.state() == pb::ContainerState::ContainerRunning)
    {
        return Ok(Some(cached.clone()));
    }
    match runtime.container_status(&container.id).await {
        Ok(status) => Ok(Some(observed_container(status, container.pod_sandbox_id))),
        Err(e) if e.is_not_found() => Ok(None),
        Err(e) => Err(e),
    }
}

async fn observe_sandbox(
    runtime: &dyn Runtime,
    sandbox: pb::PodSandbox,
    before: &ObservedPod,
) -> Result<Option<Sandbox>> {
    let is_ready = |state: i32| state == i32::from(pb::PodSandboxState::SandboxReady);
    if let Some(cached) = before.sandbox.as_ref().filter(|b| b.id == sandbox.id && b.ready && is_ready(sandbox.state)) {
        return Ok(Some(cached.clone()));
    }
    let verbose = false;
    let status = match runtime.sandbox_status(&sandbox.id, verbose).await {
        Ok(response) => response.status.unwrap_or_default(),
        Err(e) if e.is_not_found() => return Ok(None),
        Err(e) => return Err(e),
    };
    let network = status.network.unwrap_or_default();
    let ips = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|i| i.ip));
    Ok(Some(Sandbox {
        id: sandbox.id,
        ready: is_ready(status.state),
        attempt: sandbox.metadata.map_or(0, |m| m.attempt),
        ips: first_of_each_family(ips),
        has_stale_address: false,
        handler: status.runtime_handler,
    }))
}

/// Returns the first valid address of each IP family. A runtime may report more, but a pod's status cannot hold them.
fn first_of_each_family(ips: impl Iterator<Item = String>) -> Vec<String> {
    let mut families = BTreeSet::new();
    ips.filter(|ip| ip.parse::<IpAddr>().is_ok_and(|ip| families.insert(ip.to_canonical().is_ipv4()))).collect()
}

fn observed_container(status: pb::ContainerStatus, sandbox: String) -> ObservedContainer {
    let state = match status.state() {
        pb::ContainerState::ContainerCreated => RuntimeState::Created,
        pb::ContainerState::ContainerRunning => RuntimeState::Running,
        pb::ContainerState::ContainerExited => RuntimeState::Exited,
        pb::ContainerState::ContainerUnknown => RuntimeState::Unknown,
    };
    let metadata = status.metadata.unwrap_or_default();
    let recursive_mounts = status.mounts.into_iter().filter(|mount| mount.recursive_read_only);
    let user = |user: pb::LinuxContainerUser| core::ContainerUser {
        linux: Some(core::LinuxContainerUser {
            uid: user.uid,
            gid: user.gid,
            supplemental_groups: Some(user.supplemental_groups).filter(|groups| !groups.is_empty()),
        }),
    };
    ObservedContainer {
        user: status.user.and_then(|user| user.linux).map(user),
        recursive_read_only: recursive_mounts.map(|mount| mount.container_path).collect(),
        name: status.labels.get(CONTAINER_NAME).cloned().unwrap_or(metadata.name),
        attempt: metadata.attempt,
        backoff_step: status.annotations.get(BACKOFF_STEP).and_then(|s| s.parse().ok()).unwrap_or(0),
        requested_image: status.annotations.get(REQUESTED_IMAGE).cloned().unwrap_or_default(),
        id: status.id,
        sandbox,
        state,
        started_at: timestamp_from_nanos(status.started_at),
        finished_at: timestamp_from_nanos(status.finished_at),
        exit_code: status.exit_code,
        was_interrupted: false,
        reason: status.reason,
        message: status.message,
        image: status.image.map(|i| i.image).unwrap_or_default(),
        image_ref: status.image_ref,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_has_at_most_one_address_of_each_family() {
        let ips = ["", "10.0.0.1", "10.0.0.2", "fd::1", "fd::2"].map(str::to_owned);
        assert_eq!(first_of_each_family(ips.into_iter()), ["10.0.0.1", "fd::1"]);
    }
}
