//! Creates pods from the template of their owner.

use k8s_openapi::Resource as Kind;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kybern_api::object::Object;
use kybern_reconcile::plan::{OutcomeEvents, controller_reference, reference};

/// Maximum length of the `generateName` prefix, as in Kubernetes, so that the generated name is valid.
const MAX_PREFIX_LEN: usize = 248;

/// Returns a pod of `owner` (of the kind `K`). The server or the caller sets its name.
pub(crate) fn pod_from_template<K: Kind>(owner: &Object, template: PodTemplateSpec) -> Pod {
    let meta = template.metadata.unwrap_or_default();
    let prefix: String = format!("{}-", owner.metadata.name).chars().take(MAX_PREFIX_LEN).collect();
    let metadata = ObjectMeta {
        generate_name: Some(prefix),
        namespace: Some(owner.metadata.namespace.to_string()),
        labels: meta.labels,
        annotations: meta.annotations,
        finalizers: meta.finalizers,
        owner_references: Some(vec![controller_reference::<K>(owner)]),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: template.spec, status: None }
}

/// Returns the events about the creation of a pod for `owner`.
pub(crate) fn create_events<K: Kind>(owner: &Object) -> OutcomeEvents {
    OutcomeEvents {
        involved_object: reference::<K>(owner),
        done: ("SuccessfulCreate", "Created pod: {}".into()),
        failed: ("FailedCreate", "Error creating: ".into()),
    }
}

/// Returns the events about the deletion of a pod for `owner`.
pub(crate) fn delete_events<K: Kind>(owner: &Object) -> OutcomeEvents {
    OutcomeEvents {
        involved_object: reference::<K>(owner),
        done: ("SuccessfulDelete", "Deleted pod: {}".into()),
        failed: ("FailedDelete", "Error deleting: ".into()),
    }
}
