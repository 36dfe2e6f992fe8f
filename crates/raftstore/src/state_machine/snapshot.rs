//! Converts a state to a stream of chunks and back.

use super::state::State;
use crate::disk::column_families::{CorruptRow, decode_value, encode_value};
use crate::model::{KeyValue, Revision};
use bytes::{BufMut, Bytes, BytesMut};

/// A chunk ends as soon as it reaches this many bytes. A row is never split, so a chunk can be larger.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns the rows of a state in chunks. `state` is an immutable clone, so sending it does not block writes.
///
/// Each row consists of the lengths of the key and of the encoded value (4 bytes each, big-endian), followed by the key
/// and the encoded value.
pub(crate) fn snapshot_chunks(state: State) -> impl Iterator<Item = Bytes> + Send {
    let mut last_sent_key: Option<Bytes> = None;
    std::iter::from_fn(move || {
        let mut chunk = BytesMut::new();
        let unsent_rows = match &last_sent_key {
            Some(key) => state.map.range::<_, [u8]>((std::ops::Bound::Excluded(&key[..]), std::ops::Bound::Unbounded)),
            None => state.map.range::<_, [u8]>(..),
        };
        let mut last_key = None;
        for (key, kv) in unsent_rows {
            put_row(&mut chunk, kv);
            last_key = Some(key.clone());
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
        }
        last_sent_key = Some(last_key?);
        Some(chunk.freeze())
    })
}

fn put_row(chunk: &mut BytesMut, kv: &KeyValue) {
    let encoded_value = encode_value(kv);
    chunk.reserve(kv.key.len() + encoded_value.len() + 8);
    chunk.put_u32(kv.key.len() as u32);
    chunk.put_u32(encoded_value.len() as u32);
    chunk.put_slice(&kv.key);
    chunk.put_slice(&encoded_value);
}

/// Assembles a state from its chunks.
pub(crate) struct SnapshotAssembler(State);

impl SnapshotAssembler {
    /// Starts with an empty state at a revision.
    pub(crate) fn new(revision: Revision) -> Self {
        Self(State { revision, ..State::default() })
    }

    /// Adds the rows of a chunk.
    pub(crate) fn add(&mut self, chunk: &[u8]) -> Result<(), CorruptRow> {
        for kv in chunk_rows(chunk) {
            self.0.insert_loaded(kv?);
        }
        Ok(())
    }

    /// Returns the complete state.
    pub(crate) fn finish(self) -> State {
        self.0
    }
}

/// Returns the rows of a chunk. A row with invalid lengths ends the iteration with an error.
pub(crate) fn chunk_rows(chunk: &[u8]) -> impl Iterator<Item = Result<KeyValue, CorruptRow>> {
    let mut rest = chunk;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some((key, encoded_value, remainder)) = split_row(rest) else {
            rest = &[];
            return Some(Err(CorruptRow("snapshot")));
        };
        rest = remainder;
        Some(decode_value(key, encoded_value))
    })
}

fn split_row(rest: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_len, rest) = rest.split_first_chunk::<4>()?;
    let (value_len, rest) = rest.split_first_chunk::<4>()?;
    let (key, rest) = rest.split_at_checked(u32::from_be_bytes(*key_len) as usize)?;
    let (encoded_value, rest) = rest.split_at_checked(u32::from_be_bytes(*value_len) as usize)?;
    Some((key, encoded_value, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Op, Txn};
    use crate::state_machine::apply::apply;

    #[test]
    fn a_state_round_trips_through_chunks() {
        let mut state = State::default();
        for n in 0..500 {
            let value = Bytes::from(vec![b'x'; n * 7]);
            let op = Op::Put { key: format!("k{n}").into(), value, revision_offset: Some(0), lease: 0, ttl: Some(9) };
            apply(&mut state, &Txn { ops: vec![op], ..Txn::default() }, 1).0.unwrap();
        }
        let chunks: Vec<Bytes> = snapshot_chunks(state.clone()).collect();
        assert!(chunks.len() > 2);
        let mut assembler = SnapshotAssembler::new(state.revision);
        chunks.iter().for_each(|chunk| assembler.add(chunk).unwrap());
        let copy = assembler.finish();
        assert_eq!(copy.checksum(), state.checksum());
        assert!(copy.map == state.map);
    }

    #[test]
    fn a_truncated_chunk_is_an_error() {
        let mut state = State::default();
        let op = Op::Put { key: "k".into(), value: "v".into(), revision_offset: None, lease: 0, ttl: None };
        apply(&mut state, &Txn { ops: vec![op], ..Txn::default() }, 1).0.unwrap();
        let chunk = snapshot_chunks(state).next().unwrap();
        assert!(SnapshotAssembler::new(1).add(&chunk[..chunk.len() - 1]).is_err());
        assert!(SnapshotAssembler::new(1).add(&chunk[..3]).is_err());
    }
}
