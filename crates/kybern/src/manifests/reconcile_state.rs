//! Tracks the manifests that are waiting, that have failed, or whose charts are being installed.

use super::objects::ObjectId;
use super::task::{CompletedTask, StartedTask};
use super::{MAX_BACKOFF, MAX_CONCURRENT, MIN_BACKOFF, ManifestController};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The retry state of a manifest that could not be applied or pruned.
pub(super) struct RetryState {
    /// The hash of the file content that failed. Empty if pruning failed.
    pub(super) hash: String,
    /// The number of consecutive failures.
    count: u32,
    pub(super) retry_at: Instant,
}

/// The state that is carried over from one reconcile pass to the next.
#[derive(Default)]
pub(super) struct ReconcileState<'a> {
    pub(super) failures: BTreeMap<String, RetryState>,
    /// For each file that is waiting to be applied or pruned: the hash of its content, and when the wait began. The
    /// hash is empty for a removed file.
    pub(super) waiting_files: BTreeMap<String, (String, Instant)>,
    /// The running tasks that involve Helm charts. Reconcile passes do not wait for them, since `helm` can take
    /// minutes.
    pub(super) chart_tasks: FuturesUnordered<BoxFuture<'a, CompletedTask>>,
    /// The Helm releases that these tasks are working on, by file.
    pub(super) running_releases: BTreeMap<String, BTreeSet<ObjectId>>,
}

impl<'a> ReconcileState<'a> {
    /// Returns the time since which this version of a file has been waiting to be applied or pruned.
    pub(super) fn waiting_since(&mut self, file: &str, hash: &str, now: Instant) -> Instant {
        let (waiting_hash, since) = self.waiting_files.entry(file.to_owned()).or_insert_with(|| (hash.to_owned(), now));
        if waiting_hash.as_str() != hash {
            (*waiting_hash, *since) = (hash.to_owned(), now);
        }
        *since
    }

    /// Runs the rest of a task that involves charts in the background, concurrently with later reconcile passes. Leaves
    /// the task for a later pass if too many such tasks are running, or if a running task works on the same release,
    /// because `helm` cannot run two operations on one release at the same time.
    pub(super) fn start_chart_task(&mut self, controller: &'a ManifestController, task: StartedTask) {
        let releases = task.release_ids();
        let has_no_conflict = self.running_releases.values().all(|running| running.is_disjoint(&releases));
        if has_no_conflict && self.running_releases.len() < MAX_CONCURRENT {
            self.running_releases.insert(task.task.record.file.clone(), releases);
            self.chart_tasks.push(Box::pin(controller.complete_task(task)));
        }
    }

    /// Updates the retry state with the result of a task. Returns the revision of the file's record.
    ///
    /// # Errors
    /// Returns the time of the next attempt if the task has failed.
    pub(super) fn handle_result(&mut self, (file, hash, result): CompletedTask) -> Result<u64, Instant> {
        self.running_releases.remove(&file);
        match result {
            Ok(record_revision) => {
                self.failures.remove(&file);
                Ok(record_revision)
            }
            Err(error) => Err(self.record_failure(&file, hash, &error)),
        }
    }

    /// Counts a failure and returns the time of the next attempt.
    fn record_failure(&mut self, file: &str, hash: String, error: &anyhow::Error) -> Instant {
        let count = self.failures.get(file).filter(|failure| failure.hash == hash).map_or(0, |failure| failure.count);
        let delay = MIN_BACKOFF.saturating_mul(1 << count.min(16)).min(MAX_BACKOFF);
        tracing::debug!(file, ?delay, "trying the manifest again later: {error:#}");
        let retry_at = Instant::now() + delay;
        self.failures.insert(file.to_owned(), RetryState { hash, count: count + 1, retry_at });
        retry_at
    }

    /// Makes all failed manifests due immediately. Called when the custom resources change, since a kind that was
    /// missing may be served now.
    pub(super) fn retry_now(&mut self) {
        self.failures.values_mut().for_each(|failure| failure.retry_at = Instant::now());
    }
}
