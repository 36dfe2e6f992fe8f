//! Rebuilds the keys at every revision from the events that watches have delivered.

use super::History;
use crate::model::{Event, Guard, KeyValue, Op, Revision, Txn, WatchItem};
use crate::state_machine::state::FIRST_REVISION;
use bytes::Bytes;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

/// All keys at one revision.
pub(super) type Keys = OrdMap<Bytes, KeyValue>;

/// The changes made at one revision.
pub(super) struct Commit {
    pub(super) events: Arc<[Event]>,
    /// The time at which a watch first delivered the events.
    pub(super) delivered_at: Duration,
}

/// All changes in a history, and the keys at every revision. This is not the Raft log.
pub(super) struct Log {
    /// All commits, starting with the first change to the empty store.
    commits: Vec<Commit>,
    /// The keys before the first commit, and after each.
    keys: Vec<Keys>,
}

impl Log {
    /// Merges the events of all watches that cover the whole store. Returns an error if there is a revision that none
    /// of them delivered.
    pub(super) fn new(history: &History, violations: &mut Vec<String>) -> Result<Self, String> {
        let mut merged: BTreeMap<Revision, Commit> = BTreeMap::new();
        let watches = history.watches.iter().filter(|watch| watch.prefix.is_empty());
        for (moment, item) in watches.flat_map(|watch| &watch.items) {
            let WatchItem::Events(revision, events) = item else { continue };
            match merged.entry(*revision) {
                Entry::Vacant(vacant) => {
                    vacant.insert(Commit { events: events.clone(), delivered_at: moment.at });
                }
                Entry::Occupied(mut existing) => {
                    if existing.get().events != *events {
                        violations.push(format!(
                            "identical members: the members have different events at revision {revision}"
                        ));
                    }
                    existing.get_mut().delivered_at = existing.get().delivered_at.min(moment.at);
                }
            }
        }
        let mut expected = FIRST_REVISION + 1..;
        if let Some(missing) = merged.keys().find_map(|found| expected.next().filter(|next| next != found)) {
            return Err(format!("no watch has delivered revision {missing}"));
        }
        let mut log = Self { commits: Vec::new(), keys: vec![Keys::new()] };
        for (revision, commit) in merged {
            log.push(revision, commit, violations);
        }
        Ok(log)
    }

    fn push(&mut self, revision: Revision, commit: Commit, violations: &mut Vec<String>) {
        let mut keys = self.keys.last().cloned().unwrap_or_default();
        for event in commit.events.iter() {
            let before = keys.get(&event.key);
            if event.revision != revision || event.previous.as_ref() != before {
                violations.push(format!("previous values: revision {revision} has a wrong previous value: {event:?}"));
            }
            match &event.current {
                Some(kv) => {
                    let create_revision = before.map_or(revision, |kv| kv.create_revision);
                    let version = before.map_or(1, |kv| kv.version + 1);
                    let metadata = (&kv.key, kv.mod_revision, kv.create_revision, kv.version);
                    if metadata != (&event.key, revision, create_revision, version) {
                        violations.push(format!("key metadata: revision {revision} has wrong metadata: {event:?}"));
                    }
                    keys.insert(event.key.clone(), kv.clone());
                }
                None => drop(keys.remove(&event.key)),
            }
        }
        self.commits.push(commit);
        self.keys.push(keys);
    }

    /// Returns the last revision.
    pub(super) fn last(&self) -> Revision {
        FIRST_REVISION + self.commits.len() as u64
    }

    /// Returns the keys at a revision.
    pub(super) fn keys_at(&self, revision: Revision) -> Option<&Keys> {
        self.keys.get(usize::try_from(revision.checked_sub(FIRST_REVISION)?).ok()?)
    }

    /// Returns the changes after a revision, in order.
    pub(super) fn after(&self, revision: Revision) -> impl Iterator<Item = (Revision, &Commit)> {
        let skip = usize::try_from(revision.saturating_sub(FIRST_REVISION)).unwrap_or(usize::MAX);
        (FIRST_REVISION + 1..).zip(&self.commits).skip(skip)
    }
}

/// Applies a client's transaction. If a guard does not hold, returns the index of the first such guard as the error.
///
/// This deliberately shares no code with the store's implementation, which it checks.
pub(super) fn apply(keys: &Keys, txn: &Txn, revision: Revision) -> Result<Keys, usize> {
    let holds = |guard: &Guard| match guard {
        Guard::Absent(key) => !keys.contains_key(key),
        Guard::Present(key) => keys.contains_key(key),
        Guard::Revision(key, expected_revision) => {
            keys.get(key).is_some_and(|kv| kv.mod_revision == *expected_revision)
        }
        Guard::CounterAtMost(..) => unreachable!("clients have no counters"),
    };
    if let Some(failed_index) = txn.guards.iter().position(|guard| !holds(guard)) {
        return Err(failed_index);
    }
    let mut keys = keys.clone();
    for op in &txn.ops {
        match op {
            Op::Put { key, value, revision_offset, lease, ttl } => {
                let before = keys.get(key);
                let written = KeyValue {
                    key: key.clone(),
                    value: with_revision(value, *revision_offset, revision).into(),
                    create_revision: before.map_or(revision, |kv| kv.create_revision),
                    mod_revision: revision,
                    version: before.map_or(1, |kv| kv.version + 1),
                    lease: *lease,
                    revision_offset: *revision_offset,
                    ttl: ttl.unwrap_or(0),
                };
                keys.insert(key.clone(), written);
            }
            Op::Delete(key) => drop(keys.remove(key)),
            Op::Add { .. } => unreachable!("clients have no counters"),
        }
    }
    Ok(keys)
}

fn with_revision(value: &Bytes, offset: Option<u32>, revision: Revision) -> Bytes {
    let Some(offset) = offset else { return value.clone() };
    let (before, after) = value.split_at(offset as usize);
    [before, revision.to_string().as_bytes(), after].concat().into()
}
