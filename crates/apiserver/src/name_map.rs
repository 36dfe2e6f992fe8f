//! A hash map for the tables that every request consults, such as the served kinds and the priority levels.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A hash map whose keys are short names. Its hash function is much faster than the default one, but collisions are
/// easy to construct. Only names that an administrator has chosen may be inserted; any name may be looked up.
pub(crate) type NameMap<K, V> = HashMap<K, V, BuildHasherDefault<NameHasher>>;

/// 2^64 divided by the golden ratio, the usual factor for multiplicative hashing.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A multiplicative hash function that reads eight bytes at a time.
#[derive(Debug, Default)]
pub(crate) struct NameHasher(u64);

impl NameHasher {
    fn add(&mut self, word: u64) {
        // The high bits of a product depend on the most input bits, but the map selects a bucket by the low bits.
        self.0 = (self.0 ^ word).wrapping_mul(MULTIPLIER).rotate_left(26);
    }
}

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.add(u64::from_le_bytes(*word));
        }
        self.add(rest.iter().fold(0_u64, |word, byte| (word << 8) | u64::from(*byte)));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::hash::BuildHasher;

    #[test]
    fn similar_names_are_spread_over_the_buckets() {
        let hasher = BuildHasherDefault::<NameHasher>::default();
        let bucket = |number: u32| hasher.hash_one(format!("group-{number}.example.com")) % 1024;
        let used_buckets: HashSet<u64> = (0..1024).map(bucket).collect();
        assert!(used_buckets.len() > 512, "{} buckets are used", used_buckets.len());
    }
}
