//! Creates and reserves the claims that a pod needs.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_client::store::Item;
use kybern_client::transport::STRATEGIC_MERGE_PATCH;
use kybern_client::typed;
use kybern_json::{Value, json};
use kybern_reconcile::Error;
use kybern_reconcile::def::Key;
use kybern_reconcile::plan::{
    Action, EventRecord, ObjectRef, OutcomeEvents, Plan, controller_reference, create, patch_status, reference,
};
use kybern_reconcile::view::{PlanContext, decode};

/// The annotation on a ResourceClaim that names the entry in the pod's `spec.resourceClaims` for which it was created.
const POD_CLAIM_NAME_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
const FAILED_CREATION: &str = "FailedResourceClaimCreation";
/// Maximum length of a name before the random suffix: the 63 characters of a DNS label, minus a hyphen and the five
/// random characters.
const MAX_NAME_PREFIX_LEN: usize = 57;
/// Maximum number of pods that can use a claim at the same time.
const MAX_CONSUMERS: usize = 256;

/// The entry in a pod's `status.resourceClaimStatuses` for one claim in its spec.
enum PodClaimStatus<'a> {
    Missing,
    NotNeeded,
    Name(&'a str),
}

pub(super) fn plan(context: &PlanContext<'_>, key: &Key) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    let Some(item) = context.view.get::<Pod>(&key.namespace, &key.name) else { return Ok(plan) };
    if item.object.metadata.deletion_timestamp.is_some() || super::is_pod_done(item) {
        return Ok(plan);
    }
    let pod: Pod = decode(item)?;
    let pod_claims = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let mut statuses = Vec::new();
    for pod_claim in pod_claims {
        let Some(template_name) = &pod_claim.resource_claim_template_name else { continue };
        let is_resolved = match pod_claim_status(&pod, &pod_claim.name) {
            PodClaimStatus::Missing => false,
            PodClaimStatus::NotNeeded => true,
            PodClaimStatus::Name(name) => {
                let claim_item = context.view.get::<ResourceClaim>(&key.namespace, name);
                claim_item.is_some_and(|claim_item| is_owned_by(claim_item, item))
            }
        };
        if is_resolved {
            continue;
        }
        // The claim may already exist although the pod's status does not contain its name yet.
        match find_created_claim(context, item, &pod_claim.name)? {
            Some(name) => statuses.push(json!({"name": pod_claim.name, "resourceClaimName": name})),
            None => create_claim(context, item, pod_claim, template_name, &mut plan)?,
        }
    }
    if !statuses.is_empty() {
        plan.add_action(record_claims_in_pod_status(item, statuses));
    }
    if pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()) {
        reserve_claims(context, item, &pod, &mut plan)?;
    }
    Ok(plan)
}

fn pod_claim_status<'a>(pod: &'a Pod, pod_claim_name: &str) -> PodClaimStatus<'a> {
    let statuses = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    match statuses.into_iter().find(|status| status.name == pod_claim_name) {
        None => PodClaimStatus::Missing,
        Some(status) => status.resource_claim_name.as_deref().map_or(PodClaimStatus::NotNeeded, PodClaimStatus::Name),
    }
}

fn is_owned_by(claim: &Item, pod: &Item) -> bool {
    claim.object.metadata.controller().is_some_and(|owner| owner.uid == pod.object.metadata.uid)
}

/// Returns the name of the ResourceClaim that was created for the entry `name` in the pod's `spec.resourceClaims`.
fn find_created_claim(context: &PlanContext<'_>, pod: &Item, name: &str) -> Result<Option<String>, Error> {
    for item in context.view.of::<ResourceClaim>().owned_by(&pod.object.metadata.uid) {
        let claim: ResourceClaim = decode(item)?;
        let annotations = claim.metadata.annotations.unwrap_or_default();
        let is_deleting = item.object.metadata.deletion_timestamp.is_some();
        if annotations.get(POD_CLAIM_NAME_ANNOTATION).is_some_and(|value| value == name) && !is_deleting {
            return Ok(claim.metadata.name);
        }
    }
    Ok(None)
}

fn create_claim(
    context: &PlanContext<'_>,
    pod: &Item,
    pod_claim: &PodResourceClaim,
    template: &str,
    plan: &mut Plan,
) -> Result<(), Error> {
    let pod_metadata = &pod.object.metadata;
    let involved_object = reference::<Pod>(&pod.object);
    let prefix = format!("PodResourceClaim {}: ", pod_claim.name);
    let Some(claim_template) = context.view.find::<ResourceClaimTemplate>(&pod_metadata.namespace, template)? else {
        let message = format!(
            "{prefix}resource claim template {template:?}: resourceclaimtemplate.resource.k8s.io {template:?} not found"
        );
        plan.add_event(EventRecord { involved_object, warning: true, reason: FAILED_CREATION.into(), message });
        return Ok(());
    };
    let template_spec = claim_template.spec.unwrap_or_default();
    let metadata = template_spec.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME_ANNOTATION.into(), pod_claim.name.clone());
    let claim = ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(name_prefix(&pod_metadata.name, &pod_claim.name)),
            namespace: Some(pod_metadata.namespace.to_string()),
            labels: metadata.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference::<Pod>(&pod.object)]),
            ..ObjectMeta::default()
        },
        spec: template_spec.spec,
        status: None,
    };
    let on_failure = (FAILED_CREATION, format!("{prefix}create ResourceClaim: "));
    // `done` has an empty reason, so no event is recorded on success.
    let events = OutcomeEvents { involved_object, on_success: ("", String::new()), on_failure };
    plan.add_action(create(&claim, Some(events))?);
    Ok(())
}

/// Returns the claim's `generateName` prefix, `POD-CLAIM-`. If that is too long, both names are shortened in proportion
/// to their length.
fn name_prefix(pod: &str, claim: &str) -> String {
    let prefix = format!("{pod}-{claim}-");
    if prefix.len() <= MAX_NAME_PREFIX_LEN {
        return prefix;
    }
    let shorten = |name: &str| name[..name.len() * MAX_NAME_PREFIX_LEN / prefix.len()].to_owned();
    format!("{}-{}", shorten(pod), shorten(claim))
}

fn record_claims_in_pod_status(pod: &Item, statuses: Vec<Value>) -> Action {
    let metadata = json!({"uid": pod.object.metadata.uid});
    Action::Patch {
        to: ObjectRef::to(&typed::resource::<Pod>(), &pod.object),
        subresource: "status",
        media_type: STRATEGIC_MERGE_PATCH,
        patch: json!({"metadata": metadata, "status": {"resourceClaimStatuses": statuses}}),
    }
}

/// Reserves allocated claims for a pod that has a node. This matters only for pods that bypassed the scheduler, because
/// the scheduler reserves the claims of the pods that it places.
fn reserve_claims(context: &PlanContext<'_>, item: &Item, pod: &Pod, plan: &mut Plan) -> Result<(), Error> {
    let metadata = &item.object.metadata;
    for pod_claim in pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten()) {
        let name = match (&pod_claim.resource_claim_name, pod_claim_status(pod, &pod_claim.name)) {
            (Some(name), _) => name.as_str(),
            (None, PodClaimStatus::Name(name)) => name,
            (None, _) => continue,
        };
        let Some(claim_item) = context.view.get::<ResourceClaim>(&metadata.namespace, name) else { continue };
        let status = decode::<ResourceClaim>(claim_item)?.status.unwrap_or_default();
        let mut consumers = status.reserved_for.unwrap_or_default();
        let is_reserved = consumers.iter().any(|consumer| consumer.uid == *metadata.uid);
        let belongs_to_another_owner = pod_claim.resource_claim_name.is_none() && !is_owned_by(claim_item, item);
        let is_deleting = claim_item.object.metadata.deletion_timestamp.is_some();
        if status.allocation.is_none()
            || is_reserved
            || belongs_to_another_owner
            || is_deleting
            || consumers.len() >= MAX_CONSUMERS
        {
            continue;
        }
        consumers.push(k8s_openapi::api::resource::v1::ResourceClaimConsumerReference {
            api_group: None,
            resource: "pods".into(),
            name: metadata.name.to_string(),
            uid: metadata.uid.to_string(),
        });
        plan.add_action(patch_status::<ResourceClaim>(&claim_item.object, json!({ "reservedFor": consumers })));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::name_prefix;

    #[test]
    fn name_prefix_keeps_part_of_both_names() {
        assert_eq!(name_prefix("web", "gpu"), "web-gpu-");
        let shortened_prefix = name_prefix(&"p".repeat(100), &"c".repeat(50));
        assert!(
            shortened_prefix.len() < 58 && shortened_prefix.contains("p-c") && shortened_prefix.ends_with("cc"),
            "{shortened_prefix}"
        );
    }
}
