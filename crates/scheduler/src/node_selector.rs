//! Selects nodes by their labels and names.

use crate::node::NodeInfo;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use kybern_api::placement;
use smol_str::SmolStr;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// A pod's nodeSelector and required node affinity.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RequiredNodeAffinity {
    /// Identifies this combination of selector and affinity, for caching.
    pub(crate) key: Arc<str>,
    selector: BTreeMap<SmolStr, SmolStr>,
    required: Option<NodeSelector>,
}

impl RequiredNodeAffinity {
    /// Combines a nodeSelector and required affinity. Returns None if both are absent.
    pub(crate) fn new(selector: BTreeMap<SmolStr, SmolStr>, required: Option<NodeSelector>) -> Option<Self> {
        let key = format!("{selector:?}{required:?}").into();
        (!selector.is_empty() || required.is_some()).then_some(Self { key, selector, required })
    }
    /// Returns true if the node matches.
    pub(crate) fn fits(&self, node: &NodeInfo) -> bool {
        self.selector.iter().all(|(k, v)| node.label(k) == Some(v.as_str()))
            && self.required.as_ref().is_none_or(|r| any_term_matches(r, node))
    }
    /// If every term restricts `metadata.name`, returns the node names that the terms allow. No other node can match.
    pub(crate) fn eligible_node_names(&self) -> Option<HashSet<SmolStr>> {
        let mut names = HashSet::new();
        for term in &self.required.as_ref()?.node_selector_terms {
            let fields = term.match_fields.as_deref().unwrap_or_default();
            let is_name_requirement = |r: &&NodeSelectorRequirement| r.key == "metadata.name" && r.operator == "In";
            let values = |r: &NodeSelectorRequirement| -> HashSet<SmolStr> {
                r.values.iter().flatten().map(SmolStr::from).collect()
            };
            names.extend(fields.iter().filter(is_name_requirement).map(values).reduce(|a, b| &a & &b)?);
        }
        Some(names)
    }
}

/// Returns true if a node matches one of the terms.
pub(crate) fn any_term_matches(selector: &NodeSelector, node: &NodeInfo) -> bool {
    selector.node_selector_terms.iter().any(|t| term_matches(t, node))
}

/// Returns true if a node matches a term. An empty term matches no node.
pub(crate) fn term_matches(term: &NodeSelectorTerm, node: &NodeInfo) -> bool {
    placement::matches_node_selector_term(term, &node.name, |key| node.label(key))
}
