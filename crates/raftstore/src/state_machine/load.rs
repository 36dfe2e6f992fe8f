//! Loads the state and its recent events from disk at startup.
//!
//! The state's rows are prefixed with a generation number. A snapshot is installed under the next generation, which
//! becomes the valid one only when the installation is complete.

use super::apply::{Commit, apply};
use super::state::{FIRST_REVISION, State};
use crate::consensus::types::{LogId, Membership};
use crate::disk::column_families::{
    AppliedRecord, Family, KeyChange, decode, decode_events, decode_value, meta, parse_index, state_key,
};
use crate::disk::log_compression::read_entries;
use crate::disk::{Database, RowChange};
use crate::model::{Event, KeyValue, Revision};
use openraft::{EntryPayload, LogIdOptionExt};
use rocksdb::{DB, Direction, IteratorMode};
use std::io;
use std::sync::Arc;

/// The state on disk.
pub(crate) struct LoadedState {
    pub(crate) state: State,
    pub(crate) applied: AppliedRecord,
    /// The most recent consecutive commits, up to the size limit passed to `load`, ending with the state's revision.
    pub(crate) commits: Vec<Commit>,
}

/// Loads the state of the valid generation, and removes the rows of an interrupted snapshot installation.
pub(crate) fn load(disk: &Database, window_bytes: usize) -> io::Result<LoadedState> {
    let (state, applied) = load_state(disk.db())?;
    if has_unfinished_install(disk, applied.generation)? {
        let (from, to) = (state_key(applied.generation + 1, b""), state_key(u32::MAX, b""));
        disk.write_unsynced(vec![RowChange::DeleteRange(Family::State, from, to)]);
    }
    let commits = load_commits(disk, &state, window_bytes)?;
    Ok(LoadedState { state, applied, commits })
}

/// Loads the state of the valid generation.
pub(crate) fn load_state(db: &DB) -> io::Result<(State, AppliedRecord)> {
    let row = db.get(meta::APPLIED).map_err(io::Error::other)?;
    let mut applied: AppliedRecord = row.map(|row| decode(&row, "meta")).transpose()?.unwrap_or_default();
    applied.revision = applied.revision.max(FIRST_REVISION);
    let state = State { revision: applied.revision, ..load_keys(db, applied.generation)? };
    Ok((state, applied))
}

/// Applies the log entries after `applied` to a loaded state, as if all of them were committed. Returns the state, the
/// membership and the ID of the last entry.
pub(crate) fn apply_log(
    db: &DB,
    mut state: State,
    applied: AppliedRecord,
) -> io::Result<(State, Membership, Option<LogId>)> {
    let (mut membership, mut last_log_id) = (applied.membership, applied.last);
    for entry in read_entries(db, last_log_id.next_index()..u64::MAX)? {
        let entry = entry?;
        if entry.log_id.index != last_log_id.next_index() {
            return Err(io::Error::other(format!("entry {} of the log is missing", last_log_id.next_index())));
        }
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(config) => membership = Membership::new(Some(entry.log_id), config),
            EntryPayload::Normal(batch) => {
                for (_, txn) in batch.decode().map_err(io::Error::other)? {
                    // A transaction whose guards fail changes nothing, just as on a running member.
                    drop(apply(&mut state, &txn, entry.log_id.leader_id.term));
                }
            }
        }
        last_log_id = Some(entry.log_id);
    }
    Ok((state, membership, last_log_id))
}

/// Returns true if a snapshot installation was interrupted before its generation became valid.
fn has_unfinished_install(disk: &Database, generation: u32) -> io::Result<bool> {
    let from = state_key(generation + 1, b"");
    let mut rows = disk.db().iterator_cf(disk.family(Family::State)?, IteratorMode::From(&from, Direction::Forward));
    rows.next().transpose().map(|row| row.is_some()).map_err(io::Error::other)
}

fn load_keys(db: &DB, generation: u32) -> io::Result<State> {
    let from = state_key(generation, b"");
    let mut state = State::default();
    for row in db.iterator_cf(Family::State.handle(db)?, IteratorMode::From(&from, Direction::Forward)) {
        let (key, value) = row.map_err(io::Error::other)?;
        let Some(key) = key.strip_prefix(&generation.to_be_bytes()[..]) else { break };
        state.insert_loaded(decode_value(key, &value)?);
    }
    Ok(state)
}

/// Rebuilds the recent commits by undoing revisions one by one, starting from the current state. Only an event's
/// previous value is stored; its new value is the value that the key has just before the event is undone.
fn load_commits(disk: &Database, state: &State, window_bytes: usize) -> io::Result<Vec<Commit>> {
    let family = disk.family(Family::Events)?;
    let mut state = state.clone();
    let mut commits = Vec::new();
    let mut bytes = 0;
    for row in disk.db().iterator_cf(family, IteratorMode::End) {
        let (key, value) = row.map_err(io::Error::other)?;
        bytes += value.len();
        if parse_index(&key)? != state.revision || bytes > window_bytes {
            break;
        }
        let events = undo(&mut state, decode_events(&value)?);
        commits.push(Commit { revision: state.revision + 1, events });
    }
    commits.reverse();
    Ok(commits)
}

/// Undoes one revision and returns its events.
fn undo(state: &mut State, changes: Vec<KeyChange>) -> Arc<[Event]> {
    let revision: Revision = state.revision;
    let events: Vec<Event> = changes
        .into_iter()
        .map(|(key, previous)| {
            let current = state.map.get(&key).map(|kv| KeyValue::clone(kv));
            state.set(&key, previous.clone());
            Event { key, current, previous: previous.map(|kv| KeyValue::clone(&kv)), revision }
        })
        .collect();
    state.revision -= 1;
    events.into()
}
