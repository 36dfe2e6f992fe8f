//! A hash map for the tables that every request consults, such as the served kinds and the priority levels.

/// A hash map whose keys are short names. Its hash function is much faster than the default one, but resists deliberate
/// collisions less well. Only names that an administrator has chosen may be inserted; any name may be looked up.
pub(crate) type NameMap<K, V> = foldhash::HashMap<K, V>;
