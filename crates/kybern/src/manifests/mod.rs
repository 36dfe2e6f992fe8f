//! Applies the manifests and Helm charts in each server's manifests directory.
//!
//! Each file has a record, a Secret in which every server that has the file describes its copy ([`record`]). If the
//! copies differ, the newest copy wins, and one of the servers with that copy applies it. A file can therefore be
//! placed on one server, on several or on all. When the last server has removed a file, the leader prunes (deletes) the
//! objects that came from it, unless they are in another file now. If a server is removed from the cluster or loses its
//! disk, the objects from its files are kept. Invalid manifests are retried with exponential backoff and are reported
//! in the record, in an event and in the log.

mod apply;
mod directory;
mod helm;
mod objects;
mod reconcile_state;
pub mod record;
mod record_store;
mod task;
#[cfg(test)]
mod tests;

pub use apply::FIELD_MANAGER;
pub use helm::Helm;

use anyhow::{Context, Result};
use directory::{DirectoryContent, matches_disable_name};
use futures::StreamExt;
use kybern_api::kind::KindDef;
use kybern_client::informer::Informer;
use kybern_client::transport::Transport;
use kybern_node_support::inotify::FileEvents;
use kybern_raftstore::MemberInfo;
use kybern_raftstore::store::Leadership;
use kybern_reconcile::events::EventRecorder;
use nix::sys::inotify::AddWatchFlags;
use reconcile_state::ReconcileState;
use record::{FileCopy, ManifestAction, ManifestRecord, copy_patch};
use record_store::cached_records;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use task::{DueTask, StartedTask};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Delay between a change to a file and reading it, since programs often write several files.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Delay before a failed manifest is retried. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Delay before the objects from a removed file are deleted, because a program may replace a file by removing it first.
const PRUNE_DELAY: Duration = Duration::from_secs(2);
/// The prune delay while another file has yet to be applied: that file may be the removed one under a new name.
const MAX_PRUNE_DELAY: Duration = Duration::from_secs(15);
/// Maximum number of manifests that are applied concurrently. Manifests with charts have a separate limit of the same
/// size.
const MAX_CONCURRENT: usize = 4;

/// Returns the manifests directory of a server.
pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("server/manifests")
}

/// Returns true if a server's manifests directory has a file that `--disable NAME` would match.
pub fn has_manifest(data_dir: &Path, name: &str) -> bool {
    let content = DirectoryContent::read(&directory(data_dir)).unwrap_or_default();
    content.files.keys().any(|file| matches_disable_name(file, name))
}

/// Applies the manifests of one server.
#[derive(Clone)]
pub struct ManifestController {
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// Name of the server.
    pub server: String,
    /// Names of the manifests that `--disable` turns off. They count as removed from this server.
    pub disabled_manifests: Vec<String>,
    /// An API client that has all permissions.
    pub api: Arc<dyn Transport>,
    /// The custom resources that are currently served.
    pub custom_kinds: watch::Receiver<Arc<[Arc<KindDef>]>>,
    /// The cluster's servers.
    pub members: watch::Receiver<Arc<Vec<MemberInfo>>>,
    /// Whether this server is the leader.
    pub leadership: watch::Receiver<Leadership>,
    /// Installs charts.
    pub helm: Helm,
    /// Emits events for the Secrets that hold the manifests' records.
    pub events: EventRecorder,
}

impl ManifestController {
    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let (resource, selection) = (ManifestRecord::resource(), ManifestRecord::selection());
        let records = Informer::start(self.api.clone(), resource, selection, None, stop.child_token());
        if let Some(Err(error)) = stop.run_until_cancelled(self.watch_and_reconcile(&records)).await {
            tracing::error!("cannot watch the manifests directory: {error:#}; restart the server to try again");
        }
    }

    async fn watch_and_reconcile(&self, records: &Arc<Informer>) -> Result<()> {
        records.wait_for_sync().await;
        let (mut state, mut file_events) = (ReconcileState::default(), FileEvents::new()?);
        let mut changes = records.subscribe();
        let (mut kinds, mut members) = (self.custom_kinds.clone(), self.members.clone());
        let mut leadership = self.leadership.clone();
        loop {
            let next_due = match self.reconcile(records, &mut file_events, &mut state).await {
                Ok(next_due) => next_due,
                Err(error) => {
                    tracing::warn!("cannot apply the manifests: {error:#}; retrying");
                    Some(Instant::now() + MIN_BACKOFF * 10)
                }
            };
            let timer = async {
                match next_due {
                    Some(next_due) => tokio::time::sleep_until(next_due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                events = file_events.next() => {
                    events?;
                    tokio::time::sleep(DEBOUNCE).await;
                }
                Some(_) = changes.recv() => while changes.try_recv().is_ok() {},
                Some(task) = state.chart_tasks.next() => if let Ok(record_revision) = state.handle_result(task) {
                    records.wait_until(|store| store.revision() >= record_revision).await;
                },
                Ok(()) = kinds.changed() => state.retry_now(),
                Ok(()) = members.changed() => {}
                Ok(()) = leadership.changed() => {}
                () = timer => {}
            }
        }
    }

    /// Reads the directory, publishes which files this server has, and runs the tasks that are due. Returns the time at
    /// which the next task is due.
    async fn reconcile<'a>(
        &'a self,
        records: &Informer,
        file_events: &mut FileEvents,
        state: &mut ReconcileState<'a>,
    ) -> Result<Option<Instant>> {
        let root = directory(&self.data_dir);
        let directory_id = directory::create_or_read_id(&root)?;
        let read = || {
            let root = root.clone();
            tokio::task::spawn_blocking(move || DirectoryContent::read(&root))
        };
        let flags = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MOVE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_CREATE;
        for directory in &read().await??.directories {
            file_events.watch(directory, flags).with_context(|| format!("cannot watch {}", directory.display()))?;
        }
        // Read the directory again: inotify does not report files that were written before the watches were added.
        let mut content = read().await??;
        content.files.retain(|file, _| !self.disabled_manifests.iter().any(|name| matches_disable_name(file, name)));
        self.publish_copies(records, &content, &directory_id).await?;
        let (due_tasks, mut next_due) = self.find_due_tasks(records, &content, state);
        // Objects can move from one file to another, so nothing is deleted until all files are applied.
        let start_tasks =
            futures::stream::iter(due_tasks).map(|task| self.start_task(task)).buffer_unordered(MAX_CONCURRENT);
        let started_tasks: Vec<_> = start_tasks.collect().await;
        let (chart_tasks, other_tasks): (Vec<_>, Vec<_>) = started_tasks.into_iter().partition(StartedTask::has_charts);
        chart_tasks.into_iter().for_each(|task| state.start_chart_task(self, task));
        let complete_tasks =
            futures::stream::iter(other_tasks).map(|task| self.complete_task(task)).buffer_unordered(MAX_CONCURRENT);
        let results: Vec<_> = complete_tasks.collect().await;
        let mut revision = 0;
        for completed_task in results {
            match state.handle_result(completed_task) {
                Ok(record_revision) => revision = revision.max(record_revision),
                Err(retry_at) => next_due = Some(next_due.map_or(retry_at, |next_due| next_due.min(retry_at))),
            }
        }
        records.wait_until(|store| store.revision() >= revision).await;
        Ok(next_due)
    }

    /// Adds this server's copy of each file (its hash and modification time) to the file's record, and withdraws the
    /// copies of files that were removed.
    async fn publish_copies(&self, records: &Informer, content: &DirectoryContent, directory_id: &str) -> Result<()> {
        let (records_by_file, servers) = (cached_records(records), self.server_names());
        let mut revision = 0;
        for (name, file) in &content.files {
            let copy = FileCopy {
                server: self.server.clone(),
                hash: file.hash.clone(),
                modified: file.modified,
                directory_id: directory_id.to_owned(),
            };
            if records_by_file.get(name).and_then(|record| record.copies.get(&self.server)) != Some(&copy) {
                revision = self.patch_record(name, &copy_patch(name, &self.server, Some(&copy))).await?;
            }
        }
        for (name, record) in &records_by_file {
            let is_present = content.files.contains_key(name);
            let is_removed = !is_present && !content.is_skipped(name);
            let is_outdated = |copy: &&FileCopy| {
                if copy.server == self.server {
                    return is_removed && copy.directory_id == directory_id;
                }
                // Withdraw the copy of a server that has left the cluster, but only if this server has the file too.
                is_present && !servers.contains(&copy.server)
            };
            for copy in record.copies.values().filter(is_outdated) {
                revision = self.patch_record(name, &copy_patch(name, &copy.server, None)).await?;
            }
        }
        records.wait_until(|store| store.revision() >= revision).await;
        Ok(())
    }

    /// Returns the names of the cluster's servers.
    fn server_names(&self) -> BTreeSet<String> {
        self.members.borrow().iter().filter_map(|member| member.member.meta.get("name").cloned()).collect()
    }

    /// Returns this server's tasks that are due now, and the time at which the next one is due.
    fn find_due_tasks(
        &self,
        records: &Informer,
        content: &DirectoryContent,
        state: &mut ReconcileState<'_>,
    ) -> (Vec<DueTask>, Option<Instant>) {
        let servers = self.server_names();
        let is_leader = self.leadership.borrow().leading;
        let (mut due_tasks, mut next_due, now) = (Vec::new(), None::<Instant>, Instant::now());
        if !servers.contains(&self.server) {
            // The list of servers is not complete yet.
            return (due_tasks, next_due);
        }
        let records = cached_records(records);
        let is_any_pending = records.values().any(|record| record.is_pending(&servers));
        for (name, record) in records {
            if state.running_releases.contains_key(&name) {
                continue;
            }
            let (file, delay) = match record.action_for(&self.server, &servers, is_leader) {
                ManifestAction::None => {
                    state.waiting_files.remove(&name);
                    state.failures.remove(&name);
                    continue;
                }
                ManifestAction::Prune if content.is_skipped(&name) => continue,
                ManifestAction::Prune => (None, if is_any_pending { MAX_PRUNE_DELAY } else { PRUNE_DELAY }),
                ManifestAction::Apply(delay) => {
                    // The record may list a copy that this server has since removed or skipped.
                    let Some(file) = content.files.get(&name) else { continue };
                    (Some(file.clone()), delay)
                }
            };
            let hash = file.as_ref().map(|file| file.hash.as_str()).unwrap_or_default();
            let due_at = state.waiting_since(&name, hash, now) + delay;
            let last_failure = state.failures.get(&name).filter(|failure| failure.hash == hash);
            let due_at = last_failure.map_or(due_at, |failure| failure.retry_at.max(due_at));
            if due_at <= now {
                due_tasks.push(DueTask { record, file });
            } else {
                next_due = Some(next_due.map_or(due_at, |next_due| next_due.min(due_at)));
            }
        }
        (due_tasks, next_due)
    }
}
