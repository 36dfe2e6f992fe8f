//! Pads RocksDB's write-ahead log, so that the writes of an idle member touch as few pages as possible.
//!
//! A sync writes whole pages, so a small record that crosses a page boundary costs two pages. If a similar record would
//! not fit behind the current one, the rest of the page is therefore filled. That page has to be written anyway.
//!
//! The padding is log data, which RocksDB skips during recovery. A wrong amount only costs a page.

use rocksdb::{DB, WriteBatch};
use std::path::Path;
use std::time::Duration;

/// A write is padded only if the previous sync was at least this long ago. Finding the end of the log takes several
/// system calls, which would slow down a busy member.
pub(crate) const MIN_PAUSE: Duration = Duration::from_secs(1);

const PAGE_BYTES: usize = 4 << 10;

/// RocksDB splits a record at the boundaries of its blocks, and each part has a header.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// Larger batches gain little. A batch of this size is split into at most two parts.
const MAX_BATCH_BYTES: usize = BLOCK_BYTES / 2;

/// Pads a batch that is about to be written to the end of its last page, unless a similar batch would fit behind it.
pub(crate) fn pad_batch(db: &DB, batch: &mut WriteBatch) {
    let batch_bytes = batch.size_in_bytes();
    if batch_bytes <= MAX_BATCH_BYTES
        && let Some(offset) = log_length(db.path())
        && let Some(length) = log_data_length(padding_bytes(offset, batch_bytes))
    {
        batch.put_log_data(&[0_u8; PAGE_BYTES][..length]);
    }
}

/// Returns the length of the current write-ahead log, which is the `.log` file with the highest number.
fn log_length(dir: &Path) -> Option<usize> {
    let logs = std::fs::read_dir(dir).ok()?.filter_map(|entry| {
        let entry = entry.ok()?;
        let number: u64 = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        Some((number, entry))
    });
    let (_, newest) = logs.max_by_key(|(number, _)| *number)?;
    usize::try_from(newest.metadata().ok()?.len()).ok()
}

/// Returns the number of bytes to add to a batch that is written at `offset` in the log.
fn padding_bytes(offset: usize, batch_bytes: usize) -> usize {
    let (record_bytes, left_in_block) = (HEADER_BYTES + batch_bytes, BLOCK_BYTES - offset % BLOCK_BYTES);
    // A split record needs a second header. If not even a header fits into the block, its last bytes are skipped.
    let split_bytes = if record_bytes > left_in_block { left_in_block.min(HEADER_BYTES) } else { 0 };
    let end = offset + record_bytes + split_bytes;
    let left_in_page = end.next_multiple_of(PAGE_BYTES) - end;
    if left_in_page < record_bytes % PAGE_BYTES { left_in_page } else { 0 }
}

/// Returns the length of the log data that takes exactly `encoded_bytes` in a batch, if there is such a length. The
/// data is preceded by a tag and by its length as a varint.
fn log_data_length(encoded_bytes: usize) -> Option<usize> {
    match encoded_bytes {
        2..=129 => Some(encoded_bytes - 2),
        131.. => Some(encoded_bytes - 3),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column_families;
    use tempfile::TempDir;

    #[test]
    fn padded_writes_touch_the_fewest_pages_and_are_recovered() {
        for (value_bytes, expected_pages) in [(300, 1), (2_500, 1), (7_000, 2)] {
            let (dir, value) = (TempDir::new().unwrap(), vec![7_u8; value_bytes]);
            let db = column_families::open(dir.path()).unwrap();
            for key in 0..40_u8 {
                let start = log_length(dir.path()).unwrap();
                let mut batch = WriteBatch::default();
                batch.put([key], &value);
                pad_batch(&db, &mut batch);
                db.write(batch).unwrap();
                let pages = log_length(dir.path()).unwrap().div_ceil(PAGE_BYTES) - start / PAGE_BYTES;
                assert_eq!(pages, expected_pages, "write {key} of {value_bytes} bytes");
            }
            let recovered = column_families::open_read_only(dir.path()).unwrap();
            assert!((0..40_u8).all(|key| recovered.get([key]).unwrap().as_ref() == Some(&value)));
        }
    }

    #[test]
    fn padding_allows_for_a_split_record() {
        assert_eq!(padding_bytes(BLOCK_BYTES - 100, 3_000), PAGE_BYTES - (3_000 + 2 * HEADER_BYTES - 100));
        assert_eq!(padding_bytes(BLOCK_BYTES - 3, 3_000), PAGE_BYTES - (3_000 + HEADER_BYTES));
    }
}
