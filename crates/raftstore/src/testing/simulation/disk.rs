//! The disk of a simulated member. RocksDB holds the data in memory, while the model in this module tracks what would
//! survive a crash: the state at the last flush, all synced rows in the write-ahead log, and a random prefix of the
//! unsynced rows.

use super::invariants::Invariants;
use crate::consensus::types::{LogId, MemberId, Vote};
use crate::disk::column_families::{self, AppliedRecord, Family, decode, encode_entry, meta};
use crate::disk::{Database, Durability, RowChange, WriteJob};
use crate::metrics::Metrics;
use bytes::Bytes;
use imbl::OrdMap;
use kybern_fuzz::Random;
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use std::collections::VecDeque;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// On average, the model flushes once per this many groups of writes. This imitates RocksDB, which flushes when its
/// buffers are full.
const GROUPS_PER_FLUSH: usize = 5;

/// All rows in a database, by column family.
#[derive(Clone, Default)]
pub(super) struct Rows([OrdMap<Bytes, Bytes>; Family::ALL.len()]);

impl Rows {
    fn apply(&mut self, change: &RowChange) {
        match change {
            RowChange::Put(family, key, row) => {
                self.0[*family as usize].insert(key.clone(), row.clone());
            }
            RowChange::PutEntry(entry) => {
                self.set(Family::Log, &entry.log_id.index.to_be_bytes(), Some(&encode_entry(entry)[..]));
            }
            RowChange::PutApplied(rows) => {
                rows.encode(&mut Vec::new(), &mut |family, key, row| self.set(family, key, row));
            }
            RowChange::DeleteRange(family, from, to) => self.delete(*family, (&from[..], Bound::Excluded(&to[..]))),
            RowChange::DropUpTo(family, upto) => self.delete(*family, (&b""[..], Bound::Included(&upto[..]))),
        }
    }

    fn set(&mut self, family: Family, key: &[u8], row: Option<&[u8]>) {
        let (rows, key) = (&mut self.0[family as usize], Bytes::copy_from_slice(key));
        match row {
            Some(row) => rows.insert(key, Bytes::copy_from_slice(row)),
            None => rows.remove(&key),
        };
    }

    fn delete(&mut self, family: Family, (from, to): (&[u8], Bound<&[u8]>)) {
        let rows = &mut self.0[family as usize];
        let keys = rows.range::<_, [u8]>((Bound::Included(from), to)).map(|(key, _)| key.clone());
        for key in keys.collect::<Vec<_>>() {
            rows.remove(&key);
        }
    }

    fn meta_record<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        decode(self.0[Family::Meta as usize].get(key)?, "meta").ok()
    }

    /// Returns the vote.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.meta_record(meta::VOTE)
    }

    /// Returns the ID of the last purged entry.
    pub(super) fn purged(&self) -> Option<LogId> {
        self.meta_record(meta::PURGED)
    }

    /// Returns the ID of the last applied entry.
    pub(super) fn applied(&self) -> Option<LogId> {
        self.meta_record::<AppliedRecord>(meta::APPLIED)?.last
    }

    /// Returns the term of a log entry, if it is in the log or is the last purged entry.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        let row = self.0[Family::Log as usize].get(&index.to_be_bytes()[..]);
        let purged = || self.purged().filter(|purged| purged.index == index).map(|purged| purged.leader_id.term);
        row.and_then(|row| row.first_chunk().map(|term| u64::from_be_bytes(*term))).or_else(purged)
    }

    /// Returns true if the entry is in the log, or has already been applied to the state.
    pub(super) fn contains(&self, index: u64, term: u64) -> bool {
        self.term_at(index) == Some(term) || self.applied().is_some_and(|applied| applied.index >= index)
    }
}

struct State {
    /// Everything that was written.
    written: Rows,
    /// The rows that survive every crash.
    durable: Rows,
    /// Rows of the write-ahead log that are not synced, in order.
    unsynced: Vec<RowChange>,
}

/// A member's disk for one run, from its start until it crashes.
pub(super) struct Disk {
    member: MemberId,
    state: Mutex<State>,
    invariants: Arc<Mutex<Invariants>>,
    /// False after the crash. The member's tasks may still be finishing, but their writes are ignored.
    is_alive: AtomicBool,
    /// Delay added to each write, in milliseconds.
    write_delay_millis: AtomicU64,
    is_full: AtomicBool,
}

impl Disk {
    /// Opens a new database that contains `rows`. Returns the model of the disk, and the database for the member.
    pub(super) fn open(
        member: MemberId,
        rows: Rows,
        (path, metrics): (&Path, Metrics),
        mut random: Random,
        invariants: Arc<Mutex<Invariants>>,
    ) -> (Arc<Self>, Arc<Database>) {
        let db = column_families::open(path).expect("a new database");
        let mut batch = WriteBatch::default();
        for family in Family::ALL {
            let handle = db.cf_handle(family.name()).expect("a family");
            // Compactions would make the simulation nondeterministic: they run on background threads and change the
            // file sizes, which decide when the log is purged.
            db.set_options_cf(handle, &[("disable_auto_compactions", "true")]).expect("an option");
            rows.0[family as usize].iter().for_each(|(key, row)| batch.put_cf(handle, key, row));
        }
        db.write(batch).expect("a write");
        let state = State { written: rows.clone(), durable: rows, unsynced: Vec::new() };
        let (is_alive, write_delay_millis, is_full) =
            (AtomicBool::new(true), AtomicU64::new(0), AtomicBool::new(false));
        let disk =
            Arc::new(Self { member, state: Mutex::new(state), invariants, is_alive, write_delay_millis, is_full });

        let (sender, mut jobs) = mpsc::unbounded_channel::<WriteJob>();
        let send = move |job| {
            // The send fails only after the member has stopped.
            let _ = sender.send(job);
        };
        let (mut database, mut writer) = Database::with_queue(db, metrics, send);
        let flush_observer = disk.clone();
        database.on_flush = Some(Box::new(move || flush_observer.record_flush()));
        let model = disk.clone();
        tokio::spawn(async move {
            while let Some(first_job) = jobs.recv().await {
                let delay_micros =
                    200 + random.below(3_000) as u64 + 1_000 * model.write_delay_millis.load(Ordering::Relaxed);
                tokio::time::sleep(Duration::from_micros(delay_micros)).await;
                let mut group = VecDeque::from([first_job]);
                while !random.one_in(3)
                    && let Ok(job) = jobs.try_recv()
                {
                    group.push_back(job);
                }
                model.write(&group);
                if let Some(first_job) = group.pop_front() {
                    writer.write(first_job, || group.pop_front());
                }
                // Only the model is flushed, because the files of this database are never opened again.
                if random.one_in(GROUPS_PER_FLUSH) {
                    model.record_flush();
                }
            }
        });
        (disk, Arc::new(database))
    }

    /// Updates the model with the jobs that the real database writer is about to write.
    fn write(&self, group: &VecDeque<WriteJob>) {
        if !self.is_alive.load(Ordering::Relaxed) {
            return;
        }
        let mut state = self.state.lock();
        let (state_jobs, write_ahead_log_jobs): (Vec<_>, Vec<_>) =
            group.iter().partition(|job| job.durability == Durability::Unlogged);
        for change in write_ahead_log_jobs.iter().flat_map(|job| &job.rows) {
            self.invariants.lock().check_write(self.member, &state.written, change);
            state.written.apply(change);
            state.unsynced.push(change.clone());
        }
        if write_ahead_log_jobs.iter().any(|job| job.durability == Durability::Synced) {
            for change in std::mem::take(&mut state.unsynced) {
                state.durable.apply(&change);
            }
        }
        state_jobs.iter().flat_map(|job| &job.rows).for_each(|change| state.written.apply(change));
    }

    fn record_flush(&self) {
        if !self.is_alive.load(Ordering::Relaxed) {
            return;
        }
        let mut state = self.state.lock();
        state.durable = state.written.clone();
        state.unsynced.clear();
    }

    /// Ends this run of the member, and returns the rows that its next run finds on disk.
    pub(super) fn crash(&self, random: &mut Random) -> Rows {
        self.is_alive.store(false, Ordering::Relaxed);
        let state = self.state.lock();
        let mut surviving_rows = state.durable.clone();
        let surviving_count = random.below(state.unsynced.len() + 1);
        state.unsynced[..surviving_count].iter().for_each(|change| surviving_rows.apply(change));
        surviving_rows
    }

    /// Returns the rows that survive every crash.
    pub(super) fn durable(&self) -> Rows {
        self.state.lock().durable.clone()
    }

    /// Returns everything that was written.
    pub(super) fn written(&self) -> Rows {
        self.state.lock().written.clone()
    }

    /// Delays each write by `millis` milliseconds from now on.
    pub(super) fn set_write_delay_millis(&self, millis: u64) {
        self.write_delay_millis.store(millis, Ordering::Relaxed);
    }

    /// Sets whether the disk reports that it is full.
    pub(super) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }
}
