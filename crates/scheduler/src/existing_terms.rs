//! The affinity and anti-affinity terms of pods that are already on a node, which affect where new pods can go. Each
//! distinct term is stored once, with its total weight on each node, so ten thousand pods of one workload need only one
//! entry.

use crate::pod::PodInfo;
use crate::pod::terms::{AffinityTerm, LabelList};
use crate::pod_counts::LabelIndex;
use crate::topology::{NO_DOMAIN, Topology};
use std::collections::HashMap;
use std::sync::Arc;

/// The effect of a placed pod's term on the pods that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TermKind {
    /// Excludes the selected pods from the placed pod's topology domain.
    RequiredAntiAffinity,
    /// The placed pod has required affinity to the selected pods, which raises the score of the nodes in its domain.
    RequiredAffinity,
    /// Raises the score of the nodes in the placed pod's domain, or lowers it if the weight is negative.
    Preferred,
}

/// One distinct term.
#[derive(Debug)]
pub(crate) struct ExistingTerm {
    pub(crate) term: AffinityTerm,
    pub(crate) kind: TermKind,
    weight_by_slot: HashMap<usize, i64>,
    /// Number of pods that have the term.
    pod_count: usize,
    /// The total weight in each topology domain. Empty if the weights must be recomputed.
    weight_by_domain: Vec<i64>,
}

impl ExistingTerm {
    /// Returns the term's total weight in a topology domain.
    pub(crate) fn weight(&self, domain: u32) -> i64 {
        usize::try_from(domain).ok().and_then(|d| self.weight_by_domain.get(d)).copied().unwrap_or(0)
    }
    fn add(&mut self, slot: usize, weight: i64, topology: Option<&Topology>) {
        let slot_weight = self.weight_by_slot.entry(slot).or_insert(0);
        *slot_weight += weight;
        if *slot_weight == 0 {
            self.weight_by_slot.remove(&slot);
        }
        let Some(topology) = topology else { return };
        if self.weight_by_domain.is_empty() {
            return self.recompute_domain_weights(topology);
        }
        self.weight_by_domain.resize(topology.domain_count(), 0);
        add_to_domain(&mut self.weight_by_domain, topology.domain_of(slot), weight);
    }
    fn recompute_domain_weights(&mut self, topology: &Topology) {
        self.weight_by_domain = vec![0; topology.domain_count()];
        for (slot, weight) in &self.weight_by_slot {
            add_to_domain(&mut self.weight_by_domain, topology.domain_of(*slot), *weight);
        }
    }
}

fn add_to_domain(weight_by_domain: &mut [i64], domain: u32, weight: i64) {
    if domain == NO_DOMAIN {
        return;
    }
    if let Some(sum) = usize::try_from(domain).ok().and_then(|d| weight_by_domain.get_mut(d)) {
        *sum += weight;
    }
}

/// Returns a pod's affinity and anti-affinity terms, each with its kind and weight.
pub(crate) fn terms_of(pod: &PodInfo) -> impl Iterator<Item = (TermKind, i64, &AffinityTerm)> {
    let affinity = &pod.template.affinity;
    let required_anti = affinity.required_anti_affinity.iter().map(|t| (TermKind::RequiredAntiAffinity, 1, t));
    let required = affinity.required_affinity.iter().map(|t| (TermKind::RequiredAffinity, 1, t));
    let preferred = affinity.preferred_affinity.iter().map(|(w, t)| (TermKind::Preferred, *w, t));
    let preferred_anti = affinity.preferred_anti_affinity.iter().map(|(w, t)| (TermKind::Preferred, -w, t));
    required_anti.chain(required).chain(preferred).chain(preferred_anti)
}

fn key_of(kind: TermKind, weight: i64, term: &AffinityTerm) -> Arc<str> {
    match kind {
        TermKind::RequiredAntiAffinity => format!("!{}", term.key).into(),
        TermKind::RequiredAffinity => format!("={}", term.key).into(),
        // The weight is part of the key, so that positive and negative weights never cancel out to zero in one entry.
        TermKind::Preferred => format!("{weight}{}", term.key).into(),
    }
}

/// All terms of placed pods.
#[derive(Debug, Default)]
pub(crate) struct ExistingTerms {
    by_key: HashMap<Arc<str>, ExistingTerm>,
    index: LabelIndex,
}

impl ExistingTerms {
    /// Updates the terms for a pod that was added to a node (`sign` is 1) or removed from it (`sign` is -1). `slot` is
    /// the node's index in the snapshot. `topology` must be able to look up the topology key of each of the pod's
    /// terms.
    pub(crate) fn count_pod<'t>(
        &mut self,
        pod: &PodInfo,
        slot: usize,
        sign: i64,
        topology: impl Fn(&str) -> Option<&'t Topology>,
    ) {
        for (kind, weight, term) in terms_of(pod) {
            let key = key_of(kind, weight, term);
            if !self.by_key.contains_key(&key) {
                self.index.insert(&term.selector, Arc::clone(&key));
            }
            let existing_term = self.by_key.entry(Arc::clone(&key)).or_insert_with(|| ExistingTerm {
                term: term.clone(),
                kind,
                weight_by_slot: HashMap::new(),
                pod_count: 0,
                weight_by_domain: Vec::new(),
            });
            existing_term.pod_count =
                if sign > 0 { existing_term.pod_count + 1 } else { existing_term.pod_count.saturating_sub(1) };
            existing_term.add(slot, sign * weight, topology(&term.topology_key));
            if existing_term.pod_count == 0 {
                self.by_key.remove(&key);
                self.index.remove(&term.selector, &key);
            }
        }
    }
    /// Recomputes the weights after nodes have changed.
    pub(crate) fn recompute_weights<'t>(&mut self, topology: impl Fn(&str) -> Option<&'t Topology>) {
        for existing_term in self.by_key.values_mut() {
            match topology(&existing_term.term.topology_key) {
                Some(topology) => existing_term.recompute_domain_weights(topology),
                None => existing_term.weight_by_domain.clear(),
            }
        }
    }
    /// Returns the topology keys of all terms.
    pub(crate) fn topology_keys(&self) -> impl Iterator<Item = &smol_str::SmolStr> {
        self.by_key.values().map(|existing_term| &existing_term.term.topology_key)
    }
    /// Returns the terms that select a pod.
    pub(crate) fn matching<'a>(
        &'a self,
        pod: &'a PodInfo,
        namespace_labels: Option<&'a LabelList>,
    ) -> impl Iterator<Item = &'a ExistingTerm> {
        let selects_pod =
            move |existing_term: &&ExistingTerm| existing_term.term.selector.matches(pod, namespace_labels);
        self.index.candidates(&pod.labels).filter_map(|key| self.by_key.get(key)).filter(selects_pod)
    }
}
