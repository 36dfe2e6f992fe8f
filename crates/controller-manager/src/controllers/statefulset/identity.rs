//! Derives the names, labels and claims of a StatefulSet's pods from their ordinals.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume};
use kybern_api::object::Object;
use kybern_client::transport::MERGE_PATCH;
use kybern_client::typed;
use kybern_json::json;
use kybern_reconcile::plan::{Action, ObjectRef};
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// Label with the name of the pod's revision.
pub(super) const REVISION_LABEL: &str = "controller-revision-hash";
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Parses a pod's name into the name of its StatefulSet and its ordinal.
pub(super) fn parse_pod_name(pod: &str) -> Option<(&str, i64)> {
    let (set_name, ordinal) = pod.rsplit_once('-')?;
    let is_numeric = !ordinal.is_empty() && ordinal.bytes().all(|b| b.is_ascii_digit());
    // Ordinals have no leading zeros, so that each pod has a unique name: web-01 is not valid.
    let is_canonical = ordinal == "0" || !ordinal.starts_with('0');
    if !is_numeric || !is_canonical {
        return None;
    }
    ordinal.parse::<i32>().ok().map(|n| (set_name, i64::from(n)))
}

/// Returns the name of a pod.
pub(super) fn pod_name(set_name: &str, ordinal: i64) -> SmolStr {
    smol_str::format_smolstr!("{set_name}-{ordinal}")
}

/// Returns the name of a pod's claim.
pub(super) fn claim_name(claim_template: &str, set_name: &str, ordinal: i64) -> SmolStr {
    smol_str::format_smolstr!("{claim_template}-{set_name}-{ordinal}")
}

/// Returns the names of the volumeClaimTemplates.
pub(super) fn claim_template_names(set: &StatefulSet) -> impl Iterator<Item = &str> {
    let templates = set.spec.volume_claim_templates.as_deref().unwrap_or_default();
    templates.iter().filter_map(|t| t.metadata.name.as_deref())
}

/// Returns the labels that identify a pod.
fn identity_labels(set_name: &str, ordinal: i64) -> [(&'static str, String); 2] {
    [(POD_NAME_LABEL, pod_name(set_name, ordinal).to_string()), (POD_INDEX_LABEL, ordinal.to_string())]
}

/// Builds the pod with this ordinal from a revision's template.
pub(super) fn new_pod(
    owner: &Object,
    set: &StatefulSet,
    ordinal: i64,
    revision: &str,
    template: PodTemplateSpec,
) -> Pod {
    let name = pod_name(&owner.metadata.name, ordinal);
    let mut pod = crate::pod_template::pod_from_template::<StatefulSet>(owner, template);
    let labels = pod.metadata.labels.get_or_insert_with(BTreeMap::new);
    labels.extend(identity_labels(&owner.metadata.name, ordinal).map(|(key, value)| (key.to_owned(), value)));
    labels.insert(REVISION_LABEL.into(), revision.to_owned());
    pod.metadata.name = Some(name.to_string());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name.to_string());
    spec.subdomain = set.spec.service_name.clone().filter(|s| !s.is_empty());
    let claim_templates: Vec<&str> = claim_template_names(set).collect();
    let mut volumes: Vec<Volume> =
        claim_templates.iter().map(|c| claim_volume(c, &owner.metadata.name, ordinal)).collect();
    volumes.extend(spec.volumes.take().into_iter().flatten().filter(|v| !claim_templates.contains(&v.name.as_str())));
    spec.volumes = (!volumes.is_empty()).then_some(volumes);
    pod
}

fn claim_volume(claim_template: &str, set_name: &str, ordinal: i64) -> Volume {
    let source = PersistentVolumeClaimVolumeSource {
        claim_name: claim_name(claim_template, set_name, ordinal).to_string(),
        read_only: None,
    };
    Volume { name: claim_template.to_owned(), persistent_volume_claim: Some(source), ..Volume::default() }
}

/// Restores the labels that identify a pod, if they are missing or wrong.
pub(super) fn restore_labels(pod: &Object, set_name: &str, ordinal: i64) -> Option<Action> {
    let expected = identity_labels(set_name, ordinal);
    if expected.iter().all(|(key, value)| pod.metadata.label(key) == Some(value)) {
        return None;
    }
    let labels: BTreeMap<&str, &String> = expected.iter().map(|(k, v)| (*k, v)).collect();
    Some(Action::Patch {
        to: ObjectRef::to(&typed::resource::<Pod>(), pod),
        subresource: "",
        media_type: MERGE_PATCH,
        patch: json!({"metadata": {"labels": labels, "resourceVersion": pod.revision.to_string()}}),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_are_parsed_from_names() {
        assert_eq!(parse_pod_name("web-0"), Some(("web", 0)));
        assert_eq!(parse_pod_name("my-web-12"), Some(("my-web", 12)));
        for invalid in ["web", "web-", "web-x", "web-01", "web-00", "web--", "web-99999999999", "web-+1"] {
            assert_eq!(parse_pod_name(invalid), None, "{invalid}");
        }
    }
}
