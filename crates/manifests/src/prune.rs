//! Deletes the objects and Helm releases that have left a file, unless another file needs them.

use super::helm::is_release;
use super::objects::ObjectId;
use super::report::Reason;
use super::task::DueTask;
use super::{ManifestController, directory};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};

impl ManifestController {
    /// Deletes objects and Helm releases that a file has created. Those that are now in another file are handed over to
    /// that file instead. `kept_ids` has the canonical IDs of what the file still defines.
    pub(super) async fn prune_or_transfer(
        &self,
        task: &DueTask,
        ids: Vec<&ObjectId>,
        kept_ids: &BTreeSet<ObjectId>,
    ) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let (file, mut deleted_ids) = (&task.record.file, Vec::new());
        let mut files_by_object = self.objects_in_files(task).await?;
        files_by_object.extend(kept_ids.iter().map(|id| (id.clone(), file.clone())));
        let result = self.delete_unused(file, ids, &files_by_object, &mut deleted_ids).await;
        let cause =
            if task.file.is_some() { format!("no longer in manifest {file}") } else { format!("{file} was removed") };
        self.report_objects(file, Reason::Pruned, "Deleted", &deleted_ids, &cause);
        result
    }

    async fn delete_unused(
        &self,
        file: &str,
        ids: Vec<&ObjectId>,
        files_by_object: &BTreeMap<ObjectId, String>,
        deleted_ids: &mut Vec<ObjectId>,
    ) -> Result<()> {
        let (applier, mut ids_to_prune) = (self.applier(), Vec::new());
        for id in ids {
            match files_by_object.get(&applier.canonical_id(id)) {
                // Keep the release. A new version of a chart is usually an archive with a different file name but the
                // same release.
                Some(_) if is_release(id) => {}
                Some(other_file) => {
                    let result = applier.transfer_ownership(file, id, other_file).await;
                    result.with_context(|| format!("cannot change {id}"))?;
                }
                None if is_release(id) && self.has_chart_object(id).await? => {
                    self.report(file, Reason::ReleaseKept, format!("Keeping {id}: a HelmChart in the API has it too"));
                }
                None if is_release(id) => {
                    let existed = self.helm.uninstall(id).await.with_context(|| format!("cannot delete {id}"))?;
                    deleted_ids.extend(existed.then(|| id.clone()));
                }
                None => match files_by_object.iter().find(|(other, _)| applier.contains(id, other)) {
                    Some((other, other_file)) => {
                        let message = format!("Keeping {id}, because {other} from {other_file} would go with it");
                        self.report(file, Reason::PruneDeferred, message);
                    }
                    None => ids_to_prune.push(id),
                },
            }
        }
        applier.prune(file, ids_to_prune, deleted_ids).await
    }

    /// Returns the objects and releases that the files of all servers define, each mapped to its file.
    ///
    /// # Errors
    /// Fails if the task's file has changed on any server since the task was planned.
    async fn objects_in_files(&self, task: &DueTask) -> Result<BTreeMap<ObjectId, String>> {
        let (name, records) = (&task.record.file, self.load_records().await?);
        let is_unchanged_here = match &task.file {
            Some(file) => file.is_chart || file.read().is_ok(),
            None => task.is_disabled || !directory(&self.data_dir).join(name).exists(),
        };
        let is_unchanged = records.iter().any(|record| record.file == *name && record.copies == task.record.copies);
        ensure!(is_unchanged_here && is_unchanged, "it changed while it was being applied");
        let other_records = records.iter().filter(|record| record.file != *name && !record.copies.is_empty());
        let recorded = other_records.flat_map(|record| record.result.objects.iter().map(|id| (id, &record.file)));
        // This server's files count even if they have not been applied yet.
        let local = task.summaries.iter().flat_map(|(file, summary)| summary.ids.iter().map(move |id| (id, file)));
        let applier = self.applier();
        Ok(local.chain(recorded).map(|(id, file)| (applier.canonical_id(id), file.clone())).collect())
    }
}
