//! The objects that a pod references.

use super::ReferencedKind;
use serde::Deserialize;

/// The fields of a pod that contain references.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PodView {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
    annotations: Option<Annotations>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Annotations {
    #[serde(rename = "kubernetes.io/config.mirror")]
    mirror: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    node_name: String,
    service_account_name: String,
    image_pull_secrets: Vec<LocalObjectReference>,
    volumes: Vec<Volume>,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    ephemeral_containers: Vec<Container>,
    resource_claims: Vec<ResourceClaimName>,
}

/// The fields of the pod's status that name the ResourceClaims created for the pod.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    resource_claim_statuses: Vec<ResourceClaimName>,
    extended_resource_claim_status: Option<ResourceClaimName>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceClaimName {
    /// `None` if the claim is created from a template, or if no claim was needed.
    resource_claim_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LocalObjectReference {
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    name: String,
    secret: Option<SecretName>,
    config_map: Option<LocalObjectReference>,
    projected: Option<Projected>,
    persistent_volume_claim: Option<ClaimName>,
    ephemeral: Option<Empty>,
    csi: Option<Csi>,
    azure_file: Option<SecretName>,
    cephfs: Option<VolumeWithSecretRef>,
    cinder: Option<VolumeWithSecretRef>,
    flex_volume: Option<VolumeWithSecretRef>,
    iscsi: Option<VolumeWithSecretRef>,
    rbd: Option<VolumeWithSecretRef>,
    #[serde(rename = "scaleIO")]
    scale_io: Option<VolumeWithSecretRef>,
    storageos: Option<VolumeWithSecretRef>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SecretName {
    secret_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ClaimName {
    claim_name: String,
}

#[derive(Debug, Default, Deserialize)]
struct Empty {}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Csi {
    node_publish_secret_ref: Option<LocalObjectReference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeWithSecretRef {
    secret_ref: Option<LocalObjectReference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Projected {
    sources: Vec<VolumeProjection>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeProjection {
    secret: Option<LocalObjectReference>,
    config_map: Option<LocalObjectReference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    env: Vec<Env>,
    env_from: Vec<EnvFrom>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Env {
    value_from: Option<ValueFrom>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ValueFrom {
    secret_key_ref: Option<LocalObjectReference>,
    config_map_key_ref: Option<LocalObjectReference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EnvFrom {
    secret_ref: Option<LocalObjectReference>,
    config_map_ref: Option<LocalObjectReference>,
}

fn refers_to(reference: Option<&LocalObjectReference>, name: &str) -> bool {
    reference.is_some_and(|r| r.name == name)
}

impl PodView {
    /// Returns the node to which the pod is bound, or an empty string.
    pub(super) fn node(&self) -> &str {
        &self.spec.node_name
    }

    /// Returns true if the pod references the object with this kind and name in the pod's namespace. Always false for a
    /// mirror pod: the node creates such pods itself, so they must not grant it access.
    pub(super) fn references(&self, kind: ReferencedKind, name: &str) -> bool {
        if self.metadata.annotations.as_ref().is_some_and(|a| a.mirror.is_some()) {
            return false;
        }
        match kind {
            ReferencedKind::ServiceAccount => self.spec.service_account_name == name,
            ReferencedKind::Claim => self.spec.volumes.iter().any(|v| v.uses_claim(&self.metadata.name, name)),
            ReferencedKind::ResourceClaim => {
                let status = &self.status;
                let created_claims =
                    status.resource_claim_statuses.iter().chain(&status.extended_resource_claim_status);
                let mut claims = self.spec.resource_claims.iter().chain(created_claims);
                claims.any(|c| c.resource_claim_name.as_deref() == Some(name))
            }
            ReferencedKind::Secret => {
                self.spec.image_pull_secrets.iter().any(|s| s.name == name)
                    || self.spec.volumes.iter().any(|v| v.uses_secret(name))
                    || self.containers().any(|c| c.uses_secret(name))
            }
            ReferencedKind::ConfigMap => {
                self.spec.volumes.iter().any(|v| v.uses_config_map(name))
                    || self.containers().any(|c| c.uses_config_map(name))
            }
        }
    }

    fn containers(&self) -> impl Iterator<Item = &Container> {
        let spec = &self.spec;
        spec.containers.iter().chain(&spec.init_containers).chain(&spec.ephemeral_containers)
    }
}

impl Volume {
    fn uses_secret(&self, name: &str) -> bool {
        let matches_secret_name = [&self.secret, &self.azure_file].into_iter().flatten().any(|s| s.secret_name == name);
        let drivers =
            [&self.cephfs, &self.cinder, &self.flex_volume, &self.iscsi, &self.rbd, &self.scale_io, &self.storageos];
        matches_secret_name
            || drivers.into_iter().flatten().any(|d| refers_to(d.secret_ref.as_ref(), name))
            || self.csi.as_ref().is_some_and(|c| refers_to(c.node_publish_secret_ref.as_ref(), name))
            || self.sources().any(|s| refers_to(s.secret.as_ref(), name))
    }

    fn uses_config_map(&self, name: &str) -> bool {
        refers_to(self.config_map.as_ref(), name) || self.sources().any(|s| refers_to(s.config_map.as_ref(), name))
    }

    /// Returns true if the volume uses this claim, by name or as a generic ephemeral volume.
    fn uses_claim(&self, pod: &str, name: &str) -> bool {
        self.persistent_volume_claim.as_ref().is_some_and(|c| c.claim_name == name)
            || (self.ephemeral.is_some()
                && name.strip_prefix(pod).and_then(|n| n.strip_prefix('-')) == Some(&self.name))
    }

    fn sources(&self) -> impl Iterator<Item = &VolumeProjection> {
        self.projected.iter().flat_map(|p| &p.sources)
    }
}

impl Container {
    fn uses_secret(&self, name: &str) -> bool {
        self.value_sources().any(|v| refers_to(v.secret_key_ref.as_ref(), name))
            || self.env_from.iter().any(|f| refers_to(f.secret_ref.as_ref(), name))
    }

    fn uses_config_map(&self, name: &str) -> bool {
        self.value_sources().any(|v| refers_to(v.config_map_key_ref.as_ref(), name))
            || self.env_from.iter().any(|f| refers_to(f.config_map_ref.as_ref(), name))
    }

    fn value_sources(&self) -> impl Iterator<Item = &ValueFrom> {
        self.env.iter().filter_map(|e| e.value_from.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn a_pod_references_the_secrets_of_its_volume_drivers() {
        for driver in ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"] {
            let pod = json!({"spec": {"volumes": [{"name": "v", driver: {"secretRef": {"name": "key"}}}]}});
            let pod: PodView = kybern_json::from_value(pod).expect("a pod");
            assert!(pod.references(ReferencedKind::Secret, "key"), "{driver}");
            assert!(!pod.references(ReferencedKind::Secret, "other"), "{driver}");
        }
    }
}
