//! Finds the nodes that run pods with a label, so that counting the pods of a new selector need not visit all pods.

use smol_str::SmolStr;
use std::collections::btree_map::{BTreeMap, Entry};
use std::hash::{BuildHasher, RandomState};

/// The number of pods, by the hash of a label and the slot of their node.
#[derive(Debug, Default)]
pub(crate) struct LabelSlots {
    counts: BTreeMap<(u64, usize), i64>,
    hasher: RandomState,
}

impl LabelSlots {
    /// Counts a pod that was added to the node in `slot` (`change` is 1) or removed from it (`change` is -1).
    pub(crate) fn count_pod(&mut self, labels: &[(SmolStr, SmolStr)], slot: usize, change: i64) {
        for label in labels {
            match self.counts.entry((self.hasher.hash_one(label), slot)) {
                Entry::Vacant(entry) => _ = entry.insert(change),
                Entry::Occupied(entry) if entry.get() + change == 0 => _ = entry.remove(),
                Entry::Occupied(mut entry) => *entry.get_mut() += change,
            }
        }
    }

    /// Returns the slots of all nodes that may run a pod with this label.
    pub(crate) fn slots(&self, label: &(SmolStr, SmolStr)) -> impl Iterator<Item = usize> {
        let hash = self.hasher.hash_one(label);
        self.counts.range((hash, 0)..=(hash, usize::MAX)).map(|((_, slot), _)| *slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_until_its_last_pod_with_the_label_is_gone() {
        let [web, db] = ["web", "db"].map(|app| [(SmolStr::new("app"), SmolStr::new(app))]);
        let mut index = LabelSlots::default();
        for (labels, slot, change) in [(&web, 3, 1), (&web, 3, 1), (&web, 1, 1), (&db, 2, 1), (&web, 3, -1)] {
            index.count_pod(labels, slot, change);
        }
        assert_eq!(index.slots(&web[0]).collect::<Vec<_>>(), [1, 3]);
        index.count_pod(&web, 3, -1);
        assert_eq!(index.slots(&web[0]).collect::<Vec<_>>(), [1]);
    }
}
