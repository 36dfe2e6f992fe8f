//! Produces one history (a record of what clients observed): runs a cluster with clients, and injects one kind of fault
//! several times.

use super::cluster::Cluster;
use super::member::{Command, Status};
use crate::consensus::types::MemberId;
use crate::model::Revision;
use crate::store::Error;
use crate::testing::histories::{Failure, History, Response, Session, Summary, check};
use nix::sys::signal::Signal;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

const MEMBER_COUNT: usize = 3;
const CLIENT_COUNT: usize = 8;

/// Number of times that the fault is injected.
const ROUNDS: usize = 3;

/// Longest pause between two requests of a client.
const MAX_CLIENT_PAUSE: Duration = Duration::from_millis(10);

/// A history with fewer acknowledged writes than this is inconclusive.
const MIN_WRITES: usize = 100;

/// Maximum number of checks, at most a second apart, of whether the other members have purged entries that a
/// partitioned member needs. On a busy machine, the clients take a long time to fill a log.
const MAX_PURGE_CHECKS: usize = 100;

/// Free space left on a full disk, in bytes: less than the store wants to keep free, but enough for its log.
const FULL_DISK_FREE_BYTES: u64 = 25 << 20;
/// Tells [`partition`] to drop both the packets to a member and the packets from it.
const BOTH_DIRECTIONS: (bool, bool) = (true, true);

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    KillAll,
    Pause,
    Partition,
    OneWayPartition,
    LeaderIsolated,
    SlowSync,
    FailedSync,
    FullDisk,
    PowerLoss,
    PowerLossOfMajority,
    MemberReplaced,
    SnapshotCatchUp,
}

pub(super) const ALL_FAULTS: [Fault; 13] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::LeaderIsolated,
    Fault::Pause,
    Fault::SnapshotCatchUp,
    Fault::PowerLossOfMajority,
    Fault::OneWayPartition,
    Fault::FailedSync,
    Fault::MemberReplaced,
    Fault::KillAll,
    Fault::Partition,
    Fault::SlowSync,
    Fault::FullDisk,
];

/// The outcome of recording and checking one history.
pub(super) struct Outcome {
    /// Number of times that the fault took effect.
    pub(super) injected_faults: usize,
    pub(super) result: Result<Summary, Failure>,
    /// If the history failed its check: the directory that holds the members' data and logs.
    pub(super) report: Option<PathBuf>,
}

/// Records a history with the given fault, and checks it.
pub(super) async fn run(fault: Fault, seed: u64) -> Outcome {
    let mut cluster = Cluster::new(seed);
    let mut injected_faults = 0;
    let (history, result) = match record_history(&mut cluster, fault, &mut injected_faults).await {
        Ok(history) => {
            let result = check(&history).and_then(|summary| require_conclusive(summary, injected_faults));
            (history, result)
        }
        Err(reason) => (History::default(), Err(Failure::Violations(vec![reason]))),
    };
    let report = matches!(result, Err(Failure::Violations(_))).then(|| save_report(cluster, fault, seed, &history));
    Outcome { injected_faults, result, report }
}

/// Fails if the fault never took effect or there were too few writes: such a history proves nothing.
fn require_conclusive(summary: Summary, injected_faults: usize) -> Result<Summary, Failure> {
    match (injected_faults, summary.writes) {
        (0, _) => Err(Failure::Inconclusive("the fault did not happen".to_owned())),
        (_, writes) if writes < MIN_WRITES => Err(Failure::Inconclusive(format!("there were only {writes} writes"))),
        _ => Ok(summary),
    }
}

async fn record_history(cluster: &mut Cluster, fault: Fault, injected_faults: &mut usize) -> Result<History, String> {
    for _ in 0..MEMBER_COUNT {
        cluster.add(fault == Fault::FullDisk).await?;
    }
    let (find_members, members) = (cluster.find_members(), cluster.ids());
    let session = Session::start(find_members, &members, (CLIENT_COUNT, MAX_CLIENT_PAUSE), &mut cluster.random);
    for _ in 0..ROUNDS {
        sleep_up_to(cluster, 500).await;
        let operations_before = session.recorder.history().operations.len();
        *injected_faults += usize::from(inject(cluster, fault).await?);
        cluster.recover().await?;
        if fault == Fault::FullDisk {
            let operations = session.recorder.history().operations;
            let is_refused =
                |response: &Option<Response>| matches!(response, Some(Response::Written(Err(Error::NoSpace))));
            *injected_faults +=
                usize::from(operations[operations_before..].iter().any(|operation| is_refused(&operation.response)));
        }
    }
    let (history, last_revision) = session.finish().await?;
    cluster.wait_for_identical_data(last_revision).await?;
    Ok(history)
}

/// Sleeps for a random time between half of `max_millis` and `max_millis`.
async fn sleep_up_to(cluster: &mut Cluster, max_millis: usize) {
    let millis = max_millis / 2 + cluster.random.below(max_millis / 2 + 1);
    tokio::time::sleep(Duration::from_millis(millis as u64)).await;
}

/// Injects a fault once. Returns true if it took effect. The caller must restart any members that were stopped.
async fn inject(cluster: &mut Cluster, fault: Fault) -> Result<bool, String> {
    let ids = cluster.ids();
    let leader = cluster.leader().await.unwrap_or(ids[0]);
    let victim = if cluster.random.one_in(2) { leader } else { *cluster.random.choose(&ids) };
    let others: Vec<MemberId> = ids.iter().copied().filter(|id| *id != victim).collect();
    match fault {
        Fault::Kill => {
            cluster.kill(victim);
            sleep_up_to(cluster, 2_000).await;
        }
        Fault::KillAll => ids.iter().for_each(|id| cluster.kill(*id)),
        Fault::Pause => {
            cluster.signal(victim, Signal::SIGSTOP);
            sleep_up_to(cluster, 4_000).await;
            cluster.signal(victim, Signal::SIGCONT);
        }
        Fault::Partition => return Ok(partition(cluster, victim, &others, BOTH_DIRECTIONS, 4_000).await),
        Fault::LeaderIsolated => {
            let others: Vec<MemberId> = ids.iter().copied().filter(|id| *id != leader).collect();
            return Ok(partition(cluster, leader, &others, BOTH_DIRECTIONS, 4_000).await);
        }
        Fault::OneWayPartition => {
            let blocks_incoming = cluster.random.one_in(2);
            return Ok(partition(cluster, victim, &others, (blocks_incoming, !blocks_incoming), 4_000).await);
        }
        Fault::SlowSync => {
            let delay_millis = 50 + cluster.random.below(400) as u64;
            let slow_response: Option<()> = cluster.remote(victim).send(&Command::SlowSyncs(delay_millis)).await;
            sleep_up_to(cluster, 4_000).await;
            let reset_response: Option<()> = cluster.remote(victim).send(&Command::SlowSyncs(0)).await;
            return Ok(slow_response.and(reset_response).is_some());
        }
        Fault::FailedSync => {
            let _: Option<()> = cluster.remote(victim).send(&Command::FailSyncs).await;
            if !cluster.wait_for_abort(victim).await {
                return Err(format!("member {victim} kept running after a failed sync"));
            }
        }
        Fault::FullDisk => {
            fill_disks(cluster, &ids[..2]).await?;
            // Whether this fault took effect is decided by the caller, which looks for refused writes.
            return Ok(false);
        }
        Fault::PowerLoss => return Ok(cluster.power_off(&[victim]) > 0),
        Fault::PowerLossOfMajority => {
            let victims = if cluster.random.one_in(2) { ids } else { others };
            return Ok(cluster.power_off(&victims) > 0);
        }
        Fault::MemberReplaced => {
            let has_small_disk = false;
            cluster.add(has_small_disk).await?;
            return Ok(cluster.remove(victim).await);
        }
        Fault::SnapshotCatchUp => return force_snapshot(cluster, victim, &others).await,
    }
    Ok(true)
}

/// Drops the packets to a member (`from_others`), from it (`to_others`), or both, for up to `max_millis`. Returns true
/// if any packets were dropped.
async fn partition(
    cluster: &mut Cluster,
    victim: MemberId,
    others: &[MemberId],
    (from_others, to_others): (bool, bool),
    max_millis: usize,
) -> bool {
    for other in others {
        if from_others {
            cluster.hosts.cut(*other, victim);
        }
        if to_others {
            cluster.hosts.cut(victim, *other);
        }
    }
    sleep_up_to(cluster, max_millis).await;
    others.iter().chain([&victim]).map(|id| cluster.hosts.heal(*id)).sum::<u64>() > 0
}

/// Partitions a member until the others have purged their logs. Returns true if it then received a snapshot.
async fn force_snapshot(cluster: &mut Cluster, victim: MemberId, others: &[MemberId]) -> Result<bool, String> {
    let oldest_before = oldest_revision(cluster, victim).await;
    for other in others {
        cluster.hosts.cut(*other, victim);
        cluster.hosts.cut(victim, *other);
    }
    for _ in 0..MAX_PURGE_CHECKS {
        sleep_up_to(cluster, 1_000).await;
        if needs_snapshot(cluster, victim, others).await {
            break;
        }
    }
    for id in others.iter().chain([&victim]) {
        cluster.hosts.heal(*id);
    }
    cluster.recover().await?;
    sleep_up_to(cluster, 3_000).await;
    Ok(oldest_revision(cluster, victim).await > oldest_before)
}

/// Returns true if all other members have purged entries that the victim does not have.
async fn needs_snapshot(cluster: &Cluster, victim: MemberId, others: &[MemberId]) -> bool {
    let log_range = async |id| cluster.remote(id).send::<(Option<u64>, Option<u64>)>(&Command::LogRange).await;
    let Some((_, last)) = log_range(victim).await else { return false };
    for other in others {
        if log_range(*other).await.is_none_or(|(purged, _)| purged <= last) {
            return false;
        }
    }
    true
}

/// Returns the oldest revision from which a watch can start on a member. In these tests, it only advances when the
/// member installs a snapshot.
async fn oldest_revision(cluster: &Cluster, id: MemberId) -> Option<Revision> {
    let status: Status = cluster.remote(id).send(&Command::Status).await?;
    Some(status.oldest)
}

/// Fills the disks of some members for a while.
async fn fill_disks(cluster: &mut Cluster, ids: &[MemberId]) -> Result<(), String> {
    let files: Vec<PathBuf> =
        ids.iter().map(|id| cluster.directory.path().join(format!("{id}.disk")).join("filler")).collect();
    for path in &files {
        let usage =
            crate::disk::disk_space::disk_usage(path.parent().unwrap_or(path)).map_err(|error| error.to_string())?;
        let size = usage.available.saturating_sub(FULL_DISK_FREE_BYTES).to_string();
        super::hosts::run("fallocate", &["--length", &size, &path.to_string_lossy()]);
    }
    sleep_up_to(cluster, 5_000).await;
    files.iter().try_for_each(std::fs::remove_file).map_err(|error| error.to_string())
}

/// Saves the data of a failed history. Returns the report directory.
fn save_report(mut cluster: Cluster, fault: Fault, seed: u64, history: &History) -> PathBuf {
    let reports = std::env::var_os("KYBERN_REPORTS").map_or_else(std::env::temp_dir, PathBuf::from);
    let report = reports.join(format!("kybern-history-{fault:?}-{seed}"));
    std::fs::create_dir_all(&reports).expect("the report directory");
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let source = cluster.directory.path().to_string_lossy().into_owned();
    super::hosts::run("cp", &["--recursive", "--sparse=always", &source, &report.to_string_lossy()]);
    let write = |file: File| std::io::Write::write_all(&mut &file, format!("{history:#?}").as_bytes());
    File::create(report.join("history")).and_then(write).expect("the history");
    report
}
