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
pub mod record;
#[cfg(test)]
mod tests;

pub use apply::MANAGER;
pub use helm::Helm;

use anyhow::{Context, Result};
use apply::Applier;
use directory::{DirectoryContent, ManifestFile, matches_disable_name};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use helm::{ChartRelease, is_helm_chart, is_release, revisions_of};
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_api::error::Reason;
use kybern_api::kind::KindDef;
use kybern_client::informer::Informer;
use kybern_client::transport::{MERGE_PATCH, Resource, Transport};
use kybern_client::write::{DeleteOptions, ObjectPath, Writer};
use kybern_node_support::inotify::FileEvents;
use kybern_raftstore::MemberInfo;
use kybern_raftstore::store::Leadership;
use kybern_reconcile::events::EventRecorder;
use kybern_reconcile::plan::EventRecord;
use nix::sys::inotify::AddWatchFlags;
use objects::{ManifestObject, ObjectId};
use record::{ApplyResult, FileCopy, ManifestAction, ManifestRecord, NAMESPACE, TYPE, copy_patch, result_patch};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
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
    pub disabled: Vec<String>,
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

/// The retry state of a manifest that could not be applied or pruned.
struct Failure {
    /// The hash of the file content that failed. Empty if pruning failed.
    hash: String,
    /// The number of consecutive failures.
    count: u32,
    retry_at: Instant,
}

/// Work that is due for one file: applying it, or pruning its objects.
struct DueTask {
    record: ManifestRecord,
    /// This server's copy of the file, which is to be applied. If `None`, the file was removed and its objects are to
    /// be pruned.
    file: Option<ManifestFile>,
}

/// A task whose objects have been applied. Objects that are no longer in the file have not been deleted yet.
struct StartedTask {
    task: DueTask,
    applied: Result<AppliedFile>,
    /// All objects that the file may have created.
    recorded: BTreeSet<ObjectId>,
}

/// The content of a file whose objects have been applied.
struct AppliedFile {
    ids: BTreeSet<ObjectId>,
    releases: Vec<ChartRelease>,
    /// The result of applying the objects.
    apply_result: Result<()>,
}

/// The outcome of a task: the file's name, the hash of its content, and the revision at which the result was written to
/// the file's record.
type CompletedTask = (String, String, Result<u64>);

/// The state that is carried over from one reconcile pass to the next.
#[derive(Default)]
struct Progress<'a> {
    failures: BTreeMap<String, Failure>,
    /// For each file that is waiting to be applied or pruned: the hash of its content, and when the wait began. The
    /// hash is empty for a removed file.
    waiting: BTreeMap<String, (String, Instant)>,
    /// The running tasks that involve Helm charts. Reconcile passes do not wait for them, since `helm` can take
    /// minutes.
    charts: FuturesUnordered<BoxFuture<'a, CompletedTask>>,
    /// The Helm releases that these tasks are working on, by file.
    releases: BTreeMap<String, BTreeSet<ObjectId>>,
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
        let (mut progress, mut file_events) = (Progress::default(), FileEvents::new()?);
        let mut changes = records.subscribe();
        let (mut kinds, mut members) = (self.custom_kinds.clone(), self.members.clone());
        let mut leadership = self.leadership.clone();
        loop {
            let next_due = match self.reconcile(records, &mut file_events, &mut progress).await {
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
                Some(task) = progress.charts.next() => if let Ok(record_revision) = progress.handle_result(task) {
                    records.wait_until(|store| store.revision() >= record_revision).await;
                },
                Ok(()) = kinds.changed() => progress.retry_now(),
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
        progress: &mut Progress<'a>,
    ) -> Result<Option<Instant>> {
        let root = directory(&self.data_dir);
        let directory_id = directory::open(&root)?;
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
        content.files.retain(|file, _| !self.disabled.iter().any(|name| matches_disable_name(file, name)));
        self.publish(records, &content, &directory_id).await?;
        let (due_tasks, mut next_due) = self.find_due_tasks(records, &content, progress);
        // Objects can move from one file to another, so nothing is deleted until all files are applied.
        let start_tasks =
            futures::stream::iter(due_tasks).map(|task| self.start(task)).buffer_unordered(MAX_CONCURRENT);
        let started_tasks: Vec<_> = start_tasks.collect().await;
        let (chart_tasks, other_tasks): (Vec<_>, Vec<_>) = started_tasks.into_iter().partition(StartedTask::has_charts);
        chart_tasks.into_iter().for_each(|task| progress.start_chart_task(self, task));
        let complete_tasks =
            futures::stream::iter(other_tasks).map(|task| self.complete(task)).buffer_unordered(MAX_CONCURRENT);
        let results: Vec<_> = complete_tasks.collect().await;
        let mut revision = 0;
        for task in results {
            match progress.handle_result(task) {
                Ok(record_revision) => revision = revision.max(record_revision),
                Err(retry) => next_due = Some(next_due.map_or(retry, |next_due| next_due.min(retry))),
            }
        }
        records.wait_until(|store| store.revision() >= revision).await;
        Ok(next_due)
    }

    /// Adds this server's copy of each file (its hash and modification time) to the file's record, and withdraws the
    /// copies of files that were removed.
    async fn publish(&self, records: &Informer, content: &DirectoryContent, directory_id: &str) -> Result<()> {
        let (records_by_file, servers) = (cached_records(records), self.servers());
        let mut revision = 0;
        for (name, file) in &content.files {
            let copy = FileCopy {
                server: self.server.clone(),
                hash: file.hash.clone(),
                modified: file.modified,
                directory: directory_id.to_owned(),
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
                    return is_removed && copy.directory == directory_id;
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
    fn servers(&self) -> BTreeSet<String> {
        self.members.borrow().iter().filter_map(|member| member.member.meta.get("name").cloned()).collect()
    }

    /// Returns this server's tasks that are due now, and the time at which the next one is due.
    fn find_due_tasks(
        &self,
        records: &Informer,
        content: &DirectoryContent,
        progress: &mut Progress<'_>,
    ) -> (Vec<DueTask>, Option<Instant>) {
        let servers = self.servers();
        let is_leader = self.leadership.borrow().leading;
        let (mut due, mut next, now) = (Vec::new(), None::<Instant>, Instant::now());
        if !servers.contains(&self.server) {
            // The list of servers is not complete yet.
            return (due, next);
        }
        let records = cached_records(records);
        let is_any_pending = records.values().any(|record| record.is_pending(&servers));
        for (name, record) in records {
            if progress.releases.contains_key(&name) {
                continue;
            }
            let (file, delay) = match record.action_for(&self.server, &servers, is_leader) {
                ManifestAction::None => {
                    progress.waiting.remove(&name);
                    progress.failures.remove(&name);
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
            let due_at = progress.waiting_since(&name, hash, now) + delay;
            let last_failure = progress.failures.get(&name).filter(|failure| failure.hash == hash);
            let due_at = last_failure.map_or(due_at, |failure| failure.retry_at.max(due_at));
            if due_at <= now {
                due.push(DueTask { record, file });
            } else {
                next = Some(next.map_or(due_at, |next| next.min(due_at)));
            }
        }
        (due, next)
    }

    /// Runs the first half of a task: applies the file's objects, unless the file was removed.
    async fn start(&self, task: DueTask) -> StartedTask {
        let mut recorded = task.record.result.objects.clone();
        let applied = match &task.file {
            Some(file) => self.apply_file(&task.record, file, &mut recorded).await,
            None => Ok(AppliedFile { ids: BTreeSet::new(), releases: Vec::new(), apply_result: Ok(()) }),
        };
        StartedTask { task, applied, recorded }
    }

    /// Applies the objects in this server's copy of a file. `recorded` is the set of objects that the file may have
    /// created; it is kept up to date even if an error occurs.
    async fn apply_file(
        &self,
        record: &ManifestRecord,
        file: &ManifestFile,
        recorded: &mut BTreeSet<ObjectId>,
    ) -> Result<AppliedFile> {
        let (objects, releases) = self.read_objects(file)?;
        let mut ids: BTreeSet<ObjectId> = objects.iter().map(|object| object.id.clone()).collect();
        for release in &releases {
            let id = release.id();
            // Do not record a release that someone else installed, so that it is never uninstalled.
            if recorded.contains(&id) || !self.is_foreign_release(&id).await.with_context(|| id.to_string())? {
                ids.insert(id);
            }
        }
        if !ids.is_subset(recorded) {
            recorded.extend(ids.iter().cloned());
            // Record the objects before creating them, so that none is leaked if this server stops now.
            let planned = ApplyResult { objects: recorded.clone(), ..ApplyResult::default() };
            self.patch_record(&record.file, &result_patch(&planned)).await?;
        }
        let apply_result = self.applier().apply(&record.file, objects).await;
        Ok(AppliedFile { ids, releases, apply_result })
    }

    /// Returns true if a Helm release exists but was not installed from any manifest file.
    async fn is_foreign_release(&self, id: &ObjectId) -> Result<bool> {
        let secrets = Resource::new("", "v1", "secrets");
        if self.api.list(&secrets, &revisions_of(id)).await?.items.is_empty() {
            return Ok(false);
        }
        // A release from a file is always recorded before it is installed. The records of removed files count too,
        // because such a file may be an older version of the same chart.
        Ok(!self.load_records().await?.iter().any(|record| record.result.objects.contains(id)))
    }

    /// Returns the records of all files, read from the API server instead of the informer's cache.
    async fn load_records(&self) -> Result<Vec<ManifestRecord>> {
        let response = self.api.list(&ManifestRecord::resource(), &ManifestRecord::selection()).await?;
        let records = response.items.iter().filter_map(|item| item.tree().ok());
        Ok(records.map(|record| ManifestRecord::parse(&record)).collect())
    }

    /// Runs the second half of a task: installs its charts, prunes its old objects, and updates or deletes the file's
    /// record.
    async fn complete(&self, task: StartedTask) -> CompletedTask {
        let StartedTask { task: DueTask { record, file }, applied, mut recorded } = task;
        let outcome = self.install_charts_and_prune(&record.file, applied, &mut recorded).await;
        let Some(file) = file else {
            let prune_result = match outcome {
                Ok(()) => self.delete_record(&record.file).await.map(|()| 0),
                Err(error) => Err(error),
            };
            match &prune_result {
                Ok(_) => tracing::info!(file = record.file, "deleted the objects of a manifest that was removed"),
                Err(error) => {
                    tracing::warn!(file = record.file, "cannot delete the objects of a removed manifest: {error:#}");
                }
            }
            return (record.file, String::new(), prune_result);
        };
        let error = outcome.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
        let result = ApplyResult { hash: file.hash.clone(), objects: recorded, error };
        let record_revision =
            if result == record.result { Ok(0) } else { self.patch_record(&record.file, &result_patch(&result)).await };
        let apply_result = outcome.and(record_revision);
        self.report(&record.file, &apply_result);
        (record.file, file.hash, apply_result)
    }

    /// Installs the charts in a file, and deletes the objects that are no longer in the file.
    async fn install_charts_and_prune(
        &self,
        file: &str,
        applied: Result<AppliedFile>,
        recorded: &mut BTreeSet<ObjectId>,
    ) -> Result<()> {
        let AppliedFile { ids, releases, apply_result } = applied?;
        for release in &releases {
            self.helm.install(release).await.with_context(|| release.id().to_string())?;
        }
        apply_result?;
        let applier = self.applier();
        let desired: BTreeSet<ObjectId> = ids.iter().map(|id| applier.canonical_id(id)).collect();
        let removed: Vec<&ObjectId> =
            recorded.iter().filter(|id| !desired.contains(&applier.canonical_id(id))).collect();
        self.prune_or_transfer(file, removed).await?;
        *recorded = ids;
        Ok(())
    }

    /// Returns the objects and Helm releases in a file.
    fn read_objects(&self, file: &ManifestFile) -> Result<(Vec<ManifestObject>, Vec<ChartRelease>)> {
        if file.is_chart {
            return Ok((Vec::new(), vec![ChartRelease::from_file(&file.path, file.values.clone())]));
        }
        let parsed = objects::parse(&file.read()?)?;
        // Install HelmCharts with `helm` instead of applying them as objects. A cluster that was imported from k3s
        // serves the HelmChart resource, but has no controller for it.
        let (charts, objects): (Vec<_>, Vec<_>) = parsed.into_iter().partition(|object| is_helm_chart(&object.id));
        let static_dir = self.data_dir.join("server/static");
        let release = |chart: &ManifestObject| {
            ChartRelease::from_object(chart, &static_dir).with_context(|| chart.id.to_string())
        };
        Ok((objects, charts.iter().map(release).collect::<Result<_>>()?))
    }

    /// Deletes the record of a file that no server has any more.
    async fn delete_record(&self, file: &str) -> Result<()> {
        let (resource, name) = (ManifestRecord::resource(), ManifestRecord::name(file));
        let path = ObjectPath { resource: &resource, namespace: NAMESPACE, name: &name, subresource: "" };
        match self.writer().delete(path, &DeleteOptions::default()).await {
            Err(status) if status.reason != Reason::NotFound => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Deletes objects and Helm releases that a file has created. Those that are now in another file are handed over to
    /// that file instead.
    async fn prune_or_transfer(&self, file: &str, ids: Vec<&ObjectId>) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let files_by_object = self.objects_in_other_files(file).await?;
        let (applier, mut objects) = (self.applier(), Vec::new());
        for id in ids {
            let other_file = files_by_object.get(&applier.canonical_id(id));
            match other_file {
                // Keep the release. A new version of a chart is usually an archive with a different file name but the
                // same release.
                Some(_) if is_release(id) => {}
                Some(other_file) => {
                    applier.transfer(file, id, other_file).await.with_context(|| format!("cannot change {id}"))?;
                }
                None if is_release(id) => {
                    self.helm.uninstall(id).await.with_context(|| format!("cannot delete {id}"))?;
                }
                None => objects.push(id),
            }
        }
        applier.prune(file, objects).await
    }

    /// Returns the objects and releases in all files other than `file`, each mapped to the file that contains it. Files
    /// that no server has any more are ignored.
    async fn objects_in_other_files(&self, file: &str) -> Result<BTreeMap<ObjectId, String>> {
        let records = self.load_records().await?;
        let (applier, mut files_by_object) = (self.applier(), BTreeMap::new());
        for record in records.iter().filter(|record| record.file != file && !record.copies.is_empty()) {
            files_by_object
                .extend(record.result.objects.iter().map(|id| (applier.canonical_id(id), record.file.clone())));
        }
        Ok(files_by_object)
    }

    fn applier(&self) -> Applier<'_> {
        Applier { api: self.api.as_ref(), custom_kinds: self.custom_kinds.clone() }
    }

    fn writer(&self) -> Writer {
        Writer::new(self.api.clone(), MANAGER, 0)
    }

    /// Patches a file's record, or creates it if it does not exist. Returns the record's new revision.
    async fn patch_record(&self, file: &str, patch: &Value) -> Result<u64> {
        let (resource, name, writer) = (ManifestRecord::resource(), ManifestRecord::name(file), self.writer());
        let path = ObjectPath { resource: &resource, namespace: NAMESPACE, name: &name, subresource: "" };
        let response = match writer.patch(path, MERGE_PATCH, patch).await {
            Err(status) if status.reason == Reason::NotFound => {
                let mut object = patch.clone();
                object["apiVersion"] = "v1".into();
                object["kind"] = "Secret".into();
                object["type"] = TYPE.into();
                object["metadata"]["name"] = name.as_str().into();
                let create_result = writer.create(ObjectPath { name: "", ..path }, &object).await;
                // Another server with the same file may have just created the record.
                let exists = matches!(&create_result, Err(status) if status.reason == Reason::AlreadyExists);
                if exists { writer.patch(path, MERGE_PATCH, patch).await } else { create_result }
            }
            response => response,
        };
        let error_context = || format!("cannot write the Secret {NAMESPACE}/{name}");
        response.with_context(error_context)?.revision.with_context(error_context)
    }

    /// Reports the result in the log and as an event.
    fn report(&self, file: &str, result: &Result<u64>) {
        let (reason, message) = match result {
            Ok(_) => ("AppliedManifest", format!("Applied manifest {file} of server {}", self.server)),
            Err(error) => ("ApplyManifestFailed", format!("Cannot apply manifest {file}: {error:#}")),
        };
        match result {
            Ok(_) => tracing::info!(file, "applied a manifest"),
            Err(error) => tracing::warn!(file, "cannot apply a manifest: {error:#}"),
        }
        let involved_object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Secret".into()),
            namespace: Some(NAMESPACE.into()),
            name: Some(ManifestRecord::name(file)),
            ..ObjectReference::default()
        };
        self.events.record(EventRecord { involved_object, warning: result.is_err(), reason: reason.into(), message });
    }
}

impl StartedTask {
    /// Returns true if `helm` has to install or uninstall something.
    fn has_charts(&self) -> bool {
        !self.release_ids().is_empty()
    }

    fn release_ids(&self) -> BTreeSet<ObjectId> {
        let mut releases: BTreeSet<ObjectId> = self.recorded.iter().filter(|id| is_release(id)).cloned().collect();
        if let Ok(applied) = &self.applied {
            releases.extend(applied.releases.iter().map(ChartRelease::id));
        }
        releases
    }
}

impl<'a> Progress<'a> {
    /// Returns the time since which this version of a file has been waiting to be applied or pruned.
    fn waiting_since(&mut self, file: &str, hash: &str, now: Instant) -> Instant {
        let waiting = self.waiting.entry(file.to_owned()).or_insert_with(|| (hash.to_owned(), now));
        if waiting.0 != hash {
            *waiting = (hash.to_owned(), now);
        }
        waiting.1
    }

    /// Runs the rest of a task that involves charts in the background, concurrently with later reconcile passes. Leaves
    /// the task for a later pass if too many such tasks are running, or if a running task works on the same release,
    /// because `helm` cannot run two operations on one release at the same time.
    fn start_chart_task(&mut self, controller: &'a ManifestController, task: StartedTask) {
        let releases = task.release_ids();
        let has_no_conflict = self.releases.values().all(|running| running.is_disjoint(&releases));
        if has_no_conflict && self.releases.len() < MAX_CONCURRENT {
            self.releases.insert(task.task.record.file.clone(), releases);
            self.charts.push(Box::pin(controller.complete(task)));
        }
    }

    /// Updates the retry state with the result of a task. Returns the revision of the file's record.
    ///
    /// # Errors
    /// Returns the time of the next attempt if the task has failed.
    fn handle_result(&mut self, (file, hash, result): CompletedTask) -> Result<u64, Instant> {
        self.releases.remove(&file);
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
        self.failures.insert(file.to_owned(), Failure { hash, count: count + 1, retry_at });
        retry_at
    }

    /// Makes all failed manifests due immediately. Called when the custom resources change, since a kind that was
    /// missing may be served now.
    fn retry_now(&mut self) {
        self.failures.values_mut().for_each(|failure| failure.retry_at = Instant::now());
    }
}

/// Returns the records in the informer's cache, by file.
fn cached_records(records: &Informer) -> BTreeMap<String, ManifestRecord> {
    let parsed = records.list().into_iter().filter_map(|item| item.object.tree().ok());
    let parsed = parsed.map(|object| ManifestRecord::parse(&object));
    parsed.filter(|record| !record.file.is_empty()).map(|record| (record.file.clone(), record)).collect()
}
