//! The task for one file: applies its objects, installs its charts, and prunes the objects that it no longer contains.

use super::ManifestController;
use super::apply::Applier;
use super::directory::ManifestFile;
use super::helm::{ChartRelease, is_helm_chart, is_release, select_release_secrets};
use super::objects::{self, ManifestObject, ObjectId};
use super::record::{ApplyResult, ManifestRecord, NAMESPACE, result_patch};
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::ObjectReference;
use kybern_client::transport::Resource;
use kybern_reconcile::plan::EventRecord;
use std::collections::{BTreeMap, BTreeSet};

/// Work that is due for one file: applying it, or pruning its objects.
pub(super) struct DueTask {
    pub(super) record: ManifestRecord,
    /// This server's copy of the file, which is to be applied. If `None`, the file was removed and its objects are to
    /// be pruned.
    pub(super) file: Option<ManifestFile>,
}

/// A task whose objects have been applied. Objects that are no longer in the file have not been deleted yet.
pub(super) struct StartedTask {
    pub(super) task: DueTask,
    applied_file: Result<AppliedFile>,
    /// All objects that the file may have created.
    recorded_ids: BTreeSet<ObjectId>,
}

/// The content of a file whose objects have been applied.
struct AppliedFile {
    ids: BTreeSet<ObjectId>,
    releases: Vec<ChartRelease>,
    /// The result of applying the objects.
    apply_result: Result<()>,
}

/// The outcome of a task: the file's name, the hash of its content, and the revision at which the result was written to
/// the file's record. The revision is 0 if the record was deleted or did not change.
pub(super) type CompletedTask = (String, String, Result<u64>);

impl ManifestController {
    /// Runs the first half of a task: applies the file's objects, unless the file was removed.
    pub(super) async fn start_task(&self, task: DueTask) -> StartedTask {
        let mut recorded_ids = task.record.result.objects.clone();
        let applied_file = match &task.file {
            Some(file) => self.apply_file(&task.record, file, &mut recorded_ids).await,
            None => Ok(AppliedFile { ids: BTreeSet::new(), releases: Vec::new(), apply_result: Ok(()) }),
        };
        StartedTask { task, applied_file, recorded_ids }
    }

    /// Applies the objects in this server's copy of a file. `recorded_ids` is the set of objects that the file may have
    /// created; it is kept up to date even if an error occurs.
    async fn apply_file(
        &self,
        record: &ManifestRecord,
        file: &ManifestFile,
        recorded_ids: &mut BTreeSet<ObjectId>,
    ) -> Result<AppliedFile> {
        let (objects, releases) = self.read_objects(file)?;
        let mut ids: BTreeSet<ObjectId> = objects.iter().map(|object| object.id.clone()).collect();
        for release in &releases {
            let id = release.id();
            // Do not record a release that someone else installed, so that it is never uninstalled.
            if recorded_ids.contains(&id) || !self.is_foreign_release(&id).await.with_context(|| id.to_string())? {
                ids.insert(id);
            }
        }
        if !ids.is_subset(recorded_ids) {
            recorded_ids.extend(ids.iter().cloned());
            // Record the objects before creating them, so that none is leaked if this server stops now.
            let planned_result = ApplyResult { objects: recorded_ids.clone(), ..ApplyResult::default() };
            self.patch_record(&record.file, &result_patch(&planned_result)).await?;
        }
        let apply_result = self.applier().apply(&record.file, objects).await;
        Ok(AppliedFile { ids, releases, apply_result })
    }

    /// Returns true if a Helm release exists but was not installed from any manifest file.
    async fn is_foreign_release(&self, id: &ObjectId) -> Result<bool> {
        let secrets = Resource::new("", "v1", "secrets");
        if self.api.list(&secrets, &select_release_secrets(id)).await?.items.is_empty() {
            return Ok(false);
        }
        // A release from a file is always recorded before it is installed. The records of removed files count too,
        // because such a file may be an older version of the same chart.
        Ok(!self.load_records().await?.iter().any(|record| record.result.objects.contains(id)))
    }

    /// Runs the second half of a task: installs its charts, prunes its old objects, and updates or deletes the file's
    /// record.
    pub(super) async fn complete_task(&self, task: StartedTask) -> CompletedTask {
        let StartedTask { task: DueTask { record, file }, applied_file, mut recorded_ids } = task;
        let outcome = self.install_charts_and_prune(&record.file, applied_file, &mut recorded_ids).await;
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
        let result = ApplyResult { hash: file.hash.clone(), objects: recorded_ids, error };
        let record_revision =
            if result == record.result { Ok(0) } else { self.patch_record(&record.file, &result_patch(&result)).await };
        let apply_result = outcome.and(record_revision);
        self.report_result(&record.file, &apply_result);
        (record.file, file.hash, apply_result)
    }

    /// Installs the charts in a file, and deletes the objects that are no longer in the file.
    async fn install_charts_and_prune(
        &self,
        file: &str,
        applied_file: Result<AppliedFile>,
        recorded_ids: &mut BTreeSet<ObjectId>,
    ) -> Result<()> {
        let AppliedFile { ids, releases, apply_result } = applied_file?;
        for release in &releases {
            self.helm.install(release).await.with_context(|| release.id().to_string())?;
        }
        apply_result?;
        let applier = self.applier();
        let desired_ids: BTreeSet<ObjectId> = ids.iter().map(|id| applier.canonical_id(id)).collect();
        let removed_ids: Vec<&ObjectId> =
            recorded_ids.iter().filter(|id| !desired_ids.contains(&applier.canonical_id(id))).collect();
        self.prune_or_transfer(file, removed_ids).await?;
        *recorded_ids = ids;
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
        let to_release = |chart: &ManifestObject| {
            ChartRelease::from_object(chart, &static_dir).with_context(|| chart.id.to_string())
        };
        Ok((objects, charts.iter().map(to_release).collect::<Result<_>>()?))
    }

    /// Deletes objects and Helm releases that a file has created. Those that are now in another file are handed over to
    /// that file instead.
    async fn prune_or_transfer(&self, file: &str, ids: Vec<&ObjectId>) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let files_by_object = self.objects_in_other_files(file).await?;
        let (applier, mut ids_to_prune) = (self.applier(), Vec::new());
        for id in ids {
            let other_file = files_by_object.get(&applier.canonical_id(id));
            match other_file {
                // Keep the release. A new version of a chart is usually an archive with a different file name but the
                // same release.
                Some(_) if is_release(id) => {}
                Some(other_file) => {
                    applier
                        .transfer_ownership(file, id, other_file)
                        .await
                        .with_context(|| format!("cannot change {id}"))?;
                }
                None if is_release(id) => {
                    self.helm.uninstall(id).await.with_context(|| format!("cannot delete {id}"))?;
                }
                None => ids_to_prune.push(id),
            }
        }
        applier.prune(file, ids_to_prune).await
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

    /// Reports the result in the log and as an event.
    fn report_result(&self, file: &str, result: &Result<u64>) {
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
    pub(super) fn has_charts(&self) -> bool {
        !self.release_ids().is_empty()
    }

    pub(super) fn release_ids(&self) -> BTreeSet<ObjectId> {
        let mut releases: BTreeSet<ObjectId> = self.recorded_ids.iter().filter(|id| is_release(id)).cloned().collect();
        if let Ok(applied_file) = &self.applied_file {
            releases.extend(applied_file.releases.iter().map(ChartRelease::id));
        }
        releases
    }
}
