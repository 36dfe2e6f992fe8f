//! A small cache for results that depend only on a piece of JSON text, such as the spec that many pods share.

use smol_str::SmolStr;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum total length of the texts in one generation of a cache, in bytes. A decoded tree is several times as large
/// as its text, so a cache of trees takes up to about 2 MB.
const GENERATION_BYTES: usize = 128 << 10;
/// Maximum length of a text that is cached.
pub(super) const MAX_TEXT_BYTES: usize = 32 << 10;
/// A shorter text is counted as this many bytes, which limits the number of entries.
const MIN_ENTRY_BYTES: usize = 1 << 10;

/// A cache of bounded size whose keys are a schema name and a JSON text.
#[derive(Debug)]
pub struct TextCache<T>(Mutex<Generations<T>>);

/// New entries go into `current`. When that is full, it replaces `previous`, so the entries that have not been used for
/// a whole generation are dropped. Entries are found by the checksum of their text; a collision only evicts an entry.
#[derive(Debug)]
struct Generations<T> {
    current: BTreeMap<u32, Entry<T>>,
    current_bytes: usize,
    previous: BTreeMap<u32, Entry<T>>,
}

#[derive(Debug)]
struct Entry<T> {
    schema: SmolStr,
    text: Box<[u8]>,
    result: T,
}

impl<T: Clone> TextCache<T> {
    /// Creates an empty cache.
    #[expect(clippy::new_without_default, reason = "caches are statics, which need a const constructor")]
    pub const fn new() -> Self {
        Self(Mutex::new(Generations { current: BTreeMap::new(), current_bytes: 0, previous: BTreeMap::new() }))
    }

    /// Returns the cached result for a text, or calls `compute` and caches its result unless that is `None`.
    pub fn get_or_compute(&self, schema: &str, text: &[u8], compute: impl FnOnce() -> Option<T>) -> Option<T> {
        if text.len() > MAX_TEXT_BYTES {
            return compute();
        }
        let checksum = crc32fast::hash(text);
        let is_match = |entry: &Entry<T>| *entry.text == *text && entry.schema == schema;
        let old_entry = {
            let mut generations = self.lock();
            if let Some(entry) = generations.current.get(&checksum).filter(|entry| is_match(entry)) {
                return Some(entry.result.clone());
            }
            generations.previous.remove(&checksum)
        };
        let entry = match old_entry.filter(is_match) {
            Some(entry) => entry,
            None => Entry { schema: schema.into(), text: text.into(), result: compute()? },
        };
        let result = entry.result.clone();
        // The evicted entries are freed after the lock has been released.
        let _evicted = self.lock().insert(checksum, entry);
        Some(result)
    }

    fn lock(&self) -> MutexGuard<'_, Generations<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Generations<T> {
    /// Adds an entry. Returns the generation that was evicted to make room for it, if any.
    fn insert(&mut self, checksum: u32, entry: Entry<T>) -> Option<BTreeMap<u32, Entry<T>>> {
        self.current_bytes += entry.text.len().max(MIN_ENTRY_BYTES);
        self.current.insert(checksum, entry);
        (self.current_bytes >= GENERATION_BYTES).then(|| {
            self.current_bytes = 0;
            std::mem::replace(&mut self.previous, std::mem::take(&mut self.current))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_reused_only_for_the_same_schema_and_text() {
        let cache = TextCache::new();
        // These two texts have the same CRC-32.
        let (text, colliding_text) = (b"plumless", b"buckeroo");
        assert_eq!(crc32fast::hash(text), crc32fast::hash(colliding_text));
        assert_eq!(cache.get_or_compute("Pod", text, || None), None);
        assert_eq!(cache.get_or_compute("Pod", text, || Some(1)), Some(1));
        assert_eq!(cache.get_or_compute("Pod", text, || Some(2)), Some(1));
        assert_eq!(cache.get_or_compute("Job", text, || Some(3)), Some(3));
        assert_eq!(cache.get_or_compute("Job", colliding_text, || Some(4)), Some(4));
    }

    #[test]
    fn unused_entries_are_evicted_and_used_ones_stay() {
        let cache = TextCache::new();
        cache.get_or_compute("Pod", b"unused", || Some(0));
        for number in 0..1_000_u32 {
            cache.get_or_compute("Pod", &number.to_be_bytes(), || Some(number));
            assert_eq!(cache.get_or_compute("Pod", b"used", || Some(number)), Some(0));
        }
        assert_eq!(cache.get_or_compute("Pod", b"unused", || None), None);
        let generations = cache.lock();
        assert!(generations.current.len() + generations.previous.len() <= 2 * GENERATION_BYTES / MIN_ENTRY_BYTES);
    }
}
