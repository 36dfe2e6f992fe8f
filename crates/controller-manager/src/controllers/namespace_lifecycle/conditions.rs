//! Sets the conditions that explain why a namespace is still terminating.

use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use kybern_client::transport::Resource;
use kybern_reconcile::Error;
use kybern_reconcile::plan::{Action, patch_object};
use kybern_reconcile::view::PlanContext;
use std::collections::BTreeMap;

/// Each condition type, with the reason and message that it has when there is no problem.
const DEFAULT_CONDITIONS: [(&str, &str, &str); 5] = [
    (DISCOVERY_FAILURE, "ResourcesDiscovered", "All resources successfully discovered"),
    ("NamespaceDeletionGroupVersionParsingFailure", "ParsedGroupVersions", "All legacy kube types successfully parsed"),
    (CONTENT_FAILURE, "ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
    (CONTENT_REMAINING, "ContentRemoved", "All content successfully removed"),
    (FINALIZERS_REMAINING, "ContentHasNoFinalizers", "All content-preserving finalizers finished"),
];
const DISCOVERY_FAILURE: &str = "NamespaceDeletionDiscoveryFailure";
const CONTENT_FAILURE: &str = "NamespaceDeletionContentFailure";
const CONTENT_REMAINING: &str = "NamespaceContentRemaining";
const FINALIZERS_REMAINING: &str = "NamespaceFinalizersRemaining";

/// Returns an action that updates the conditions, or `None` if there are no problems, because the namespace is then
/// about to be deleted. `discovery_failure` is the message about API groups that could not be discovered.
pub(super) fn update_conditions(
    context: &PlanContext<'_>,
    namespace: &Namespace,
    resources: &[Resource],
    discovery_failure: Option<&str>,
) -> Result<Option<Action>, Error> {
    let name = namespace.metadata.name.as_deref().unwrap_or_default();
    let mut problems = deletion_problems(context, name, resources);
    if let Some(text) = discovery_failure {
        problems.insert(DISCOVERY_FAILURE, ("DiscoveryFailed", text.to_owned()));
    }
    if problems.is_empty() {
        return Ok(None);
    }
    patch_conditions(context, namespace, &problems)
}

/// Returns an action that updates the conditions of a namespace that no longer has this controller's finalizer.
pub(super) fn final_conditions(
    context: &PlanContext<'_>,
    namespace: &Namespace,
    resources: &[Resource],
) -> Result<Option<Action>, Error> {
    let mut problems = deletion_problems(context, namespace.metadata.name.as_deref().unwrap_or_default(), resources);
    // Nothing is deleted any more, so a failed plan is not a failed deletion.
    problems.remove(CONTENT_FAILURE);
    patch_conditions(context, namespace, &problems)
}

fn patch_conditions(
    context: &PlanContext<'_>,
    namespace: &Namespace,
    problems: &DeletionProblems,
) -> Result<Option<Action>, Error> {
    let mut updated = namespace.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    for (condition_type, reason, message) in DEFAULT_CONDITIONS {
        match problems.get(condition_type) {
            Some((reason, message)) => set_condition(context, conditions, (condition_type, "True", reason, message)),
            None => set_condition(context, conditions, (condition_type, "False", reason, message)),
        }
    }
    patch_object(namespace, &updated, "status")
}

type DeletionProblems = BTreeMap<&'static str, (&'static str, String)>;

fn deletion_problems(context: &PlanContext<'_>, namespace: &str, resources: &[Resource]) -> DeletionProblems {
    let mut problems = DeletionProblems::new();
    let mut remaining_resources = Vec::new();
    let mut finalizer_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for resource in resources {
        let store = context.view.store(&resource.group, &resource.plural);
        let mut count = 0;
        for item in store.in_namespace(namespace).filter(|i| i.object.metadata.deletion_timestamp.is_some()) {
            count += 1;
            item.object.metadata.finalizers.iter().for_each(|f| *finalizer_counts.entry(f).or_default() += 1);
        }
        if count > 0 {
            remaining_resources.push(format!("{}.{} has {count} resource instances", resource.plural, resource.group));
        }
    }
    if let Some(error) = context.failure {
        let text = format!("Failed to delete all resource types, 1 remaining: {error}");
        problems.insert(CONTENT_FAILURE, ("ContentDeletionFailed", text));
    }
    if !remaining_resources.is_empty() {
        remaining_resources.sort();
        let text = format!("Some resources are remaining: {}", remaining_resources.join(", "));
        problems.insert(CONTENT_REMAINING, ("SomeResourcesRemain", text));
    }
    if !finalizer_counts.is_empty() {
        let list: Vec<String> =
            finalizer_counts.iter().map(|(name, n)| format!("{name} in {n} resource instances")).collect();
        let text = format!("Some content in the namespace has finalizers remaining: {}", list.join(", "));
        problems.insert(FINALIZERS_REMAINING, ("SomeFinalizersRemain", text));
    }
    problems
}

/// Sets a condition. `lastTransitionTime` only changes if the condition's status does.
fn set_condition(
    context: &PlanContext<'_>,
    conditions: &mut Vec<NamespaceCondition>,
    (condition_type, status, reason, message): (&str, &str, &str, &str),
) {
    let index = conditions.iter().position(|c| c.type_ == condition_type);
    let old_transition_time =
        index.filter(|i| conditions[*i].status == status).and_then(|i| conditions[i].last_transition_time.clone());
    let condition = NamespaceCondition {
        type_: condition_type.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(old_transition_time.unwrap_or_else(|| context.time())),
    };
    match index {
        Some(i) => conditions[i] = condition,
        None => conditions.push(condition),
    }
}
