//! Checks that the clients' operations are linearizable, and that each is applied atomically and at most once.

use super::replay::{Keys, Log, apply};
use super::{History, Listing, MARKER_PREFIX, Moment, Operation, Request, Response};
use crate::consensus::types::MemberId;
use crate::model::{KeyValue, Op, Revision, Txn, TxnOutcome};
use crate::store::Error;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// Prefix of the keys that the store writes itself.
const INTERNAL_PREFIX: u8 = 0;

/// An operation's position in the total order, which is given by its revision. Reads at a revision come after the write
/// that created it.
#[derive(Debug, Clone, Copy)]
enum Position {
    Write(Revision),
    Read(Revision),
}

impl Position {
    fn rank(self) -> (Revision, bool) {
        match self {
            Position::Write(revision) => (revision, false),
            Position::Read(revision) => (revision, true),
        }
    }
}

/// A transaction's marker, which identifies it: the client's own key, and the sequence number written to that key.
type Marker = (Bytes, Bytes);

/// Checks all operations.
pub(super) fn check(history: &History, log: &Log, violations: &mut Vec<String>) {
    let marker_revisions = applied_markers(log, violations);
    check_log(history, log, &marker_revisions, violations);
    let mut positions = Vec::new();
    for operation in &history.operations {
        match check_response(operation, log, &marker_revisions) {
            Ok(Some(position)) => positions.push((operation, position)),
            Ok(None) => {}
            Err(reason) => violations.push(format!("{reason}: {operation:?}")),
        }
    }
    check_order(&positions, violations);
    check_stale_reads(history, violations);
}

/// Returns the revision at which each marker was written.
fn applied_markers(log: &Log, violations: &mut Vec<String>) -> BTreeMap<Marker, Revision> {
    let mut marker_revisions = BTreeMap::new();
    for (revision, commit) in log.after(0) {
        let written = commit.events.iter().filter_map(|event| event.current.as_ref());
        for kv in written.filter(|kv| kv.key.starts_with(MARKER_PREFIX.as_bytes())) {
            if let Some(first) = marker_revisions.insert((kv.key.clone(), kv.value.to_bytes()), revision) {
                violations.push(format!("atomicity: a write was applied at revisions {first} and {revision}: {kv:?}"));
            }
        }
    }
    marker_revisions
}

/// Returns the marker of a client's transaction.
fn marker(txn: &Txn) -> Option<Marker> {
    match txn.ops.last()? {
        Op::Put { key, value, .. } => Some((key.clone(), value.clone())),
        Op::Delete(_) | Op::Add { .. } => None,
    }
}

/// Checks that every revision is either the complete effect of one client transaction or a change by the store itself.
fn check_log(
    history: &History,
    log: &Log,
    marker_revisions: &BTreeMap<Marker, Revision>,
    violations: &mut Vec<String>,
) {
    let mut call_times: BTreeMap<Revision, Duration> = BTreeMap::new();
    for operation in &history.operations {
        let Request::Write(txn) = &operation.request else { continue };
        let Some(revision) = marker(txn).and_then(|marker| marker_revisions.get(&marker)) else { continue };
        call_times.insert(*revision, operation.called_at.at);
        let before = log.keys_at(revision - 1);
        if before.and_then(|keys| apply(keys, txn, *revision).ok()).as_ref() != log.keys_at(*revision) {
            violations.push(format!("atomicity: revision {revision} is not the effect of {txn:?}"));
        }
    }
    for (revision, commit) in log.after(0).filter(|(revision, _)| !call_times.contains_key(revision)) {
        for event in commit.events.iter().filter(|event| event.key.first() != Some(&INTERNAL_PREFIX)) {
            match &event.previous {
                Some(kv) if event.current.is_none() && kv.ttl > 0 => {
                    let written_at = call_times.get(&kv.mod_revision).copied().unwrap_or_default();
                    if commit.delivered_at < written_at + Duration::from_secs(kv.ttl) {
                        violations.push(format!("expiry: revision {revision} deletes a key too early: {event:?}"));
                    }
                }
                _ => violations.push(format!("atomicity: no client has written revision {revision}: {event:?}")),
            }
        }
    }
}

/// Checks a response. Returns the operation's position, or `None` if it had no effect.
fn check_response(
    operation: &Operation,
    log: &Log,
    marker_revisions: &BTreeMap<Marker, Revision>,
) -> Result<Option<Position>, String> {
    match (&operation.request, &operation.response) {
        (Request::Write(txn), response) => {
            let applied_at = marker(txn).and_then(|marker| marker_revisions.get(&marker)).copied();
            match response {
                Some(Response::Written(response)) => check_write(txn, response, applied_at, log),
                Some(Response::Keys(_)) => Err("linearizability: a write got the response of a read".to_owned()),
                None => Ok(applied_at.map(Position::Write)),
            }
        }
        (_, None) => Ok(None),
        (_, Some(Response::Written(_))) => Err("linearizability: a read got the response of a write".to_owned()),
        (request, Some(Response::Keys(response))) => check_read(request, response, log),
    }
}

/// Checks the response to a write. `applied_at` is the revision at which the write was applied, if any.
fn check_write(
    txn: &Txn,
    response: &Result<TxnOutcome, Error>,
    applied_at: Option<Revision>,
    log: &Log,
) -> Result<Option<Position>, String> {
    match response {
        Ok(TxnOutcome::Applied { revision, changed, previous }) => {
            if applied_at != Some(*revision) {
                return Err(format!("durability: an acknowledged write is lost; the log has it at {applied_at:?}"));
            }
            let key_states = |keys: Option<&Keys>| -> Vec<Option<KeyValue>> {
                txn.ops.iter().map(|op| keys.and_then(|keys| keys.get(op_key(op))).cloned()).collect()
            };
            if *changed != key_states(log.keys_at(*revision)) || *previous != key_states(log.keys_at(revision - 1)) {
                return Err("linearizability: the response differs from the effect".to_owned());
            }
            Ok(Some(Position::Write(*revision)))
        }
        Ok(TxnOutcome::GuardFailed { index, current, revision }) => {
            let keys = log.keys_at(*revision).ok_or("consecutive revisions: the revision does not exist")?;
            let guard = txn.guards.get(*index).ok_or("linearizability: there is no such guard")?;
            if applied_at.is_some() {
                return Err(format!("atomicity: a refused write was applied at {applied_at:?}"));
            }
            if apply(keys, txn, revision + 1).err() != Some(*index) || current.as_ref() != keys.get(guard.key()) {
                return Err("linearizability: a guard that holds was reported as failed".to_owned());
            }
            Ok(Some(Position::Read(*revision)))
        }
        Err(Error::UnknownOutcome(_)) => Ok(applied_at.map(Position::Write)),
        Err(_) if applied_at.is_some() => {
            Err(format!("atomicity: a write that definitely failed was applied at {applied_at:?}"))
        }
        Err(_) => Ok(None),
    }
}

fn op_key(op: &Op) -> &Bytes {
    match op {
        Op::Put { key, .. } | Op::Delete(key) | Op::Add { key, .. } => key,
    }
}

fn check_read(request: &Request, response: &Result<Listing, Error>, log: &Log) -> Result<Option<Position>, String> {
    let (prefix, requested_revision) = match request {
        Request::Read(prefix) | Request::ReadStale(prefix) => (prefix, None),
        Request::ReadAt(prefix, revision) => (prefix, Some(*revision)),
        Request::Write(_) => return Ok(None),
    };
    let listing = match (response, requested_revision) {
        (Ok(listing), _) => listing,
        (Err(Error::Compacted(oldest)), Some(requested_revision)) if *oldest <= requested_revision => {
            return Err("compaction: the revision was not compacted".to_owned());
        }
        (Err(Error::FutureRevision(current)), Some(requested_revision)) if *current >= requested_revision => {
            return Err("compaction: the revision exists".to_owned());
        }
        (Err(_), _) => return Ok(None),
    };
    if requested_revision.is_some_and(|requested_revision| requested_revision != listing.revision) {
        return Err("compaction: the response is not from the requested revision".to_owned());
    }
    let keys = log.keys_at(listing.revision).ok_or("consecutive revisions: the revision does not exist")?;
    let expected: Vec<&KeyValue> = keys.values().filter(|kv| kv.key.starts_with(prefix)).collect();
    if !listing.keys.iter().eq(expected.iter().copied()) || listing.count != expected.len() {
        return Err(format!("consistent lists: wrong keys for the revision, expected {expected:?}"));
    }
    Ok(matches!(request, Request::Read(_)).then_some(Position::Read(listing.revision)))
}

/// Checks that the order respects real time: if operation A ended before B began, B must not be ordered before A.
fn check_order(positions: &[(&Operation, Position)], violations: &mut Vec<String>) {
    let mut by_call_time: Vec<_> = positions.iter().collect();
    by_call_time.sort_by_key(|(operation, _)| operation.called_at);
    let mut ended_operations: Vec<_> = positions.iter().filter(|(operation, _)| has_ended(operation)).collect();
    ended_operations.sort_by_key(|(operation, _)| operation.returned_at);
    let mut ended_operations = ended_operations.into_iter().peekable();
    let mut latest: Option<&(&Operation, Position)> = None;
    for (operation, position) in by_call_time {
        while let Some(earlier) = ended_operations.next_if(|(earlier, _)| earlier.returned_at < operation.called_at) {
            if latest.is_none_or(|(_, latest)| latest.rank() < earlier.1.rank()) {
                latest = Some(earlier);
            }
        }
        if let Some((earlier, earlier_position)) = latest.filter(|(_, latest)| latest.rank() > position.rank()) {
            violations.push(format!(
                "linearizability: {position:?} comes before {earlier_position:?}, which had ended: \
                 {operation:?} began after {earlier:?}"
            ));
        }
    }
}

/// Returns true if the client received a definite outcome for the operation.
pub(super) fn has_ended(operation: &Operation) -> bool {
    !matches!(operation.response, None | Some(Response::Written(Err(Error::UnknownOutcome(_)))))
}

/// Checks that no member returns an older state than it did before, even after a restart.
fn check_stale_reads(history: &History, violations: &mut Vec<String>) {
    let mut operations_by_member: BTreeMap<MemberId, Vec<(&Operation, Revision)>> = BTreeMap::new();
    for operation in &history.operations {
        if let Some(member_revision) = served_revision(operation) {
            operations_by_member.entry(operation.member).or_default().push((operation, member_revision));
        }
    }
    for mut operations in operations_by_member.into_values() {
        operations.sort_by_key(|(operation, _)| operation.returned_at);
        let mut highest_revisions: Vec<(Moment, Revision)> = Vec::with_capacity(operations.len());
        for (operation, member_revision) in &operations {
            let highest_so_far = highest_revisions.last().map_or(0, |(_, revision)| *revision);
            highest_revisions.push((operation.returned_at, highest_so_far.max(*member_revision)));
        }
        for (operation, member_revision) in operations {
            let earlier_count =
                highest_revisions.partition_point(|(returned_at, _)| *returned_at < operation.called_at);
            let highest_so_far = earlier_count.checked_sub(1).map_or(0, |last| highest_revisions[last].1);
            if member_revision < highest_so_far {
                violations.push(format!(
                    "monotonic reads: the member had already returned revision {highest_so_far}: {operation:?}"
                ));
            }
        }
    }
}

/// Returns the revision of the state from which a response was served.
fn served_revision(operation: &Operation) -> Option<Revision> {
    match (&operation.request, operation.response.as_ref()?) {
        (Request::ReadAt(..), _) => None,
        (_, Response::Keys(Ok(listing))) => Some(listing.revision),
        (_, Response::Written(Ok(TxnOutcome::Applied { revision, .. } | TxnOutcome::GuardFailed { revision, .. }))) => {
            Some(*revision)
        }
        _ => None,
    }
}
