//! Checks repositories for damage, and removes old backups.

use super::Leader;
use super::backup::{is_protected, show_backups};
use super::tasks::{Task, Tasks, repository_slot};
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::repository::{Access, is_id};
use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kybern_api::tree::text;
use kybern_volume_api::job::SavedSnapshot;
use kybern_volume_api::request::RepositoryInfo;
use kybern_volume_api::volume::{Backup, RepositoryId, Source, Volume};
use kybern_volume_jobs::{Repository, Snapshot, Subset};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// The time for which the backups of a deleted volume are kept.
const ORPHAN_RETENTION: SignedDuration = SignedDuration::from_hours(30 * 24);
/// Each daily check reads one of this many shares of the data.
const CHECK_SHARES: u32 = 30;
/// The time for which unused data stays, because a running restore may still read it.
const PRUNE_GRACE: Duration = Duration::from_secs(23 * 3_600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
/// The limit for the unlisted snapshots that one run adds to a list.
const MAX_ADOPTED: usize = 100;

pub(super) fn start(leader: &Arc<Leader>, tasks: &mut Tasks) {
    let Some(config) = &leader.cluster.backups else { return };
    let task = |name: String, slots| Task { name, slots, max_backoff: SWEEP_INTERVAL };
    let pending: Vec<RepositoryId> = leader.pending_upkeep.lock().keys().cloned().collect();
    for id in pending {
        let task = task(format!("upkeep {}", id.volume), vec![repository_slot(&id.volume), ("upkeep".into(), 1)]);
        tasks.start(task, Box::pin(run(leader.clone(), id, config.keep)));
    }
    // Without a schedule, this may be a trial restore that shares the target with the real cluster.
    if config.schedule.is_some() {
        tasks.start(task("sweep".into(), Vec::new()), Box::pin(sweep(leader.clone())));
    }
}

/// Requests upkeep for the repositories that no backup has brought up for a day.
async fn sweep(leader: Arc<Leader>) -> Result<Duration> {
    for list in leader.cluster.catalog().await?.repositories("", "").await? {
        if is_check_due(&list, leader.cluster.clock.now()) {
            leader.request_upkeep(list.id, false);
        }
    }
    Ok(SWEEP_INTERVAL)
}

fn is_check_due(list: &RepositoryInfo, now: Timestamp) -> bool {
    list.checked.is_none_or(|checked| now.duration_since(checked).abs() >= DAY)
}

async fn run(leader: Arc<Leader>, id: RepositoryId, keep: usize) -> Result<Duration> {
    let is_damaged = leader.pending_upkeep.lock().remove(&id).unwrap_or_default();
    let result = maintain(&leader, id.clone(), keep, is_damaged).await;
    result.inspect_err(|_| leader.request_upkeep(id, is_damaged))
}

async fn maintain(leader: &Leader, id: RepositoryId, keep: usize, is_damaged: bool) -> Result<Duration> {
    let (cluster, worker) = (&leader.cluster, &leader.worker);
    let (catalog, now) = (cluster.catalog().await?, cluster.clock.now());
    let repository = catalog.open(&id, Access::Full)?;
    let Some(mut list) = catalog.load(&id).await? else {
        // The remains of a first backup that never finished can be damaged too.
        if is_damaged {
            worker.check(&repository, Subset::ALL).await?;
        }
        return Ok(Duration::ZERO);
    };
    if remove_if_abandoned(cluster, &catalog, &mut list).await? {
        return Ok(Duration::ZERO);
    }
    let (is_daily, mut has_new_damage) = (is_check_due(&list, now), false);
    if is_daily || is_damaged || list.backups.iter().any(|backup| backup.is_damaged) {
        has_new_damage = check(leader, &repository, &mut list, is_damaged).await?;
    }
    adopt(&mut list.backups, worker.list(&repository).await?);
    let volumes = cluster.volumes().await?;
    let mut outdated = if list.orphaned.is_none() { outdated(&list.backups, keep) } else { Vec::new() };
    outdated.retain(|backup| !awaited(&volumes, &id).any(|prefix| !prefix.is_empty() && backup.starts_with(prefix)));
    list.backups.retain(|backup| !outdated.contains(&backup.snapshot.id));
    list.checked = if is_daily { Some(now) } else { list.checked };
    catalog.save(&list).await?;
    if let Some(volume) = volumes.iter().find(|volume| volume.repository() == id) {
        report(leader, volume, &list, has_new_damage).await?;
    }
    if !outdated.is_empty() {
        tracing::info!(volume = id.volume, ?outdated, "removing backups, because there are newer good ones");
        worker.forget(&repository, outdated).await?;
    }
    if is_daily && list.backups.iter().all(|backup| !backup.is_damaged) {
        worker.prune(&repository, PRUNE_GRACE).await?;
    }
    Ok(Duration::ZERO)
}

/// Notes when a repository has lost its volume and its claim, and removes it much later. Returns true if it is gone.
pub(crate) async fn remove_if_abandoned(
    cluster: &Cluster,
    catalog: &Catalog,
    list: &mut RepositoryInfo,
) -> Result<bool> {
    let id = &list.id;
    let (volumes, now) = (cluster.volumes().await?, cluster.clock.now());
    let claim = cluster.get::<PersistentVolumeClaim>(&id.namespace, &id.claim).await?;
    let is_needed = volumes.iter().any(|volume| volume.name == id.volume)
        || claim.is_some_and(|claim| ["", id.volume.as_str()].contains(&text(&claim, "spec.volumeName")))
        || awaited(&volumes, id).next().is_some();
    // The previous check must have seen the time run out too, so that one wrong clock reading removes nothing.
    let seen = list.checked.map(|checked| checked.min(now));
    list.orphaned = (!is_needed).then(|| list.orphaned.unwrap_or(now));
    let is_over = list.orphaned.zip(seen).is_some_and(|(since, seen)| seen.duration_since(since) >= ORPHAN_RETENTION);
    if is_over {
        tracing::info!(?id, "removing the backups of a volume that was deleted 30 days ago");
        catalog.remove(id).await?;
    }
    Ok(is_over)
}

/// Returns the beginning of each ID that a pending fill needs from a repository. It is empty for the newest backup.
fn awaited<'a>(volumes: &'a [Volume], id: &'a RepositoryId) -> impl Iterator<Item = &'a str> {
    volumes.iter().filter_map(move |volume| match &volume.fill.as_ref()?.source {
        Source::Backup { repository, id: backup } if repository == id => Some(backup.as_str()),
        Source::NamedBackup(name) if volume.namespace == id.namespace => {
            let (claim, prefix) = name.split_once('@').unwrap_or((name, ""));
            (claim == id.claim).then_some(prefix)
        }
        _ => None,
    })
}

/// Marks the backups that cannot be restored. Returns true if there are new ones among them.
async fn check(leader: &Leader, repository: &Repository, list: &mut RepositoryInfo, reads_all: bool) -> Result<bool> {
    let index = u32::try_from(day_of(leader.cluster.clock.now())).unwrap_or_default();
    let subset = if reads_all { Subset::ALL } else { Subset { index, count: CHECK_SHARES } };
    let mut report = leader.worker.check(repository, subset).await?;
    if !reads_all && !report.damaged_files.is_empty() {
        report = leader.worker.check(repository, Subset::ALL).await?;
    }
    let (files, mut has_new_damage) = (repository.storage.list("snapshots").await?, false);
    for backup in &mut list.backups {
        let id = &backup.snapshot.id;
        let is_damaged = report.damaged_snapshots.contains(id) || !files.iter().any(|(path, _)| path.ends_with(id));
        has_new_damage |= is_damaged && !backup.is_damaged;
        backup.is_damaged = is_damaged;
    }
    Ok(has_new_damage)
}

/// Updates a volume's status. After damage, it requests a backup, which stores the lost data again.
async fn report(leader: &Leader, volume: &Volume, list: &RepositoryInfo, has_new_damage: bool) -> Result<()> {
    let cluster = &leader.cluster;
    let change = |volume: &mut Volume| {
        show_backups(volume, list);
        if has_new_damage && volume.fill.is_none() && is_protected(cluster, volume) {
            volume.backup_request.get_or_insert_with(|| cluster.clock.now().to_string());
        }
    };
    if has_new_damage {
        leader.record(volume, true, "BackupDamaged", "The backup target has lost data of this volume".into());
    }
    cluster.update(&volume.name, &change).await.map(drop)
}

/// Adds the snapshots whose result no leader has recorded. They go last and do not count as good, so that a node cannot
/// displace real backups with them.
fn adopt(backups: &mut Vec<Backup>, mut snapshots: Vec<Snapshot>) {
    snapshots.retain(|snapshot| is_id(&snapshot.id) && backups.iter().all(|known| known.snapshot.id != snapshot.id));
    for Snapshot { id, time, files, bytes, .. } in snapshots.into_iter().rev().take(MAX_ADOPTED) {
        let inconsistent = Some("its result was not recorded".to_owned());
        let snapshot = SavedSnapshot { id, files, bytes, inconsistent, ..SavedSnapshot::default() };
        let time = Timestamp::from_millisecond(time).unwrap_or_default();
        backups.push(Backup { time, snapshot, ..Backup::default() });
    }
}

/// Returns the IDs of the backups to remove. The newest `keep` stay, and so does the last good one of each of `keep`
/// days: neither a burst of backups nor a series of flawed ones removes those. If there is no good one, the undamaged
/// ones take their place.
fn outdated(backups: &[Backup], keep: usize) -> Vec<String> {
    let (has_good, mut days, mut ids) = (backups.iter().any(Backup::is_good), BTreeSet::new(), Vec::new());
    for (index, backup) in backups.iter().enumerate() {
        let is_usable = if has_good { backup.is_good() } else { !backup.is_damaged };
        let stands_for_day = is_usable && days.len() < keep && days.insert(day_of(backup.time));
        if index >= keep && !stands_for_day {
            ids.push(backup.snapshot.id.clone());
        }
    }
    ids
}

fn day_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(DAY.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_keeps_the_newest_backups_and_good_ones_of_earlier_days() {
        // Each word is a day, followed by g (good), s (skipped a file) or d (damaged).
        for (history, removed) in [
            ("9g 8g 7g", "2"),
            ("9g 9g 9g 9g 8g 8g 7g", "2 3 5 6"),
            ("9s 8s 7s 1g", "2"),
            ("9d 8d 7d 6s", "2"),
            ("1g 9g 8g", "2"),
        ] {
            let backup = |(index, word): (usize, &str)| Backup {
                time: Timestamp::from_second(word[..1].parse::<i64>().unwrap() * DAY.as_secs()).unwrap(),
                snapshot: SavedSnapshot {
                    id: index.to_string(),
                    skipped: word.ends_with('s').into(),
                    ..SavedSnapshot::default()
                },
                is_damaged: word.ends_with('d'),
                companions: Vec::new(),
            };
            let backups: Vec<Backup> = history.split(' ').enumerate().map(backup).collect();
            assert_eq!(outdated(&backups, 2).join(" "), removed, "{history}");
        }
    }
}
