//! Copies the backups to the second target, file by file and beside all other work.
//!
//! The copy is a valid target at every moment, because a file follows those that it refers to. Damage to the first
//! target does not spread: each file is checked against its name, and none is removed unless the original is sound.

mod full_target;

use super::Leader;
use super::deletion::may_be_full;
use super::retention::GRACE;
use super::tasks::{Task, Tasks};
use crate::Maintenance;
use crate::catalog::Catalog;
use crate::jobs::explain;
use crate::repository::{Access, CONFIG, is_file, matches_name};
use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use kybern_volume_api::job::Failure;
use kybern_volume_api::request::RepositoryInfo;
use kybern_volume_api::volume::{Backup, RepositoryId};
use kybern_volume_jobs::{CheckReport, Repository, Subset, with_retries};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The files of each folder depend only on those of the later ones.
const FOLDERS: [&str; 4] = ["snapshots", "index", "data", "keys"];
const CONCURRENT_REPOSITORIES: usize = 2;
const CONCURRENT_FILES: usize = 2;
const SWEEP_INTERVAL: Duration = Duration::from_secs(12 * 3_600);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// The paths and sizes of the files in each of [`FOLDERS`].
type Listing = Vec<BTreeSet<(String, u64)>>;

pub(super) fn start(leader: &Arc<Leader>, tasks: &mut Tasks) {
    let task = |name: String, slots| Task { name, slots, max_backoff: MAX_BACKOFF };
    tasks.start(task("find copies".into(), Vec::new()), Box::pin(sweep(leader.clone())));
    let pending = leader.pending_copies.lock().oldest_first();
    for (id, ()) in pending {
        let task = task(format!("copy {}", id.volume), vec![("copy".into(), CONCURRENT_REPOSITORIES)]);
        tasks.start(task, Box::pin(run(leader.clone(), id)));
    }
}

impl Leader {
    pub(super) fn request_copy(&self, id: &RepositoryId) {
        if self.cluster.backups.as_ref().is_some_and(|config| config.second_target.is_some()) {
            self.pending_copies.lock().request(id.clone());
        }
    }
}

async fn sweep(leader: Arc<Leader>) -> Result<Duration> {
    let Some(second) = leader.cluster.second_catalog().await? else {
        return publish(&leader, None, None).await.map(|()| SWEEP_INTERVAL);
    };
    let lists = leader.cluster.catalog().await?.repositories("", "").await?;
    lists.iter().for_each(|list| leader.request_copy(&list.id));
    // Missing backups may be lost ones. They have expired only if the copy of this cluster's list says so.
    for copy in second.repositories("", "").await? {
        let has_expired =
            copy.orphaned.zip(copy.checked).is_some_and(|(since, seen)| seen.duration_since(since) >= GRACE);
        if has_expired && copy.cluster == second.cluster && lists.iter().all(|list| list.id != copy.id) {
            let history = second.history(&copy.id).await?;
            if history.iter().all(|other| other.backups.iter().all(|backup| Some(backup.time) < copy.orphaned))
                && !backups(&history).any(|backup| backup.is_pinned)
            {
                tracing::info!(id = ?copy.id, "removing the expired backups of a deleted volume from the second target");
                second.remove(&copy.id).await?;
            }
        }
    }
    Ok(SWEEP_INTERVAL)
}

/// Removes the copy of a repository, unless it has other backups than the `deleted` ones.
pub(super) async fn remove(second: &Catalog, id: &RepositoryId, deleted: &[String]) -> Result<()> {
    let lists = second.history(id).await?;
    ensure!(lists.iter().all(|list| !list.is_unreadable), "its list of backups is damaged");
    ensure!(backups(&lists).all(|backup| deleted.contains(&backup.snapshot.id)), "it has other backups too");
    second.remove(id).await
}

async fn run(leader: Arc<Leader>, id: RepositoryId) -> Result<Duration> {
    let Some(second) = leader.cluster.second_catalog().await? else { return Ok(Duration::ZERO) };
    let first = leader.cluster.catalog().await?;
    leader.pending_copies.lock().remove(&id);
    let result = copy(&first, &second, leader.worker.as_ref(), &id).await;
    if let Err(error) = &result {
        leader.note_damage(id.clone(), error);
        if may_be_full(error)
            && let Err(error) = full_target::free_space(&leader, &first, &second, &id).await
        {
            tracing::warn!(?id, "cannot free space in the second target: {error:#}");
        }
    }
    let published = publish(&leader, Some(&id), result.as_ref().err().map(explain)).await;
    result.and(published).map(|()| Duration::ZERO).inspect_err(|_| leader.request_copy(&id))
}

/// Sets the error in the status of a repository's volumes, or of all.
async fn publish(leader: &Leader, id: Option<&RepositoryId>, error: Option<String>) -> Result<()> {
    for volume in leader.cluster.volumes().await? {
        if volume.status.copy_error != error && id.is_none_or(|id| volume.repository() == *id) {
            leader.cluster.update(&volume.name, &|volume| volume.status.copy_error.clone_from(&error)).await?;
        }
    }
    Ok(())
}

fn backups(lists: &[RepositoryInfo]) -> impl Iterator<Item = &Backup> {
    lists.iter().flat_map(|list| &list.backups)
}

async fn copy(first: &Catalog, second: &Catalog, worker: &dyn Maintenance, id: &RepositoryId) -> Result<()> {
    let (from, to) = (first.open(id, Access::Read)?, second.open(id, Access::Full)?);
    let (lists, copied_lists) = (first.history(id).await?, second.history(id).await?);
    ensure!(lists.iter().all(|list| !list.is_unreadable), "a list in the first target is damaged");
    if backups(&lists).next().is_none() {
        return Ok(());
    }
    ensure!(
        backups(&copied_lists).all(|copy| lists.iter().any(|list| list.knows(&copy.snapshot.id))),
        "it has backups that the first target has lost; to give them up, move its folder {} aside",
        second.checked_folder("catalog", id)?
    );
    let config = from.storage.read(CONFIG, None).await?;
    if read(&to, CONFIG).await?.as_ref() != Some(&config) {
        // This opens the repository, so a damaged configuration replaces no intact one.
        worker.list(&from).await.map_err(Failure::from)?;
        to.storage.write(CONFIG, config).await?;
    }
    let (files, copied) = (list(&from).await?, list(&to).await?);
    for (files, copied) in files.iter().zip(&copied).rev() {
        let copies: Vec<_> = files.difference(copied).map(|(path, _)| copy_file(&from, &to, path)).collect();
        let found: Vec<bool> = stream::iter(copies).buffer_unordered(CONCURRENT_FILES).try_collect().await?;
        if found.contains(&false) {
            // Upkeep has removed a file, and requests another copy when it ends.
            return Ok(());
        }
    }
    for list in &lists {
        copy_list(second, list, &copied_lists).await?;
    }
    let surplus = surplus(&files, &copied);
    if !surplus.is_empty() && is_sound(worker, &from, &lists, &files).await? {
        tracing::info!(?id, files = surplus.len(), "removing files from the second target that no backup needs");
        for copy in &copied_lists {
            if lists.iter().all(|list| list.cluster != copy.cluster) {
                second.remove_list(copy).await?;
            }
        }
        for path in &surplus {
            to.storage.remove(path).await?;
        }
    }
    Ok(())
}

/// Returns the paths that only the copy has, in the order of [`FOLDERS`].
fn surplus(files: &Listing, copied: &Listing) -> Vec<String> {
    let paths: BTreeSet<&String> = files.iter().flatten().map(|(path, _)| path).collect();
    copied.iter().flatten().map(|(path, _)| path).filter(|path| !paths.contains(path)).cloned().collect()
}

fn is_stored(backup: &Backup, files: &Listing) -> bool {
    files[0].iter().any(|(path, _)| path.ends_with(&backup.snapshot.id))
}

/// Returns true if the original has all data of its backups, and still consists of these `files`.
async fn is_sound(
    worker: &dyn Maintenance,
    original: &Repository,
    lists: &[RepositoryInfo],
    files: &Listing,
) -> Result<bool> {
    if !backups(lists).all(|backup| is_stored(backup, files) && !backup.is_damaged) {
        return Ok(false);
    }
    // This check fails as soon as it tries a repair, which is left to the upkeep.
    let report = worker.check(original, Subset { index: 0, count: 0 }).await;
    Ok(report == Ok(CheckReport::default()) && list(original).await? == *files)
}

async fn list(repository: &Repository) -> Result<Listing> {
    let mut listing = Listing::new();
    for folder in FOLDERS {
        let files = repository.storage.list(folder).await?;
        listing.push(files.into_iter().filter(|(path, _)| is_file(path)).collect());
    }
    Ok(listing)
}

async fn read(repository: &Repository, path: &str) -> Result<Option<Bytes>> {
    match with_retries(|| repository.storage.read(path, None)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        content => Ok(Some(content?)),
    }
}

/// Returns false if the file is gone.
async fn copy_file(from: &Repository, to: &Repository, path: &str) -> Result<bool> {
    let Some(content) = read(from, path).await? else { return Ok(false) };
    if !matches_name(path, content.clone()).await? {
        return Err(Failure { message: format!("{path} is damaged in the first target"), is_damaged: true }.into());
    }
    with_retries(|| to.storage.write(path, content.clone())).await?;
    Ok(true)
}

/// Copies a list with its pins and holds.
async fn copy_list(second: &Catalog, list: &RepositoryInfo, copied: &[RepositoryInfo]) -> Result<()> {
    let markers = |list: &RepositoryInfo| {
        let mut markers = BTreeSet::new();
        for backup in &list.backups {
            markers.extend(backup.is_pinned.then(|| (backup.snapshot.id.clone(), None)));
            markers.extend(backup.kept_until.map(|until| (backup.snapshot.id.clone(), Some(until))));
        }
        markers
    };
    let copy = copied.iter().find(|copy| copy.cluster == list.cluster);
    let (wanted, present) = (markers(list), copy.map(markers).unwrap_or_default());
    for (backup, until) in wanted.difference(&present) {
        second.keep(&list.id, backup, *until).await?;
    }
    for (backup, until) in present.difference(&wanted) {
        second.release(&list.id, backup, *until).await?;
    }
    if copy == Some(list) { Ok(()) } else { second.save(list).await }
}
