//! Keeps the Raft log on disk within its size limit by purging old entries. The limit is in bytes rather than entries,
//! because entry sizes differ by a factor of more than a thousand.

use crate::consensus::context::MemberContext;
use crate::consensus::runtime::run_blocking;
use crate::disk::Database;
use crate::disk::column_families::{AppliedRecord, Family, decode, meta, parse_index};
use crate::disk::log::Log;
use openraft::LogIdOptionExt;
use rocksdb::LiveFile;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for building the snapshot that Raft requires before a purge. Building it only copies a pointer. After a
/// timeout, the old entries stay in the log until the next purge.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time between two purges on a server. A purge flushes RocksDB's write buffers, in which an idle cluster would
/// otherwise accumulate half a day of lease renewals.
const MAX_PURGE_INTERVAL: Duration = Duration::from_secs(2 * 3_600);

/// Time without much growth of the log after which a burst of writes counts as over, and its write buffers are freed.
const QUIET_PERIOD: Duration = Duration::from_secs(300);

/// Interval at which a witness (a member that votes but stores no keys) checks whether the servers have received the
/// entries that it keeps for them.
const WITNESS_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A witness purges its log each time all servers have received this many more entries.
const WITNESS_PURGE_STEP: u64 = 1_000;

/// Purges the log at startup and whenever it has grown, until the member stops.
pub(crate) async fn run(context: Arc<MemberContext>, log: Log) {
    let (mut flushed_index, mut has_grown) = (None, false);
    loop {
        if let Err(error) = purge(&context, &log, &mut flushed_index).await {
            tracing::warn!(%error, "cannot purge the log, so it may exceed its limit until the next attempt");
        }
        if context.is_witness {
            wait_for_purgeable_entries(&context, &log).await;
            continue;
        }
        let max_wait = if has_grown { QUIET_PERIOD } else { MAX_PURGE_INTERVAL };
        has_grown = tokio::time::timeout(max_wait, log.wait_for_growth()).await.is_ok();
        // Without an index, the next purge always flushes.
        flushed_index = flushed_index.filter(|_| has_grown);
    }
}

/// Waits until a witness's log has grown, or until the servers have received entries that it kept for them.
async fn wait_for_purgeable_entries(context: &MemberContext, log: &Log) {
    let target_index = context.reports.replicated_index().unwrap_or_default() + WITNESS_PURGE_STEP;
    let is_reached = || context.reports.replicated_index() >= Some(target_index);
    while tokio::time::timeout(WITNESS_CHECK_INTERVAL, log.wait_for_growth()).await.is_err() && !is_reached() {}
}

/// Purges the log once. `flushed_index` carries the result of [`ensure_flushed`] from one call to the next.
async fn purge(context: &MemberContext, log: &Log, flushed_index: &mut Option<u64>) -> io::Result<()> {
    // A witness reports the size of its log, so it always flushes.
    let (disk, previous_index) = (log.disk(), flushed_index.filter(|_| !context.is_witness));
    disk.write_held_rows().await?;
    *flushed_index = run_blocking(move || ensure_flushed(&disk, previous_index)).await??;
    let (disk, limit) = (log.disk(), log.size_limit());
    let replicated_index = context.reports.replicated_index().filter(|_| context.is_witness);
    let purgeable_index = run_blocking(move || last_purgeable_index(&disk, limit, replicated_index)).await??;
    let upto = purgeable_index.filter(|upto| Some(*upto) > log.purged_index());
    if context.is_witness {
        let (disk, purged_index) = (log.disk(), upto.max(log.purged_index()));
        let log_bytes = run_blocking(move || kept_bytes(&disk, purged_index)).await??;
        context.reports.set_witness_log_size(log_bytes, limit);
    }
    let Some(upto) = upto else { return Ok(()) };
    // Raft only purges entries that a snapshot contains.
    context.raft.trigger().snapshot().await.map_err(io::Error::other)?;
    let waiter = context.raft.wait(Some(SNAPSHOT_TIMEOUT));
    let snapshot_built =
        waiter.metrics(|current| current.snapshot.index() >= Some(upto), "a snapshot to purge the log");
    snapshot_built.await.map_err(io::Error::other)?;
    context.raft.trigger().purge_log(upto).await.map_err(io::Error::other)
}

/// Flushes the database, unless the SST files already hold a state that is newer than `previous_index`. RocksDB flushes
/// by itself under load, and further flushes would only add small files that it has to merge. Returns the index of the
/// last applied entry in the SST files.
pub(crate) fn ensure_flushed(disk: &Database, previous_index: Option<u64>) -> io::Result<Option<u64>> {
    if previous_index.is_none() || persisted_index(disk)? <= previous_index {
        disk.flush()?;
    }
    persisted_index(disk)
}

/// Returns the index of the last applied entry whose changes would survive a crash.
pub(crate) fn persisted_index(disk: &Database) -> io::Result<Option<u64>> {
    let Some(row) = disk.read_persisted(meta::APPLIED)? else { return Ok(None) };
    Ok(decode::<AppliedRecord>(&row, "meta")?.last.index())
}

/// Returns the index up to which the log can be purged: far enough for the log to fit in `limit` bytes (or in the size
/// of the state, if that is larger), and at least up to `replicated_index`, the last entry that every server
/// has. However, entries that this member would need after a crash are never included.
pub(crate) fn last_purgeable_index(
    disk: &Database,
    limit: u64,
    replicated_index: Option<u64>,
) -> io::Result<Option<u64>> {
    let tables = disk.db().live_files().map_err(io::Error::other)?;
    let tables_of = |family: Family| tables.iter().filter(move |table| table.column_family_name == family.name());
    // RocksDB's level 0 is not counted, because most of its rows are duplicates of those in the other levels.
    let state_bytes = tables_of(Family::State).filter(|table| table.level > 0).map(|table| table.size as u64).sum();
    let first_kept = first_kept_index(tables_of(Family::Log), limit.max(state_bytes))?;
    let Some(upto) = first_kept.and_then(|first| first.checked_sub(1)).max(replicated_index) else { return Ok(None) };
    // State changes since the last flush would be lost in a crash, so their log entries must stay.
    Ok(Some(upto).min(persisted_index(disk)?))
}

/// Returns the total size of the SST files that hold log entries after index `purged_index`.
fn kept_bytes(disk: &Database, purged_index: Option<u64>) -> io::Result<u64> {
    let mut bytes = 0;
    for table in disk.db().live_files().map_err(io::Error::other)? {
        if table.column_family_name == Family::Log.name()
            && table.end_key.as_deref().map(parse_index).transpose()? > purged_index
        {
            bytes += table.size as u64;
        }
    }
    Ok(bytes)
}

/// Returns the index of the first log entry to keep. SST files are kept, newest first, until their total size reaches
/// `limit`. Returns `None` if the whole log is smaller than that.
fn first_kept_index<'a>(log_tables: impl Iterator<Item = &'a LiveFile>, limit: u64) -> io::Result<Option<u64>> {
    let mut tables = Vec::new();
    for table in log_tables {
        let first_index = table.start_key.as_deref().map(parse_index).transpose()?;
        tables.extend(first_index.map(|first_index| (first_index, table.size as u64)));
    }
    tables.sort_unstable();
    let mut total_bytes = 0;
    let mut reaches_limit = |size| {
        total_bytes += size;
        total_bytes >= limit
    };
    Ok(tables.into_iter().rev().find(|(_, size)| reaches_limit(*size)).map(|(first_index, _)| first_index))
}
