//! The indexes that several controllers use. Each controller that looks up objects in an index requests it on its
//! watch, and the shared informer builds it once.

use crate::extracts::PodExtract;
use kybern_client::store::{Index, Item};
use smol_str::SmolStr;

/// Scheduled pods by the name of their node.
pub(crate) const PODS_BY_NODE: Index = Index::Computed { name: "node", values: pod_node };
/// Pods by the names of their PersistentVolumeClaims.
pub(crate) const PODS_BY_CLAIM: Index = Index::Computed { name: "claim", values: pod_claims };

fn pod_node(item: &Item) -> Vec<SmolStr> {
    item.extract::<PodExtract>().map(|pod| pod.node.clone()).filter(|node| !node.is_empty()).into_iter().collect()
}

fn pod_claims(item: &Item) -> Vec<SmolStr> {
    item.extract::<PodExtract>().map(|pod| pod.claims.to_vec()).unwrap_or_default()
}
