//! Counts the pods that match a selector, per node and per topology domain. The counts are updated as pods are added
//! and removed, so they need not be recomputed for every decision and every node.

use crate::pod::PodInfo;
use crate::pod::terms::{LabelList, PodSelector};
use crate::topology::{NO_DOMAIN, Topology};
use smol_str::SmolStr;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Maximum number of selectors whose counts are cached. The least recently used ones are evicted. Each takes
/// about 20 bytes per node.
const MAX_CACHED_SELECTORS: usize = 256;

/// Given a pod's labels, finds the selectors that may match the pod.
#[derive(Debug, Default)]
pub(crate) struct LabelIndex {
    by_label: HashMap<SmolStr, HashMap<SmolStr, Vec<Arc<str>>>>,
    unindexed: Vec<Arc<str>>,
}

impl LabelIndex {
    /// Adds a selector to the index. `candidates` identifies it by `key`.
    pub(crate) fn insert(&mut self, selector: &PodSelector, key: Arc<str>) {
        match selector.index_label() {
            Some((label, value)) => self.by_label.entry(label).or_default().entry(value).or_default().push(key),
            None => self.unindexed.push(key),
        }
    }
    /// Removes the selector that was added with `key`.
    pub(crate) fn remove(&mut self, selector: &PodSelector, key: &str) {
        let Some((label, value)) = selector.index_label() else {
            self.unindexed.retain(|k| &**k != key);
            return;
        };
        let Some(by_value) = self.by_label.get_mut(&label) else { return };
        let Some(keys) = by_value.get_mut(&value) else { return };
        keys.retain(|k| &**k != key);
        if keys.is_empty() {
            by_value.remove(&value);
        }
        if by_value.is_empty() {
            self.by_label.remove(&label);
        }
    }
    /// Returns the keys of all selectors that may match a pod with these labels.
    pub(crate) fn candidates<'a>(&'a self, labels: &'a LabelList) -> impl Iterator<Item = &'a Arc<str>> {
        let indexed_keys = labels.iter().filter_map(|(label, value)| self.by_label.get(label)?.get(value)).flatten();
        indexed_keys.chain(&self.unindexed)
    }
}

/// The number of matching pods in each domain of one topology. Only pods on eligible nodes are counted.
#[derive(Debug, Clone, Default)]
pub(crate) struct DomainCounts {
    /// The domain of each node, by its slot in the snapshot; [`NO_DOMAIN`] for nodes that are not eligible.
    domain_by_slot: Vec<u32>,
    /// The number of matching pods, by domain.
    counts: Vec<i64>,
    nodes_by_domain: Vec<u32>,
    /// For each pod count, the number of domains with that many matching pods. Domains without eligible nodes are left
    /// out.
    domains_by_count: BTreeMap<i64, u32>,
    total: i64,
    domain_count: i64,
}

impl DomainCounts {
    fn new(by_slot: &[i64], topology: &Topology, eligible: impl Fn(usize) -> bool) -> Self {
        let slots = by_slot.len();
        let domain_by_slot: Vec<u32> =
            (0..slots).map(|s| if eligible(s) { topology.domain_of(s) } else { NO_DOMAIN }).collect();
        let mut domains = Self {
            counts: vec![0; topology.domain_count()],
            nodes_by_domain: vec![0; topology.domain_count()],
            domain_by_slot,
            ..Self::default()
        };
        for (slot, count) in by_slot.iter().enumerate() {
            if let Some(index) = domains.domain_index(slot) {
                domains.counts[index] += count;
                domains.nodes_by_domain[index] += 1;
                domains.total += count;
            }
        }
        for (count, _) in domains.counts.iter().zip(&domains.nodes_by_domain).filter(|(_, nodes)| **nodes > 0) {
            *domains.domains_by_count.entry(*count).or_insert(0) += 1;
            domains.domain_count += 1;
        }
        domains
    }
    fn domain_index(&self, slot: usize) -> Option<usize> {
        let domain = *self.domain_by_slot.get(slot)?;
        if domain == NO_DOMAIN { None } else { usize::try_from(domain).ok() }
    }
    fn add(&mut self, slot: usize, change: i64) {
        let Some(index) = self.domain_index(slot) else { return };
        let old = self.counts[index];
        self.counts[index] += change;
        self.total += change;
        if let Some(domain_count) = self.domains_by_count.get_mut(&old) {
            *domain_count -= 1;
            if *domain_count == 0 {
                self.domains_by_count.remove(&old);
            }
        }
        *self.domains_by_count.entry(old + change).or_insert(0) += 1;
    }
    /// Returns true if the node in a slot is eligible.
    pub(crate) fn is_eligible(&self, slot: usize) -> bool {
        self.domain_index(slot).is_some()
    }
    /// Returns the number of matching pods in a domain.
    pub(crate) fn count(&self, domain: u32) -> i64 {
        usize::try_from(domain).ok().and_then(|d| self.counts.get(d)).copied().unwrap_or(0)
    }
    /// Returns the number of matching pods in all domains together.
    pub(crate) fn total(&self) -> i64 {
        self.total
    }
    /// Returns the number of domains that have eligible nodes.
    pub(crate) fn domain_count(&self) -> i64 {
        self.domain_count
    }
    /// Returns the lowest pod count in any domain, as if `change` pods were added to the node in `slot`.
    pub(crate) fn min_count(&self, slot: usize, change: i64) -> i64 {
        let mut domains_by_count = self.domains_by_count.iter();
        let Some((lowest, domains_at_lowest)) = domains_by_count.next() else { return 0 };
        let Some(index) = self.domain_index(slot).filter(|_| change != 0) else { return *lowest };
        let (old, new) = (self.counts[index], self.counts[index] + change);
        let lowest_of_others = if old == *lowest && *domains_at_lowest == 1 {
            domains_by_count.next().map_or(new, |(next, _)| *next)
        } else {
            *lowest
        };
        lowest_of_others.min(new)
    }
}

/// The number of matching pods on each node.
#[derive(Debug)]
struct SelectorCounts {
    selector: PodSelector,
    by_slot: Arc<Vec<i64>>,
    /// The counts per domain, by topology key and eligibility key (see `matching_pods_by_domain`).
    domains: HashMap<(SmolStr, Arc<str>), Arc<DomainCounts>>,
    last_used: u64,
}

/// The cached counts of all selectors.
#[derive(Debug, Default)]
pub(crate) struct PodCountCache {
    by_key: HashMap<Arc<str>, SelectorCounts>,
    index: LabelIndex,
    use_counter: u64,
}

impl PodCountCache {
    /// Drops all counts. Called when nodes or namespaces have changed.
    pub(crate) fn clear(&mut self) {
        self.by_key.clear();
        self.index = LabelIndex::default();
    }
    /// Updates the counts for a pod that was added to the node in `slot` (`change` is 1) or removed from it (`change`
    /// is -1).
    pub(crate) fn count_pod(&mut self, pod: &PodInfo, namespace_labels: Option<&LabelList>, slot: usize, change: i64) {
        for key in self.index.candidates(&pod.labels) {
            let Some(pod_count) = self.by_key.get_mut(key).filter(|c| c.selector.matches(pod, namespace_labels)) else {
                continue;
            };
            let by_slot = Arc::make_mut(&mut pod_count.by_slot);
            if by_slot.len() <= slot {
                by_slot.resize(slot + 1, 0);
            }
            by_slot[slot] += change;
            pod_count.domains.values_mut().for_each(|d| Arc::make_mut(d).add(slot, change));
        }
    }
    /// Returns the number of pods that `selector` selects, by slot. `count` computes the numbers if they are not
    /// cached.
    pub(crate) fn matching_pods_by_slot(
        &mut self,
        selector: &PodSelector,
        count: impl FnOnce() -> Vec<i64>,
    ) -> Arc<Vec<i64>> {
        Arc::clone(&self.get_or_compute(selector, count).by_slot)
    }
    /// Returns the number of pods that `selector` selects in each domain of a topology. Only nodes for which `eligible`
    /// returns true are counted; `eligibility_key` identifies that predicate in the cache.
    pub(crate) fn matching_pods_by_domain(
        &mut self,
        selector: &PodSelector,
        (topology_key, topology): (&SmolStr, &Topology),
        eligibility_key: &Arc<str>,
        count: impl FnOnce() -> Vec<i64>,
        eligible: impl Fn(usize) -> bool,
    ) -> Arc<DomainCounts> {
        let pod_count = self.get_or_compute(selector, count);
        let by_slot = &pod_count.by_slot;
        let counts = pod_count
            .domains
            .entry((topology_key.clone(), Arc::clone(eligibility_key)))
            .or_insert_with(|| Arc::new(DomainCounts::new(by_slot, topology, eligible)));
        Arc::clone(counts)
    }
    fn get_or_compute(&mut self, selector: &PodSelector, count: impl FnOnce() -> Vec<i64>) -> &mut SelectorCounts {
        self.use_counter += 1;
        if !self.by_key.contains_key(&selector.key) {
            self.evict_if_full();
            self.index.insert(selector, Arc::clone(&selector.key));
        }
        let pod_count = self.by_key.entry(Arc::clone(&selector.key)).or_insert_with(|| SelectorCounts {
            selector: selector.clone(),
            by_slot: Arc::new(count()),
            domains: HashMap::new(),
            last_used: 0,
        });
        pod_count.last_used = self.use_counter;
        pod_count
    }
    fn evict_if_full(&mut self) {
        if self.by_key.len() < MAX_CACHED_SELECTORS {
            return;
        }
        let mut last_used: Vec<u64> = self.by_key.values().map(|c| c.last_used).collect();
        last_used.sort_unstable();
        let median_last_used = last_used[last_used.len() / 2];
        let index = &mut self.index;
        self.by_key.retain(|key, pod_count| {
            let keep = pod_count.last_used > median_last_used;
            if !keep {
                index.remove(&pod_count.selector, key);
            }
            keep
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::meta::selector::Selector;
    use kybern_json::json;

    #[test]
    fn lowest_count_reflects_a_hypothetical_change() {
        let mut domains = DomainCounts {
            domain_by_slot: vec![0, 1, 2, NO_DOMAIN],
            counts: vec![3, 1, 2],
            nodes_by_domain: vec![1, 1, 1],
            domains_by_count: BTreeMap::from([(3, 1), (1, 1), (2, 1)]),
            total: 6,
            domain_count: 3,
        };
        assert_eq!(domains.min_count(0, 0), 1);
        assert_eq!(domains.min_count(0, -3), 0);
        assert_eq!(domains.min_count(1, 5), 2, "another domain then has the lowest count");
        assert_eq!(domains.min_count(3, 9), 1, "an ineligible node has no effect");
        domains.add(1, 2);
        assert_eq!((domains.min_count(0, 0), domains.total()), (2, 8));
    }

    #[test]
    fn removing_the_last_selector_for_a_label_removes_its_entry() {
        let selector = PodSelector::non_terminating(&"n".into(), Selector::from_map(Some(&json!({"app": "web"}))));
        let mut index = LabelIndex::default();
        index.insert(&selector, "a".into());
        index.insert(&selector, "b".into());
        index.remove(&selector, "a");
        assert_eq!(index.by_label["app"]["web"].len(), 1);
        index.remove(&selector, "b");
        assert!(index.by_label.is_empty());
    }
}
