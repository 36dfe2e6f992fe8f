//! The indexes that several controllers use. Each controller that looks up objects in an index requests it on its
//! watch, and the shared informer builds it once.

use crate::extracts::{PodExtract, SelectorExtract};
use kybern_client::store::{Index, Item, label_hash};
use smol_str::SmolStr;

/// Scheduled pods by the name of their node.
pub(crate) const PODS_BY_NODE: Index = Index::Computed { name: "node", values: pod_node };
/// Pods by the names of their PersistentVolumeClaims.
pub(crate) const PODS_BY_CLAIM: Index = Index::Computed { name: "claim", values: pod_claims };
/// Objects with a selector by the hash of one label that it requires, or by the empty string if it requires none.
pub(crate) const BY_SELECTED_LABEL: Index = Index::Computed { name: "selector", values: selected_label };

fn selected_label(item: &Item) -> Vec<SmolStr> {
    let label = item.extract::<SelectorExtract>().and_then(|selector| selector.0.required_labels().next());
    vec![label.map(|(key, value)| label_hash(key, value)).unwrap_or_default()]
}

fn pod_node(item: &Item) -> Vec<SmolStr> {
    item.extract::<PodExtract>().map(|pod| pod.node.clone()).filter(|node| !node.is_empty()).into_iter().collect()
}

fn pod_claims(item: &Item) -> Vec<SmolStr> {
    item.extract::<PodExtract>().map(|pod| pod.claims.to_vec()).unwrap_or_default()
}
