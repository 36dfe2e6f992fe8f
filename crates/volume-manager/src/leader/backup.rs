//! Backs volumes up, on the schedule and on request.

use super::Leader;
use super::tasks::{Task, Tasks, repository_slot, volume_slot};
use crate::catalog::{Catalog, describe};
use crate::claims::{Record, has_opted_out};
use crate::cluster::Cluster;
use crate::jobs::{Meter, clean, explain};
use crate::repository::{Access, is_id};
use anyhow::{Context, Result, bail, ensure};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kybern_volume_api::job::{Job, Outcome, SavedSnapshot, VolumeRepository};
use kybern_volume_api::request::RepositoryInfo;
use kybern_volume_api::volume::{Backup, Volume};
use std::sync::Arc;
use std::time::Duration;

/// The age at which a volume gets its first backup, unless the schedule is earlier.
const FIRST_BACKUP_AGE: SignedDuration = SignedDuration::from_mins(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// All data passes through the leader, which holds one file in memory for each backup.
const CONCURRENT_BACKUPS: usize = 4;
const MAX_SKIPPED_EXAMPLES: usize = 3;

pub(super) fn start(leader: &Arc<Leader>, volumes: &[Volume], tasks: &mut Tasks) {
    let cluster = &leader.cluster;
    let (now, mut waiting) = (cluster.clock.now(), Vec::new());
    for volume in volumes.iter().filter(|volume| is_settled(volume)) {
        let due = due_time(cluster, volume);
        let is_waiting = volume.backup_request.is_some() || due.is_some_and(|due| due <= now);
        if due != volume.status.backup_due || (!is_waiting && volume.status.progress.is_some()) {
            let slots = vec![volume_slot(&volume.name), ("schedule".into(), 16)];
            let task = Task { name: format!("schedule {}", volume.name), slots, max_backoff: MAX_BACKOFF };
            tasks.start(task, Box::pin(publish_due_time(leader.clone(), volume.name.clone())));
        }
        waiting.extend(is_waiting.then_some(volume));
    }
    // The oldest backup goes first, so that one tenant's requests cannot starve the others.
    waiting.sort_by_key(|volume| volume.status.last_backup.as_ref().map(|backup| backup.time));
    for volume in waiting {
        let name = format!("back up {} {}", volume.name, volume.backup_request.as_deref().unwrap_or("on schedule"));
        let slots = vec![(format!("backup {}", volume.node), 1), ("backup".into(), CONCURRENT_BACKUPS)];
        let mut task = Task { name, slots, max_backoff: MAX_BACKOFF };
        if !tasks.may_start(&task) {
            continue;
        }
        let mut group = cluster.group_of(volume, volumes);
        group.retain(|other| is_settled(other) && (other.backup_request.is_some() || is_protected(cluster, other)));
        task.slots.extend(group.iter().flat_map(|volume| [volume_slot(&volume.name), repository_slot(&volume.name)]));
        tasks.start(task, Box::pin(run(leader.clone(), group.into_iter().map(|volume| volume.name).collect())));
    }
}

fn is_settled(volume: &Volume) -> bool {
    !volume.node.is_empty() && volume.fill.is_none() && volume.moving.is_none()
}

pub(super) fn is_protected(cluster: &Cluster, volume: &Volume) -> bool {
    let is_wanted = |claim: kybern_json::Value| !has_opted_out(&claim) && !crate::claims::is_ephemeral(&claim);
    volume.is_used && cluster.cached_claim(volume).is_some_and(is_wanted)
}

fn due_time(cluster: &Cluster, volume: &Volume) -> Option<Timestamp> {
    let schedule = cluster.backups.as_ref()?.schedule.as_ref().filter(|_| is_protected(cluster, volume))?;
    let now = cluster.clock.now();
    let last = volume.status.last_backup.as_ref().map(|backup| backup.time);
    if let Some(last) = last.filter(|last| *last <= now) {
        return schedule.next(last, &TimeZone::UTC);
    }
    // A volume that is older than the target is due from now on. So is any volume after the clock was set back.
    let first = volume.created.checked_add(FIRST_BACKUP_AGE).ok()?.min(schedule.next(volume.created, &TimeZone::UTC)?);
    let is_new = last.is_none() && (volume.created..first).contains(&now);
    Some(if is_new { first } else { volume.status.backup_due.map_or(now, |due| due.min(now)) })
}

async fn publish_due_time(leader: Arc<Leader>, name: String) -> Result<Duration> {
    let change = |volume: &mut Volume| {
        let was_scheduled = volume.status.backup_due.is_some();
        volume.status.backup_due = due_time(&leader.cluster, volume);
        volume.status.progress = None;
        if was_scheduled && volume.status.backup_due.is_none() {
            volume.status.backup_error = None;
        }
    };
    leader.cluster.update(&name, &change).await.map(|_| Duration::ZERO)
}

async fn run(leader: Arc<Leader>, names: Vec<String>) -> Result<Duration> {
    let (cluster, mut volumes) = (&leader.cluster, Vec::new());
    for name in &names {
        volumes.extend(cluster.volume(name).await?);
    }
    let is_due = |v: &Volume| due_time(cluster, v).is_some_and(|due| due <= cluster.clock.now());
    let is_wanted = volumes.iter().any(|volume| volume.backup_request.is_some() || is_due(volume));
    if !is_wanted || !volumes.iter().all(|volume| is_settled(volume) && volume.node == volumes[0].node) {
        return Ok(Duration::ZERO);
    }
    let result = back_up(&leader, &volumes).await;
    for (index, volume) in volumes.iter().enumerate() {
        let change = |current: &mut Volume| {
            current.backup_request.take_if(|request| Some(&*request) == volume.backup_request.as_ref());
            current.status.progress = None;
            current.status.backup_error = result.as_ref().err().map(explain);
            if let Ok(lists) = &result {
                show_backups(current, &lists[index]);
            }
            current.status.backup_due = due_time(cluster, current);
        };
        cluster.update(&volume.name, &change).await?;
        if let Err(error) = &result {
            leader.note_damage(volume.repository(), error);
            leader.record(volume, true, "BackupFailed", explain(error));
        }
    }
    result.map(|_| Duration::ZERO)
}

/// Copies the facts about a volume's newest backups to its status.
pub(super) fn show_backups(volume: &mut Volume, list: &RepositoryInfo) {
    volume.status.last_backup = list.backups.first().cloned();
    volume.status.last_good_backup = list.backups.iter().find(|backup| backup.is_good()).map(|backup| backup.time);
}

/// Backs up volumes of one node, and returns the new list of backups for each.
async fn back_up(leader: &Leader, volumes: &[Volume]) -> Result<Vec<RepositoryInfo>> {
    let (cluster, node) = (&leader.cluster, &volumes[0].node);
    let catalog = cluster.catalog().await?;
    let (mut lists, mut storages, mut parts) = (Vec::new(), Vec::new(), Vec::new());
    for volume in volumes {
        lists.push(current_list(cluster, &catalog, volume).await?);
        let repository = catalog.open(&volume.repository(), Access::Append)?;
        storages.push(repository.storage);
        parts.push(VolumeRepository { volume: volume.to_ref(), password: repository.password });
    }
    let (time, job, meter) = (cluster.clock.now(), Job::Backup(parts), Meter::default());
    let work = Box::pin(cluster.run_with_repositories(node, &job, &storages, &meter));
    let snapshots = match leader.track(volumes, "backing up", &meter, work).await? {
        Outcome::Saved(snapshots) if snapshots.len() == volumes.len() => snapshots,
        _ => bail!("node {node} did not report a snapshot for each volume"),
    };
    for (index, snapshot) in snapshots.into_iter().enumerate() {
        let (list, volume) = (&mut lists[index], &volumes[index]);
        let is_new = is_id(&snapshot.id) && list.backups.iter().all(|old| old.snapshot.id != snapshot.id);
        ensure!(is_new, "node {node} did not report a new snapshot");
        let stored = storages[index].read(&format!("snapshots/{}", snapshot.id), None).await;
        stored.context("cannot read the new snapshot")?;
        let companions = volumes.iter().filter(|other| other.name != volume.name).map(Volume::repository).collect();
        let backup = Backup { time, snapshot: cleaned(snapshot), is_damaged: false, companions };
        list.backups.insert(0, backup.clone());
        catalog.save(list).await?;
        leader.request_upkeep(volume.repository(), false);
        leader.record(volume, !backup.is_good(), "BackedUp", format!("Saved {}", describe(&backup)));
    }
    Ok(lists)
}

async fn current_list(cluster: &Cluster, catalog: &Catalog, volume: &Volume) -> Result<RepositoryInfo> {
    let claim = cluster.claim(volume).await?.context("the volume has no claim")?;
    let stored = catalog.load(&volume.repository()).await?.unwrap_or_default();
    Ok(RepositoryInfo {
        id: volume.repository(),
        namespace_uid: cluster.namespace_uid(&volume.namespace).context("the namespace was deleted")?,
        manifest: Record::new(volume, &claim).manifest,
        orphaned: None,
        ..stored
    })
}

fn cleaned(snapshot: SavedSnapshot) -> SavedSnapshot {
    SavedSnapshot {
        inconsistent: snapshot.inconsistent.as_deref().map(clean),
        skipped_examples: snapshot.skipped_examples.iter().take(MAX_SKIPPED_EXAMPLES).map(|text| clean(text)).collect(),
        ..snapshot
    }
}
