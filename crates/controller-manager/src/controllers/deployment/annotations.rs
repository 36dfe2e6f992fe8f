//! The annotations that a Deployment, its ReplicaSets and kubectl use.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use std::collections::BTreeMap;

/// The revision number of a ReplicaSet. On a Deployment, this annotation holds the revision of the newest ReplicaSet.
pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
/// The revisions that a ReplicaSet had before a rollback gave it a new one, separated by commas.
pub(super) const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
/// The Deployment's number of replicas when the ReplicaSet was last scaled.
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// The Deployment's number of replicas plus the maximum surge when the ReplicaSet was last scaled.
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Asks for a rollback of the Deployment to this revision, or to the previous one if the value is 0.
pub(super) const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
/// The label that distinguishes the pods of one ReplicaSet from those of the Deployment's other ReplicaSets.
pub(super) const HASH_LABEL: &str = "pod-template-hash";

/// Annotations that are not copied to ReplicaSets.
const ANNOTATIONS_TO_SKIP: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    ROLLBACK_TO,
];
/// Maximum length of the revision history in bytes.
const MAX_HISTORY_BYTES: usize = 2000;

/// Returns the revision in the annotations, or 0 if there is none.
pub(super) fn revision(annotations: Option<&BTreeMap<String, String>>) -> i64 {
    annotations.and_then(|a| a.get(REVISION)).and_then(|r| r.parse().ok()).unwrap_or(0)
}

/// Records the Deployment's desired and maximum replica counts in a ReplicaSet's annotations.
pub(super) fn set_replicas_annotations(set: &mut ReplicaSet, desired: i32, max: i32) {
    let annotations = set.metadata.annotations.get_or_insert_with(BTreeMap::new);
    annotations.insert(DESIRED_REPLICAS.into(), desired.to_string());
    annotations.insert(MAX_REPLICAS.into(), max.to_string());
}

/// Replaces the Deployment's annotations with those of a ReplicaSet, except for the ones that are never copied.
pub(super) fn restore_from_replica_set(deployment: &mut Deployment, set: &ReplicaSet) {
    let is_copied = |key: &str| !ANNOTATIONS_TO_SKIP.contains(&key);
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| !is_copied(key));
    annotations.extend(set.metadata.annotations.clone().into_iter().flatten().filter(|(key, _)| is_copied(key)));
}

/// Updates the annotations of the new ReplicaSet: copies the Deployment's annotations, and sets the revision and the
/// revision history.
pub(super) fn annotate_new_replica_set(set: &mut ReplicaSet, deployment: &Deployment, revision: i64) {
    let annotations = set.metadata.annotations.get_or_insert_with(BTreeMap::new);
    for (key, value) in
        deployment.metadata.annotations.iter().flatten().filter(|(k, _)| !ANNOTATIONS_TO_SKIP.contains(&k.as_str()))
    {
        annotations.insert(key.clone(), value.clone());
    }
    let old_revision_text = annotations.get(REVISION).cloned();
    let old_revision = old_revision_text.as_ref().and_then(|r| r.parse::<i64>().ok()).unwrap_or(0);
    if old_revision >= revision {
        return;
    }
    annotations.insert(REVISION.into(), revision.to_string());
    if let Some(old_revision_text) = old_revision_text.filter(|text| !text.is_empty()) {
        let history = annotations.get(REVISION_HISTORY).filter(|h| !h.is_empty());
        let mut history = history.map_or_else(|| old_revision_text.clone(), |h| format!("{h},{old_revision_text}"));
        while history.len() > MAX_HISTORY_BYTES {
            history = history.split_once(',').map(|(_, rest)| rest.to_owned()).unwrap_or_default();
        }
        annotations.insert(REVISION_HISTORY.into(), history);
    }
}
