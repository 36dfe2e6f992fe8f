//! Runs a profile's filters for one pod.

use crate::framework::{FilterFn, FilterStatus, PreFilterResult, Reason, WhatIf};
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::snapshot::Snapshot;
use smol_str::SmolStr;
use std::collections::HashSet;

/// The number of rejected nodes for each reason.
#[derive(Debug, Default)]
pub(crate) struct ReasonCounts(Vec<(Reason, usize)>);

impl ReasonCounts {
    /// Adds `node_count` to the number of nodes that were rejected for `reason`.
    pub(crate) fn add(&mut self, reason: &Reason, node_count: usize) {
        match self.0.iter_mut().find(|(r, _)| r == reason) {
            Some((_, count)) => *count += node_count,
            None => self.0.push((reason.clone(), node_count)),
        }
    }
    /// Returns a message such as `0/5 nodes are available: 2 node(s) were unschedulable, 3 Insufficient cpu.`
    pub(crate) fn message(&self, total_nodes: usize) -> String {
        let parts = self.0.iter().filter(|(_, n)| *n > 0).map(|(reason, n)| format!("{n} {reason}"));
        let mut parts: Vec<String> = parts.collect();
        parts.sort();
        match parts.is_empty() {
            true => format!("0/{total_nodes} nodes are available:"),
            false => format!("0/{total_nodes} nodes are available: {}.", parts.join(", ")),
        }
    }
}

/// A profile's filters, prepared for one pod.
pub(crate) struct PreparedFilters<'a> {
    pod: &'a PodInfo,
    snapshot: &'a Snapshot,
    filter_fns: Vec<(usize, FilterFn<'a>)>,
    /// If a filter has narrowed down the eligible nodes: their names, and the index of that filter.
    pub(crate) node_names: Option<(HashSet<SmolStr>, usize)>,
}

impl<'a> PreparedFilters<'a> {
    /// Prepares the filters. If a filter rejects all nodes, returns that filter's index and reason.
    pub(crate) fn new(profile: &'a Profile, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Self, (usize, String)> {
        let mut prepared = Self { pod, snapshot, filter_fns: Vec::new(), node_names: None };
        for (index, filter) in profile.filters.iter().enumerate() {
            match filter.pre_filter(pod, snapshot) {
                PreFilterResult::Skip => {}
                PreFilterResult::Filter(filter_fn) => prepared.filter_fns.push((index, filter_fn)),
                PreFilterResult::FilterSubset(names, filter_fn) => {
                    prepared.filter_fns.push((index, filter_fn));
                    prepared.node_names = Some((names, index));
                }
                PreFilterResult::Reject(reason) => return Err((index, reason)),
            }
        }
        Ok(prepared)
    }
    /// Tests a node both with and without the pods nominated for it, because they may or may not end up there. Returns
    /// the index of the filter that rejected the node, or `None` if the pod fits.
    pub(crate) fn run_with_nominated_pods<'p>(
        &self,
        slot: usize,
        what_if: &mut WhatIf<'p>,
        status: &mut FilterStatus,
    ) -> Option<usize>
    where
        'a: 'p,
    {
        if !self.snapshot.nominations.is_empty()
            && let Some(node) = self.snapshot.node(slot)
        {
            let snapshot: &'a Snapshot = self.snapshot;
            let nominated_pods = snapshot.nominations.pods_ahead_of(self.pod, &node.name);
            nominated_pods.for_each(|p| what_if.add(p));
            if !what_if.added().is_empty() {
                let rejected_by = self.first_rejecting_filter(slot, what_if, status);
                what_if.remove_added();
                if rejected_by.is_some() {
                    return rejected_by;
                }
            }
        }
        self.first_rejecting_filter(slot, what_if, status)
    }
    /// Returns the index of the first filter that rejects the node.
    fn first_rejecting_filter(&self, slot: usize, what_if: &WhatIf<'_>, status: &mut FilterStatus) -> Option<usize> {
        self.filter_fns.iter().find_map(|(index, filter_fn)| {
            filter_fn(slot, what_if, status);
            (!status.is_success()).then_some(*index)
        })
    }
}
