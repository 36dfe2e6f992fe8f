//! Calculates the number of pods that a PodDisruptionBudget's selector should match, and how many of them must be
//! healthy.

use crate::int_or_percent::{Rounding, scaled_value};
use crate::kinds::ServedKinds;
use crate::scale::Scale;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kybern_api::error::group_resource;
use kybern_api::object::{ObjectMeta, OwnerRef};
use kybern_client::store::{Item, NamespacedName};
use kybern_client::transport::Resource;
use kybern_client::typed;
use kybern_reconcile::view::View;
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// The requirements of a budget.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ExpectedPods {
    /// Expected number of pods.
    pub(super) pods: i32,
    /// Minimum number of healthy pods.
    pub(super) desired_healthy: i32,
    /// True if some pods have no controller, in which case the expected number of pods cannot be determined correctly.
    pub(super) has_unmanaged_pods: bool,
}

/// Calculates the requirements of a budget.
///
/// # Errors
/// Fails if the scale of a pod's controller cannot be determined. The message says why.
pub(super) fn expected_pods(
    kinds: &ServedKinds,
    view: &View,
    budget: &PodDisruptionBudget,
    pods: &[&Item],
) -> Result<ExpectedPods, String> {
    let spec = budget.spec.clone().unwrap_or_default();
    if let Some(max_unavailable) = &spec.max_unavailable {
        let scale = OwnerScale::from_pods(kinds, view, pods)?;
        let desired_healthy =
            scale.total.saturating_sub(scaled_value(max_unavailable, scale.total, Rounding::Up)).max(0);
        return Ok(ExpectedPods { pods: scale.total, desired_healthy, has_unmanaged_pods: scale.has_unmanaged_pods });
    }
    match &spec.min_available {
        None => Ok(ExpectedPods::default()),
        Some(IntOrString::Int(min_available)) => {
            let pods = i32::try_from(pods.len()).unwrap_or(i32::MAX);
            Ok(ExpectedPods { pods, desired_healthy: *min_available, has_unmanaged_pods: false })
        }
        Some(min_available) => {
            let scale = OwnerScale::from_pods(kinds, view, pods)?;
            let desired_healthy = scaled_value(min_available, scale.total, Rounding::Up);
            Ok(ExpectedPods { pods: scale.total, desired_healthy, has_unmanaged_pods: scale.has_unmanaged_pods })
        }
    }
}

/// The sum of the desired replica counts of the pods' controllers. Each controller counts once.
struct OwnerScale {
    total: i32,
    has_unmanaged_pods: bool,
}

impl OwnerScale {
    fn from_pods(kinds: &ServedKinds, view: &View, pods: &[&Item]) -> Result<Self, String> {
        let mut has_unmanaged_pods = false;
        let mut replicas_by_uid: BTreeMap<SmolStr, i32> = BTreeMap::new();
        for pod in pods {
            match pod.object.metadata.controller() {
                None => has_unmanaged_pods = true,
                Some(owner) if replicas_by_uid.contains_key(&owner.uid) => {}
                Some(owner) => {
                    let (uid, replicas) = owner_scale(kinds, view, &pod.object.metadata, owner)?;
                    // ReplicaSets of the same Deployment all yield the Deployment's scale, which must count only once.
                    let is_counted = replicas_by_uid.contains_key(&uid);
                    replicas_by_uid.insert(owner.uid.clone(), if is_counted { 0 } else { replicas });
                    replicas_by_uid.entry(uid).or_insert(0);
                }
            }
        }
        let total = replicas_by_uid.values().fold(0i32, |sum, n| sum.saturating_add(*n));
        Ok(Self { total, has_unmanaged_pods })
    }
}

/// Returns the UID and the desired replica count of the pod's controller. If that is the ReplicaSet of a Deployment,
/// returns those of the Deployment instead.
fn owner_scale(kinds: &ServedKinds, view: &View, pod: &ObjectMeta, owner: &OwnerRef) -> Result<(SmolStr, i32), String> {
    let not_found_error = || format!("found no controllers for pod {:?}", pod.name.as_str());
    let resource = kinds.collection_for_kind(&owner.api_version, &owner.kind).ok_or_else(not_found_error)?.resource;
    let Some(kind_def) = kinds.find_scalable(&resource) else {
        let name = group_resource(&resource.group, &resource.plural);
        return Err(format!("{name} does not implement the scale subresource"));
    };
    let item = find_owner(view, &resource, &pod.namespace, owner).ok_or_else(not_found_error)?;
    let deployment = item.object.metadata.controller().and_then(|parent| {
        let deployments = typed::resource::<Deployment>();
        let found = find_owner(view, &deployments, &pod.namespace, parent)?;
        (resource == typed::resource::<ReplicaSet>()).then_some((kinds.find_scalable(&deployments)?, found))
    });
    let (kind_def, item) = deployment.unwrap_or((kind_def, item));
    let scale = Scale::read(kind_def, item).map_err(|error| format!("{}: {error}", item.object.metadata.key()))?;
    Ok((item.object.metadata.uid.clone(), scale.replicas))
}

fn find_owner<'a>(view: &'a View, resource: &Resource, namespace: &SmolStr, owner: &OwnerRef) -> Option<&'a Item> {
    let store = view.store(&resource.group, &resource.plural);
    store
        .get(&NamespacedName::new(namespace.clone(), owner.name.clone()))
        .filter(|i| i.object.metadata.uid == owner.uid)
}
