//! Graceful node shutdown. On a power failure (SIGPWR) or a shutdown announced by logind, the node stops admitting pods
//! and terminates its pods, lowest priority first. logind delays the shutdown until that is done. CSI drivers are
//! critical pods, so other pods' volumes are unmounted before the drivers exit.

use super::logind;
use crate::dbus;
use crate::pods::Command;
use crate::pods::spec::static_uid;
use crate::pods::status::Termination;
use crate::volumes::csi::CsiVolumes;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use kybern_client::informer::Informer;
use kybern_node_settings::kubelet::{REPORT_MARGIN, ShutdownPeriods};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The traditional signal for a power failure.
const SIGPWR: i32 = 30;
/// The delay before reconnecting to the system bus.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Terminates the node's pods on shutdown.
#[derive(Clone)]
pub struct ShutdownManager {
    /// The shutdown grace periods.
    pub periods: ShutdownPeriods,
    /// The informer for the node's pods.
    pub pods: Arc<Informer>,
    /// Sends commands to the pod workers.
    pub commands: mpsc::Sender<Command>,
    /// The CSI volumes.
    pub volumes: Arc<CsiVolumes>,
    /// Publishes whether the node is shutting down.
    pub shutting_down: watch::Sender<bool>,
}

impl ShutdownManager {
    /// Waits for a shutdown and terminates the node's pods. After a power failure, it then stops the agent by
    /// cancelling `stop`. In an orderly shutdown, the init system stops the agent, unless the shutdown is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        while let Some(pending_shutdown) = stop.run_until_cancelled(wait_for_shutdown(self.periods.max_delay())).await {
            self.terminate_all_pods().await;
            let Some(shutdown) = pending_shutdown else { return stop.cancel() };
            if stop.run_until_cancelled(shutdown.release_lock()).await.is_some() {
                tracing::info!("the shutdown was cancelled; the node accepts pods again");
                self.shutting_down.send_replace(false);
            }
        }
    }

    async fn terminate_all_pods(&self) {
        tracing::info!("the machine is shutting down; terminating the pods");
        self.shutting_down.send_replace(true);
        let stages = self.periods.stages();
        for (&priority, &max_grace_period) in &stages {
            let pods = self.active_pods(|pod| find_stage(&stages, pod) == Some(priority));
            self.terminate_pods(&pods, max_grace_period).await;
        }
    }

    fn active_pods(&self, predicate: impl Fn(&Pod) -> bool) -> Vec<Pod> {
        let pods = self.pods.list();
        pods.iter()
            .filter_map(|item| item.object.deserialize::<Pod>().ok())
            .filter(|p| !is_terminal(p) && predicate(p))
            .collect()
    }

    /// Terminates these pods, and waits until they have ended and their volumes are unmounted, or until
    /// `max_grace_period` plus `REPORT_MARGIN` has passed.
    async fn terminate_pods(&self, pods: &[Pod], max_grace_period: SignedDuration) {
        let api_uid = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
        // For a static pod, the API has only the mirror pod, whose UID differs from the pod's UID on the node.
        let local_uid = |pod: &Pod| static_uid(pod).map_or_else(|| api_uid(pod), str::to_owned);
        let wait_for_unmounts = self.volumes.wait_until_unmounted(pods.iter().map(local_uid).collect());
        for pod in pods {
            let command =
                Command::Terminate { uid: local_uid(pod), termination: pod_termination(pod, max_grace_period) };
            // A closed channel means that the agent is already stopping.
            self.commands.send(command).await.ok();
        }
        let mut active_uids: BTreeSet<String> = pods.iter().map(api_uid).collect();
        let mut changes = self.pods.subscribe();
        let wait_for_termination = async {
            while !active_uids.is_empty()
                && let Some(change) = changes.recv().await
            {
                let uid = change.new.as_ref().or(change.old.as_ref()).map(|item| item.object.metadata.uid.to_string());
                let is_active =
                    change.new.is_some_and(|item| item.object.deserialize::<Pod>().is_ok_and(|p| !is_terminal(&p)));
                if !is_active && let Some(uid) = uid {
                    active_uids.remove(&uid);
                }
            }
        };
        let timeout = Duration::try_from(max_grace_period).unwrap_or_default() + REPORT_MARGIN;
        if tokio::time::timeout(timeout, async { tokio::join!(wait_for_termination, wait_for_unmounts) }).await.is_err()
        {
            tracing::warn!("some pods have not terminated in time, or their volumes are still mounted");
        }
    }
}

/// Waits for a shutdown. Returns `None` if the shutdown is caused by a power failure rather than announced by logind.
async fn wait_for_shutdown(delay: Duration) -> Option<logind::PendingShutdown> {
    tokio::select! {
        () = wait_for_power_failure() => None,
        shutdown = wait_for_logind(delay), if !delay.is_zero() => Some(shutdown),
    }
}

async fn wait_for_power_failure() {
    match signal(SignalKind::from_raw(SIGPWR)) {
        Ok(mut signals) => drop(signals.recv().await),
        Err(e) => {
            tracing::warn!(error = %e, "cannot watch for power failures");
            std::future::pending().await
        }
    }
}

/// Waits for a shutdown announced by logind. Never returns if there is no system bus.
async fn wait_for_logind(delay: Duration) -> logind::PendingShutdown {
    let config_file = logind::config_file(Path::new(logind::CONFIG_DIR), Path::new(logind::ADMIN_CONFIG_DIR));
    loop {
        match logind::wait_for_shutdown(Path::new(dbus::SOCKET), &config_file, delay).await {
            Ok(shutdown) => return shutdown,
            Err(e) if e.kind() == io::ErrorKind::NotFound => std::future::pending().await,
            Err(e) => tracing::debug!(error = %e, "cannot watch logind for shutdowns"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns how to terminate a pod. Its grace period is the shorter of `max_grace_period` and the pod's own.
fn pod_termination(pod: &Pod, max_grace_period: SignedDuration) -> Termination {
    let pod_grace_seconds = pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds).unwrap_or(i64::MAX);
    Termination {
        reason: "Terminated".into(),
        message: "Pod was terminated in response to imminent node shutdown.".into(),
        grace_seconds: Some(pod_grace_seconds.min(max_grace_period.as_secs())),
        disruption: true,
    }
}

fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default();
    matches!(phase, "Succeeded" | "Failed")
}

/// Returns the highest stage whose priority the pod reaches, or else the first stage.
fn find_stage(stages: &BTreeMap<i32, SignedDuration>, pod: &Pod) -> Option<i32> {
    let priority = pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0);
    stages.range(..=priority).next_back().or(stages.first_key_value()).map(|(stage, _)| *stage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Paths;
    use crate::pods::spec::SYSTEM_CRITICAL_PRIORITY;
    use jiff::Timestamp;
    use kybern_api::environment::FixedClock;
    use kybern_api::static_pods::MIRROR_ANNOTATION;
    use kybern_client::memory::MemoryApi;
    use kybern_client::transport::{MERGE_PATCH, Resource, Selection};
    use kybern_client::write::{ObjectPath, Writer};
    use kybern_json::json;

    fn pod(grace_seconds: i64, priority: i32) -> Pod {
        let spec = json!({"containers": [], "terminationGracePeriodSeconds": grace_seconds, "priority": priority});
        kybern_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
    }

    #[test]
    fn pod_grace_period_applies_if_it_is_shorter() {
        assert_eq!(pod_termination(&pod(5, 0), SignedDuration::from_secs(20)).grace_seconds, Some(5));
        assert_eq!(pod_termination(&pod(600, 0), SignedDuration::from_secs(20)).grace_seconds, Some(20));
    }

    #[test]
    fn a_pod_is_in_the_highest_stage_that_its_priority_reaches() {
        let stages = |periods: ShutdownPeriods| {
            [-5, 99, 100, 2_000_001_000].map(|priority| find_stage(&periods.stages(), &pod(1, priority)))
        };
        let (zero, minute) = (SignedDuration::ZERO, SignedDuration::from_secs(60));
        assert_eq!(stages(ShutdownPeriods::default()), [0, 0, 0, SYSTEM_CRITICAL_PRIORITY].map(Some));
        assert_eq!(stages(ShutdownPeriods::ByPriority([(100, zero), (1, minute)].into())), [1, 1, 100, 100].map(Some));
        assert_eq!(stages(ShutdownPeriods::TwoStages { total: zero, critical: zero }), [None; 4]);
        assert_eq!(ShutdownPeriods::default().max_delay(), Duration::from_secs(40));
    }

    #[tokio::test(start_paused = true)]
    async fn static_pods_are_terminated_by_their_local_uid() {
        let (api, cancel, pods) = (MemoryApi::default(), CancellationToken::new(), Resource::new("", "v1", "pods"));
        let writer = Writer::new(Arc::new(api.clone()), "kubelet", 0);
        let path = |name, subresource| ObjectPath { resource: &pods, namespace: "ns", name, subresource };
        let metadata = json!({"name": "p", "annotations": {MIRROR_ANNOTATION: "static"}});
        let mirror = json!({"metadata": metadata, "spec": {"containers": []}});
        writer.create(path("", ""), &mirror).await.unwrap();
        let informer = Informer::start(Arc::new(api), pods.clone(), Selection::default(), None, cancel.clone());
        informer.wait_for_sync().await;
        let (commands, mut received) = mpsc::channel(4);
        let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(FixedClock::new(Timestamp::UNIX_EPOCH)));
        let paths = Paths::new(dir.path(), dir.path());
        let volumes = CsiVolumes::new("n1", paths, writer.clone(), clock, cancel.clone());
        let manager = ShutdownManager {
            periods: ShutdownPeriods::default(),
            pods: informer,
            commands,
            volumes,
            shutting_down: watch::Sender::new(false),
        };
        let start = tokio::time::Instant::now();
        let shutdown = tokio::spawn(async move { manager.terminate_all_pods().await });
        let Some(Command::Terminate { uid, .. }) = received.recv().await else {
            panic!("expected a Terminate command")
        };
        assert_eq!(uid, "static");
        let failed_status = json!({"status": {"phase": "Failed"}});
        writer.patch(path("p", "status"), MERGE_PATCH, &failed_status).await.unwrap();
        shutdown.await.unwrap();
        assert!(start.elapsed() < Duration::from_secs(1), "the shutdown continues as soon as the pod has ended");
        cancel.cancel();
    }
}
