//! Builds a DaemonSet's pod for a node: the pod template, plus tolerations for node conditions and an affinity for that
//! node.

use super::HASH_LABEL;
use crate::owned_pods::OwnedPod;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, PodTemplateSpec, Toleration,
};
use kybern_api::object::Object;
use kybern_api::placement::{NO_EXECUTE, NO_SCHEDULE};
use kybern_client::transport::MERGE_PATCH;
use kybern_client::typed;
use kybern_json::json;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, ObjectRef};
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// The node condition taints that every daemon pod tolerates, as (key, effect).
const DAEMON_TOLERATIONS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", NO_EXECUTE),
    ("node.kubernetes.io/unreachable", NO_EXECUTE),
    ("node.kubernetes.io/disk-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/memory-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/pid-pressure", NO_SCHEDULE),
    ("node.kubernetes.io/unschedulable", NO_SCHEDULE),
];
/// This taint is only tolerated by pods that use the host network, because they may be the ones that set up the pod
/// network.
const NETWORK_UNAVAILABLE: (&str, &str) = ("node.kubernetes.io/network-unavailable", NO_SCHEDULE);

/// Annotation that counts how many of the DaemonSet's pods failed in a row on the node before this pod was created. It
/// is stored on the pod so that the backoff survives a leader change.
const FAILURES_ANNOTATION: &str = "kybern.io/failed-before";

/// The template's spec plus the tolerations that every daemon pod gets. Used to decide which nodes can run the pod.
pub(super) struct SchedulingSpec {
    pub(super) spec: PodSpec,
}

impl SchedulingSpec {
    pub(super) fn from_template(template: &PodTemplateSpec) -> Self {
        let mut spec = template.spec.clone().unwrap_or_default();
        add_tolerations(&mut spec);
        Self { spec }
    }
}

/// Returns the pod for a node.
pub(super) fn new_pod(owner: &Object, template: &PodTemplateSpec, hash: &str, node: &str, failures: u32) -> Pod {
    let mut pod = crate::pod_template::pod_from_template::<DaemonSet>(owner, template.clone());
    let labels = pod.metadata.labels.get_or_insert_with(BTreeMap::new);
    labels.insert(HASH_LABEL.into(), hash.to_owned());
    if failures > 0 {
        let annotations = pod.metadata.annotations.get_or_insert_with(BTreeMap::new);
        annotations.insert(FAILURES_ANNOTATION.into(), failures.to_string());
    }
    let spec = pod.spec.get_or_insert_default();
    add_tolerations(spec);
    require_node(spec, node);
    pod
}

fn add_tolerations(spec: &mut PodSpec) {
    let host_network_taint = spec.host_network.unwrap_or(false).then_some(NETWORK_UNAVAILABLE);
    let tolerations = spec.tolerations.get_or_insert_with(Vec::new);
    for (key, effect) in DAEMON_TOLERATIONS.into_iter().chain(host_network_taint) {
        let toleration = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        let is_same = |t: &Toleration| {
            t.key == toleration.key && t.operator == toleration.operator && t.effect == toleration.effect
        };
        match tolerations.iter_mut().find(|t| is_same(t)) {
            Some(existing) => *existing = toleration,
            None => tolerations.push(toleration),
        }
    }
}

/// Pins the pod to `node` with a node affinity. This replaces the template's required node affinity, which `node` is
/// already known to satisfy.
fn require_node(spec: &mut PodSpec, node: &str) {
    let name_requirement = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![name_requirement]) };
    let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
}

/// Returns the name of the node that a pod is bound to or was created for. The name is empty if there is no such node.
pub(super) fn target_node(daemon_pod: &OwnedPod<'_>) -> Result<SmolStr, Error> {
    if !daemon_pod.extract.node.is_empty() {
        return Ok(daemon_pod.extract.node.clone());
    }
    let pod = decode_pod(daemon_pod)?;
    let required_terms = pod
        .spec
        .and_then(|s| s.affinity?.node_affinity?.required_during_scheduling_ignored_during_execution)
        .map(|r| r.node_selector_terms)
        .unwrap_or_default();
    let mut fields = required_terms.into_iter().flat_map(|t| t.match_fields.unwrap_or_default());
    let name_requirement = fields.find(|f| f.key == "metadata.name" && f.operator == "In");
    let name = name_requirement.and_then(|f| f.values).filter(|v| v.len() == 1).and_then(|v| v.into_iter().next());
    Ok(name.map(SmolStr::from).unwrap_or_default())
}

/// Returns how many of the DaemonSet's pods failed in a row on the node before this pod was created.
pub(super) fn previous_failures(daemon_pod: &OwnedPod<'_>) -> Result<u32, Error> {
    let annotations = decode_pod(daemon_pod)?.metadata.annotations.unwrap_or_default();
    Ok(annotations.get(FAILURES_ANNOTATION).and_then(|n| n.parse().ok()).unwrap_or(0))
}

fn decode_pod(daemon_pod: &OwnedPod<'_>) -> Result<Pod, Error> {
    daemon_pod.object.deserialize().map_err(|e| Error::Decode(daemon_pod.object.metadata.key(), e))
}

/// Returns an action that relabels a pod with the hash of another revision that has the same template.
pub(super) fn relabel(pod: &Object, hash: &str) -> Action {
    Action::Patch {
        to: ObjectRef::to(&typed::resource::<Pod>(), pod),
        subresource: "",
        media_type: MERGE_PATCH,
        patch: json!({"metadata": {"labels": {HASH_LABEL: hash}, "resourceVersion": pod.revision.to_string()}}),
    }
}
