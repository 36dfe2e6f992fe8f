//! Reads the usage of containers for the stats and metrics paths.
//!
//! One broken sandbox can make the runtime's call for all containers fail or hang. Autoscalers would then have no
//! metrics for any pod on the node, so the sandboxes are also queried one by one if that call does not succeed in time.

use crate::error::Result;
use crate::runtime::{Runtime, call_within};
use futures::FutureExt;
use futures::future::{join_all, select_ok};
use kybern_wire::cri as pb;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time limit for a call that covers the whole node. metrics-server waits no longer by default.
pub(super) const NODE_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which the sandboxes are queried one by one.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);
/// The time limit for one sandbox. Together with `FALLBACK_DELAY`, it must stay below the five seconds that the API
/// server's metrics API waits for a node.
const SANDBOX_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the usage of `containers`, except for those in broken sandboxes.
pub(super) async fn read_available_stats(
    runtime: &dyn Runtime,
    containers: &[pb::Container],
) -> Result<Vec<pb::ContainerStats>> {
    // This call continues during the fallback, because the runtime may be slow rather than broken.
    let all = call_within(NODE_CALL_TIMEOUT, "ListContainerStats", runtime.container_stats(None));
    let fallback = async {
        tokio::time::sleep(FALLBACK_DELAY).await;
        read_by_sandbox(runtime, containers).await
    };
    let (stats, _) = select_ok([all.boxed(), fallback.boxed()]).await?;
    Ok(stats)
}

/// Queries the sandboxes of `containers` concurrently. Fails only if no sandbox reports any usage.
async fn read_by_sandbox(runtime: &dyn Runtime, containers: &[pb::Container]) -> Result<Vec<pb::ContainerStats>> {
    let sandboxes: BTreeSet<&str> = containers.iter().map(|c| c.pod_sandbox_id.as_str()).collect();
    let mut calls = Vec::new();
    for sandbox in sandboxes {
        calls.push(read_sandbox_stats(runtime, sandbox));
    }
    let (mut stats, mut last_error) = (Vec::new(), None);
    for response in join_all(calls).await {
        match response {
            Ok(sandbox_stats) => stats.extend(sandbox_stats),
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) if stats.is_empty() => Err(error),
        _ => Ok(stats),
    }
}

async fn read_sandbox_stats(runtime: &dyn Runtime, sandbox: &str) -> Result<Vec<pb::ContainerStats>> {
    let stats = call_within(SANDBOX_CALL_TIMEOUT, "ListContainerStats", runtime.container_stats(Some(sandbox))).await;
    stats.inspect_err(|error| tracing::warn!(sandbox, %error, "cannot read the usage of a sandbox's containers"))
}
