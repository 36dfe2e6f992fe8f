//! The rows that result from applying log entries: values, events and the `applied` record.
//!
//! The rows are not encoded until they are written. Before that, they share their events with the replay window and the
//! watchers, so nothing is copied.

use crate::disk::column_families::{Family, append_events_row, append_value_row, meta};
use crate::model::{Event, KeyValue, Revision};
use std::sync::Arc;

/// An upper bound on the bytes that a row needs in a write batch in addition to the keys and values of its events.
const ROW_OVERHEAD_BYTES: usize = 96;

/// Receives a row's family, key and value. The value is `None` if the row is deleted.
pub(crate) type RowSink<'a> = dyn FnMut(Family, &[u8], Option<&[u8]>) + 'a;

/// The changes of consecutive log entries. They must be written atomically.
#[derive(Debug, Clone)]
pub(crate) struct AppliedRows {
    generation: u32,
    /// The events of each revision, oldest first.
    revisions: Vec<(Revision, Arc<[Event]>)>,
    /// An upper bound on the size of the rows for `revisions`.
    revisions_bytes: usize,
    /// The encoded `applied` record of the last entry.
    record: Vec<u8>,
    /// The event rows up to this revision are no longer needed.
    pub(crate) last_expired_revision: Option<Revision>,
}

impl AppliedRows {
    /// Creates the rows for entries that changed no key. `record` is the encoded `applied` record.
    pub(crate) fn new(generation: u32, record: Vec<u8>) -> Self {
        Self { generation, revisions: Vec::new(), revisions_bytes: 0, record, last_expired_revision: None }
    }

    /// Adds the events of the next revision.
    pub(crate) fn push(&mut self, revision: Revision, events: Arc<[Event]>) {
        let value_bytes = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.value.len());
        let event_bytes = |event: &Event| {
            2 * (ROW_OVERHEAD_BYTES + event.key.len()) + value_bytes(&event.current) + value_bytes(&event.previous)
        };
        self.revisions_bytes += ROW_OVERHEAD_BYTES + events.iter().map(event_bytes).sum::<usize>();
        self.revisions.push((revision, events));
    }

    /// Adds the rows of the following entries, which must belong to the same generation.
    pub(crate) fn append(&mut self, later_rows: Self) {
        debug_assert_eq!(self.generation, later_rows.generation);
        self.revisions.extend(later_rows.revisions);
        self.revisions_bytes += later_rows.revisions_bytes;
        self.record = later_rows.record;
        self.last_expired_revision = self.last_expired_revision.max(later_rows.last_expired_revision);
    }

    /// Returns an upper bound on the size of the rows in a write batch.
    pub(crate) fn size(&self) -> usize {
        self.revisions_bytes + ROW_OVERHEAD_BYTES + self.record.len()
    }

    /// Encodes one row at a time in `buffer` and passes it to `sink`. A key that changed several times gets only one
    /// state row.
    pub(crate) fn encode(&self, buffer: &mut Vec<u8>, sink: &mut RowSink<'_>) {
        for (revision, events) in &self.revisions {
            buffer.clear();
            append_events_row(buffer, events);
            sink(Family::Events, &revision.to_be_bytes(), Some(buffer.as_slice()));
        }
        for event in self.newest_events() {
            buffer.clear();
            buffer.extend_from_slice(&self.generation.to_be_bytes());
            buffer.extend_from_slice(&event.key);
            let key_length = buffer.len();
            if let Some(kv) = &event.current {
                append_value_row(buffer, kv);
            }
            let (key, value) = buffer.split_at(key_length);
            sink(Family::State, key, event.current.is_some().then_some(value));
        }
        sink(Family::Meta, meta::APPLIED, Some(self.record.as_slice()));
    }

    /// Returns the newest event of each key. They are in key order, in which RocksDB inserts rows fastest.
    fn newest_events(&self) -> Vec<&Event> {
        let mut events: Vec<&Event> = self.revisions.iter().flat_map(|(_, events)| events.iter()).collect();
        events.sort_unstable_by(|a, b| a.key.cmp(&b.key).then(b.revision.cmp(&a.revision)));
        events.dedup_by(|a, b| a.key == b.key);
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::column_families::{encode_events, encode_value, state_key};
    use crate::model::{Op, Txn};
    use crate::state_machine::apply::apply;
    use crate::state_machine::state::State;
    use std::collections::HashMap;

    const GENERATION: u32 = 3;

    /// Returns a transaction that writes one of a few keys and deletes another.
    fn txn(number: usize) -> Txn {
        let key = format!("k{}", number % 7).into();
        let put = Op::Put { key, value: vec![7; number].into(), revision_offset: Some(0), lease: -1, ttl: Some(9) };
        Txn { ops: vec![put, Op::Delete(format!("k{}", number % 5).into())], ..Txn::default() }
    }

    #[test]
    fn merged_rows_have_the_same_effect_as_the_rows_of_each_revision() {
        let (mut state, mut merged_rows) = (State::default(), AppliedRows::new(GENERATION, Vec::new()));
        let mut expected = HashMap::new();
        for number in 0..100 {
            let commit = apply(&mut state, &txn(number), 1).1.expect("a change");
            for event in commit.events.iter() {
                let value = event.current.as_ref().map(|kv| encode_value(kv).to_vec());
                expected.insert((Family::State, state_key(GENERATION, &event.key).to_vec()), value);
            }
            let event_row = encode_events(&commit.events).to_vec();
            expected.insert((Family::Events, commit.revision.to_be_bytes().to_vec()), Some(event_row));
            expected.insert((Family::Meta, meta::APPLIED.to_vec()), Some(vec![number as u8]));

            let mut rows = AppliedRows::new(GENERATION, vec![number as u8]);
            rows.push(commit.revision, commit.events);
            merged_rows.append(rows);
            let (mut written, mut written_bytes) = (HashMap::new(), 0);
            merged_rows.encode(&mut Vec::new(), &mut |family, key, value| {
                written_bytes += key.len() + value.unwrap_or_default().len();
                let earlier_value = written.insert((family, key.to_vec()), value.map(<[u8]>::to_vec));
                assert!(earlier_value.is_none(), "a row is written twice");
            });
            assert_eq!(written, expected, "after transaction {number}");
            assert!(written_bytes <= merged_rows.size());
        }
    }
}
