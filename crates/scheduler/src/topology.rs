//! Topologies for spread constraints and pod affinity. A topology key is the key of a node label, and each value of
//! that label is a domain. Domains are numbered from 0, so that pod counts can be stored in arrays.

use crate::node::NodeInfo;
use smol_str::SmolStr;
use std::collections::HashMap;

/// The domain number of a node without the label.
pub(crate) const NO_DOMAIN: u32 = u32::MAX;

/// The domains of a topology key.
#[derive(Debug, Default)]
pub(crate) struct Topology {
    /// The domain of each node, indexed by the node's slot (its position in the snapshot).
    domain_by_slot: Vec<u32>,
    /// The number assigned to each domain, by label value.
    domain_by_value: HashMap<SmolStr, u32>,
}

impl Topology {
    /// Returns the domain of the node in a slot.
    pub(crate) fn domain_of(&self, slot: usize) -> u32 {
        self.domain_by_slot.get(slot).copied().unwrap_or(NO_DOMAIN)
    }
    /// Returns the number of domains, including those that no longer have nodes.
    pub(crate) fn domain_count(&self) -> usize {
        self.domain_by_value.len()
    }
    fn set(&mut self, slot: usize, value: Option<&str>) {
        if self.domain_by_slot.len() <= slot {
            self.domain_by_slot.resize(slot + 1, NO_DOMAIN);
        }
        self.domain_by_slot[slot] = value.map_or(NO_DOMAIN, |v| {
            let next = u32::try_from(self.domain_by_value.len()).unwrap_or(NO_DOMAIN);
            *self.domain_by_value.entry(v.into()).or_insert(next)
        });
    }
}

/// All topologies that are in use, by topology key.
#[derive(Debug, Default)]
pub(crate) struct Topologies {
    by_key: HashMap<SmolStr, Topology>,
}

impl Topologies {
    /// Returns a topology if it exists.
    pub(crate) fn get(&self, key: &str) -> Option<&Topology> {
        self.by_key.get(key)
    }
    /// Creates a topology if it does not exist.
    pub(crate) fn ensure<'a>(&mut self, key: &SmolStr, nodes: impl Iterator<Item = (usize, &'a NodeInfo)>) {
        if self.by_key.contains_key(key) {
            return;
        }
        let mut topology = Topology::default();
        nodes.for_each(|(slot, node)| topology.set(slot, node.label(key)));
        self.by_key.insert(key.clone(), topology);
    }
    /// Updates the topologies after the node in a slot was added, removed or relabelled. `node_count` is the total
    /// number of nodes. A topology that has accumulated many empty domains is dropped, and recreated when it is next
    /// used.
    pub(crate) fn update_node(&mut self, slot: usize, node: Option<&NodeInfo>, node_count: usize) {
        self.by_key.retain(|_, t| t.domain_count() <= 2 * node_count + 64);
        for (key, topology) in &mut self.by_key {
            topology.set(slot, node.and_then(|n| n.label(key)));
        }
    }
}
