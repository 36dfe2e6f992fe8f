//! Puts files into volumes: from a backup, from another claim, or from a node's trash.
//!
//! A volume without a node matches all nodes, so the scheduler places its pod by the usual rules. The volume then goes
//! to that pod's node. No node mounts it before its annotation names that node, which is the last step.

use super::Leader;
use super::tasks::{Task, Tasks, volume_slot};
use crate::catalog::{check_name, choose, describe, passed_over};
use crate::claims::{has_opted_out, is_ephemeral};
use crate::jobs::{Meter, explain};
use crate::repository::Access;
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kybern_api::tree::text;
use kybern_json::Value;
use kybern_volume_api::job::{Job, SendMode, VolumeRepository};
use kybern_volume_api::volume::{Fill, IF_NO_BACKUP, Source, Volume, annotation};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which a volume without a node looks for a pod.
const POD_INTERVAL: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(120);
const FILLS_PER_NODE: usize = 2;
const CONCURRENT_FILLS: usize = 8;

pub(super) fn start(leader: &Arc<Leader>, volumes: &[Volume], tasks: &mut Tasks) {
    for volume in volumes {
        let Some(fill) = &volume.fill else { continue };
        let mut slots = vec![volume_slot(&volume.name)];
        if let Some(node) = fill.node.as_ref().filter(|_| fill.source != Source::Trash) {
            slots.extend([(format!("fill {node}"), FILLS_PER_NODE), ("fill".into(), CONCURRENT_FILLS)]);
        }
        // A change to the claim may be the remedy for a failure, so it ends the delay.
        let claim = leader.cluster.cached_claim(volume).unwrap_or_default();
        let name = format!("fill {} {}", volume.name, text(&claim, "metadata.resourceVersion"));
        tasks.start(Task { name, slots, max_backoff: MAX_BACKOFF }, Box::pin(run(leader.clone(), volume.name.clone())));
    }
}

async fn run(leader: Arc<Leader>, name: String) -> Result<Duration> {
    let Some(volume) = leader.cluster.volume(&name).await? else { return Ok(Duration::ZERO) };
    let Some(fill) = &volume.fill else { return Ok(Duration::ZERO) };
    let result = Filler { leader: &leader, volume: &volume, fill }.step().await;
    if let Err(error) = &result {
        let change = |volume: &mut Volume| {
            volume.status.fill_error = volume.fill.as_ref().map(|_| explain(error));
            volume.status.progress = None;
        };
        leader.cluster.update(&name, &change).await?;
        leader.record(&volume, true, "FillFailed", explain(error));
    }
    result
}

struct Filler<'a> {
    leader: &'a Leader,
    volume: &'a Volume,
    fill: &'a Fill,
}

impl Filler<'_> {
    async fn step(&self) -> Result<Duration> {
        let (cluster, volume) = (&self.leader.cluster, self.volume);
        let Some(claim) = cluster.claim(volume).await? else { return self.give_up().await };
        let pods = cluster.consumers(from_ref(volume));
        if let Source::LostNode(old) = &self.fill.source {
            // Once a restore is under way elsewhere, the pod's other volumes may already be there.
            let may_return = self.fill.node.as_ref().is_none_or(|node| node == old)
                || (volume.status.fill_error.is_some() && !self.has_companion_elsewhere(old).await?);
            if !cluster.is_ready(old) && self.fill.node.as_ref() != Some(old) {
                for pod in &pods {
                    if !old.is_empty() && pod.node() == old {
                        cluster.replace(pod).await?;
                    }
                }
            } else if may_return && cluster.node(old).is_some() && cluster.has_directory(old, &volume.name).await? {
                if self.fill.node.as_ref() != Some(old) {
                    return self.place(Some(old)).await;
                }
                return self.finish(old, Some("the files that the node still had".into())).await;
            }
        }
        let Some(node) = &self.fill.node else {
            let pod = pods.iter().find(|pod| !pod.is_terminating() && cluster.is_ready(pod.node()));
            let Some(pod) = pod else { return Ok(POD_INTERVAL) };
            return self.place(Some(pod.node())).await;
        };
        if self.fill.source != Source::Trash && cluster.get::<Node>("", node).await?.is_none() {
            return self.place(None).await;
        }
        let origin = match &self.fill.source {
            Source::Trash => {
                cluster.order(node, &Job::Undelete(volume.to_ref())).await.map(|_| Some("the trash".into()))
            }
            Source::Claim(name) => self.clone_claim(node, name).await,
            _ => self.restore(node, &claim).await,
        };
        self.finish(node, origin?).await
    }

    /// Returns true if another volume of this one's pods has left the node `old`.
    async fn has_companion_elsewhere(&self, old: &str) -> Result<bool> {
        let (cluster, volume) = (&self.leader.cluster, self.volume);
        let all = cluster.volumes().await?;
        let pods = cluster.consumers(from_ref(volume));
        // The last backup names the companions even while no pod exists.
        let is_companion = |other: &Volume| {
            pods.iter().any(|pod| pod.claims.contains(&other.claim))
                || volume.status.last_backup.as_ref().is_some_and(|last| last.companions.contains(&other.repository()))
        };
        let mut others = all.iter().filter(|other| other.namespace == volume.namespace && other.name != volume.name);
        Ok(others.any(|other| {
            is_companion(other)
                && has_left(other, old)
                && cluster.cached_claim(other).is_some_and(|claim| !is_ephemeral(&claim))
        }))
    }

    async fn place(&self, node: Option<&str>) -> Result<Duration> {
        let fill = Fill { node: node.map(str::to_owned), ..self.fill.clone() };
        self.leader.advance(self.volume, &|volume| volume.fill = Some(fill.clone())).await.map(|_| Duration::ZERO)
    }

    /// Lets pods use the volume. Without an `origin`, the node creates an empty directory for the first of them.
    async fn finish(&self, node: &str, origin: Option<String>) -> Result<Duration> {
        self.leader.cluster.replace_misplaced(from_ref(self.volume), node).await?;
        self.assign(node, origin.is_some()).await?;
        let message = match &origin {
            Some(origin) => format!("Filled the volume on node {node} from {origin}"),
            None => format!("The volume starts empty on node {node}, because there is nothing to fill it from"),
        };
        self.leader.record(self.volume, origin.is_none(), "Filled", message);
        Ok(Duration::ZERO)
    }

    async fn assign(&self, node: &str, has_files: bool) -> Result<()> {
        let change = |volume: &mut Volume| {
            (volume.node, volume.is_used, volume.fill) = (node.to_owned(), has_files, None);
            (volume.status.fill_error, volume.status.progress) = (None, None);
        };
        self.leader.advance(self.volume, &change).await.map(drop)
    }

    /// Hands a volume without a claim to the provisioner for deletion. A retained volume waits for another claim.
    async fn give_up(&self) -> Result<Duration> {
        let cluster = &self.leader.cluster;
        let object = cluster.get::<PersistentVolume>("", &self.volume.name).await?.unwrap_or_default();
        if self.volume.claim_uid.is_empty() || text(&object, "spec.persistentVolumeReclaimPolicy") != "Delete" {
            return Ok(MAX_BACKOFF);
        }
        let node = self.fill.node.as_deref().unwrap_or_default();
        if !node.is_empty()
            && let Err(error) = cluster.order(node, &Job::Abort(self.volume.to_ref())).await
        {
            tracing::warn!(volume = self.volume.name, "cannot remove an unfinished copy: {error:#}");
        }
        self.assign(node, true).await.map(|()| Duration::ZERO)
    }

    async fn clone_claim(&self, node: &str, name: &str) -> Result<Option<String>> {
        let (cluster, volume) = (&self.leader.cluster, self.volume);
        check_name(name)?;
        let claim = cluster.get::<PersistentVolumeClaim>(&volume.namespace, name).await?;
        let claim = claim.with_context(|| format!("there is no claim {name} to copy"))?;
        // A tenant can name any volume in a claim, so only the volume's own reference counts.
        let source = cluster.volume(text(&claim, "spec.volumeName")).await?;
        let source = source.filter(|source| source.claim_uid == text(&claim, "metadata.uid"));
        let source = source.with_context(|| format!("the claim {name} is not bound to a local-path volume"))?;
        ensure!(!source.node.is_empty(), "the claim {name} is being filled or moved");
        ensure!(source.requested_bytes <= volume.requested_bytes, "the claim requests less storage than {name} has");
        if !source.is_used && !cluster.has_directory(&source.node, &source.name).await? {
            return Ok(None);
        }
        let send = Job::Send { volume: source.to_ref(), mode: SendMode::Frozen };
        let (receive, meter) = (Job::Receive { volume: volume.to_ref(), commit: true }, Meter::default());
        let work = Box::pin(cluster.copy((&source.node, send), (node, receive), &meter));
        self.leader.track(from_ref(volume), "copying", &meter, work).await?;
        Ok(Some(format!("the claim {name}")))
    }

    async fn restore(&self, node: &str, claim: &Value) -> Result<Option<String>> {
        let (cluster, volume) = (&self.leader.cluster, self.volume);
        let catalog = cluster.catalog().await?;
        let mut may_be_empty = annotation(claim, IF_NO_BACKUP) == Some("empty");
        let (lists, prefix) = match &self.fill.source {
            Source::Backup { repository, id } => (Vec::from_iter(catalog.load(repository).await?), Some(id.as_str())),
            Source::NamedBackup(name) => {
                let (name, prefix) = name.split_once('@').map_or((name.as_str(), None), |(name, id)| (name, Some(id)));
                check_name(name)?;
                let mut lists = catalog.repositories(&volume.namespace, name).await?;
                let (has_any, uid) = (!lists.is_empty(), cluster.namespace_uid(&volume.namespace));
                lists.retain(|list| Some(&list.namespace_uid) == uid.as_ref());
                ensure!(
                    !has_any || !lists.is_empty(),
                    "the backups of {name} belong to an earlier namespace with this name; an administrator can restore \
                     them with `kybern volume restore`"
                );
                (lists, prefix)
            }
            _ => {
                may_be_empty |= !volume.is_used || has_opted_out(claim) || is_ephemeral(claim);
                (Vec::from_iter(catalog.load(&volume.repository()).await?), None)
            }
        };
        let Some((list, backup)) = choose(&lists, &catalog.companions(&lists, prefix).await?, prefix)? else {
            ensure!(
                may_be_empty,
                "there is no backup; to start without data, annotate the claim with {IF_NO_BACKUP}=empty"
            );
            return Ok(None);
        };
        let repository = catalog.open(&list.id, Access::Read)?;
        let target = VolumeRepository { volume: volume.to_ref(), password: repository.password };
        let (job, meter) = (Job::Restore { target, snapshot: backup.snapshot.id.clone() }, Meter::default());
        let work = Box::pin(cluster.run_with_repositories(node, &job, from_ref(&repository.storage), &meter));
        let result = self.leader.track(from_ref(volume), "restoring", &meter, work).await;
        result.inspect_err(|error| self.leader.note_damage(list.id.clone(), error))?;
        if let Some(note) = passed_over(&lists, backup).filter(|_| prefix.is_none()) {
            self.leader.record(volume, true, "OlderBackupRestored", format!("Restored {}; {note}", describe(backup)));
        }
        Ok(Some(describe(backup)))
    }
}

/// Returns true if a volume is, or is being filled, on another node than `old`. A failed recovery can still return.
fn has_left(volume: &Volume, old: &str) -> bool {
    let Some(fill) = &volume.fill else { return volume.data_node() != old };
    let has_failed = volume.status.fill_error.is_some() && volume.status.progress.is_none();
    let can_return = has_failed && matches!(&fill.source, Source::LostNode(node) if node == old);
    !can_return && fill.node.as_deref().is_some_and(|node| node != old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_companion_has_left_unless_its_recovery_has_failed_too() {
        let mut volume = Volume { node: "old".into(), ..Volume::default() };
        assert!(!has_left(&volume, "old"));
        assert!(has_left(&volume, "other"));
        volume.refill_on(Some("new".into()));
        assert!(has_left(&volume, "old"));
        volume.status.fill_error = Some("no target".into());
        assert!(!has_left(&volume, "old"));
        volume.status.progress = Some(Default::default());
        assert!(has_left(&volume, "old"));
    }
}
