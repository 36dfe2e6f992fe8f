//! Creates pods from the template of their owner.

use k8s_openapi::Resource as Kind;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_api::object::Object;
use kybern_reconcile::plan::{OutcomeEvents, controller_reference, reference};

/// Maximum length of the `generateName` prefix, which keeps the generated name valid. Kubernetes has the same limit.
const MAX_PREFIX_LEN: usize = 248;

/// Builds a pod that is owned by `owner`, whose kind is `K`. The API server or the caller sets the pod's name.
pub(crate) fn pod_from_template<K: Kind>(owner: &Object, template: PodTemplateSpec) -> Pod {
    let template_metadata = template.metadata.unwrap_or_default();
    let prefix: String = format!("{}-", owner.metadata.name).chars().take(MAX_PREFIX_LEN).collect();
    let metadata = ObjectMeta {
        generate_name: Some(prefix),
        namespace: Some(owner.metadata.namespace.to_string()),
        labels: template_metadata.labels,
        annotations: template_metadata.annotations,
        finalizers: template_metadata.finalizers,
        owner_references: Some(vec![controller_reference::<K>(owner)]),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: template.spec, status: None }
}

/// Returns the events to record on `owner` when creating a pod succeeds or fails.
pub(crate) fn create_events<K: Kind>(owner: &Object) -> OutcomeEvents {
    OutcomeEvents {
        involved_object: reference::<K>(owner),
        on_success: ("SuccessfulCreate", "Created pod: {}".into()),
        on_failure: ("FailedCreate", "Error creating: ".into()),
    }
}

/// Returns the events to record on `owner` when deleting a pod succeeds or fails.
pub(crate) fn delete_events<K: Kind>(owner: &Object) -> OutcomeEvents {
    OutcomeEvents {
        involved_object: reference::<K>(owner),
        on_success: ("SuccessfulDelete", "Deleted pod: {}".into()),
        on_failure: ("FailedDelete", "Error deleting: ".into()),
    }
}
