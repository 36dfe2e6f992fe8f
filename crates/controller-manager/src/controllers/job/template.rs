//! Creates the pods of a Job from its template.

use super::failure::FailureAction;
use super::pods::TRACKING_FINALIZER;
use super::sync::JobSync;
use crate::pod_template::{create_events, pod_from_template};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use kybern_api::meta::names::GENERATED_PREFIX_MAX;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, create as create_action};

/// Key of both the annotation and the label that hold the pod's completion index.
const COMPLETION_INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";
const FAILURE_COUNT_ANNOTATION: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURE_COUNT_ANNOTATION: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Environment variable that holds the pod's completion index.
const COMPLETION_INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// Returns an action that creates a pod, with a completion index if one is given.
pub(super) fn create_pod(sync: &JobSync<'_>, index: Option<u32>) -> Result<Action, Error> {
    let mut pod = pod_from_template::<Job>(sync.owner, sync.spec.0.template.clone());
    let finalizers = pod.metadata.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|f| f == TRACKING_FINALIZER) {
        finalizers.push(TRACKING_FINALIZER.to_owned());
    }
    if let Some(index) = index {
        set_index(sync, &mut pod, index);
    }
    create_action(&pod, Some(create_events::<Job>(sync.owner)))
}

fn set_index(sync: &JobSync<'_>, pod: &mut Pod, index: u32) {
    let (name, suffix) = (&sync.owner.metadata.name, format!("-{index}-"));
    let truncated_name: String = name.chars().take(GENERATED_PREFIX_MAX.saturating_sub(suffix.len())).collect();
    pod.metadata.generate_name = Some(truncated_name + &suffix);
    pod.metadata.labels.get_or_insert_default().insert(COMPLETION_INDEX_KEY.to_owned(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(COMPLETION_INDEX_KEY.to_owned(), index.to_string());
    if sync.spec.backoff_limit_per_index().is_some() {
        let (counted, ignored) = previous_failures(sync, index);
        annotations.insert(FAILURE_COUNT_ANNOTATION.to_owned(), counted.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURE_COUNT_ANNOTATION.to_owned(), ignored.to_string());
        }
    }
    let Some(spec) = &mut pod.spec else { return };
    spec.hostname = Some(format!("{name}-{index}"));
    spec.init_containers.iter_mut().flatten().chain(&mut spec.containers).for_each(add_index_env);
}

fn add_index_env(container: &mut Container) {
    let env = container.env.get_or_insert_default();
    if env.iter().any(|e| e.name == COMPLETION_INDEX_ENV) {
        return;
    }
    let field =
        ObjectFieldSelector { field_path: format!("metadata.labels['{COMPLETION_INDEX_KEY}']"), ..Default::default() };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    env.push(EnvVar { name: COMPLETION_INDEX_ENV.to_owned(), value_from: Some(source), ..EnvVar::default() });
}

/// Returns how many failures were counted and how many were ignored for an index, including the failure of the pod that
/// is being replaced.
fn previous_failures(sync: &JobSync<'_>, index: u32) -> (i32, i32) {
    let Some(replaced_pod) = sync.indexes.last_failed_pods.get(&index) else { return (0, 0) };
    let (counted, ignored) = replaced_pod.job_data.index_failures;
    match sync.failure_actions.action(replaced_pod) {
        FailureAction::Ignore => (counted, ignored + 1),
        _ => (counted + 1, ignored),
    }
}
