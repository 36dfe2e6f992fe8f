//! LimitRanger: applies the default requests and limits from a namespace's LimitRanges to containers, and enforces the
//! minimums and maximums in those LimitRanges.

use crate::json_fields::{list, object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::{Map, Value};
use std::collections::HashSet;

mod bounds;

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

#[derive(Debug)]
pub(crate) struct LimitRanger;

impl Plugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|_| req.is_main_resource("", "pods", &[Operation::Create])) else { return Ok(()) };
        for range in limit_ranges(req, ctx) {
            apply_range_defaults(pod, &range);
        }
        Ok(())
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_pod = req.is_main_resource("", "pods", &[Operation::Create])
            || (req.is_for("", "pods") && req.subresource == "resize" && req.operation == Operation::Update);
        let is_claim = req.is_main_resource("", "persistentvolumeclaims", &[Operation::Create, Operation::Update]);
        let Some(object) = obj.filter(|_| is_pod || is_claim) else { return Ok(()) };
        // It must be possible to remove the finalizers from an object that is being deleted, even if the LimitRange has
        // changed since the object was created.
        if req.old.is_some_and(|old| !text(old, "/metadata/deletionTimestamp").is_empty()) {
            return Ok(());
        }
        let find_violations = if is_pod { bounds::pod_violations } else { bounds::claim_violations };
        // As in Kubernetes, only the first LimitRange that the object violates is reported.
        for range in limit_ranges(req, ctx) {
            let mut violations: Vec<String> =
                list(&range, "/spec/limits").iter().flat_map(|limit| find_violations(object, limit)).collect();
            // The messages do not name the container, so several containers can cause the same message.
            let mut seen = HashSet::new();
            violations.retain(|violation| seen.insert(violation.clone()));
            match violations.as_slice() {
                [] => {}
                [violation] => return Err(req.forbidden(violation)),
                many => return Err(req.forbidden(&format!("[{}]", many.join(", ")))),
            }
        }
        Ok(())
    }
}

/// Returns the LimitRanges in the request's namespace.
fn limit_ranges(req: &Request<'_>, ctx: &AdmissionContext<'_>) -> Vec<Value> {
    let ranges = ctx.objects.list("", "limitranges", Some(req.namespace));
    let trees = ranges.iter().filter_map(|range| {
        range
            .tree()
            .inspect_err(|error| tracing::error!(range = %range.metadata.key(), %error, "cannot decode a LimitRange"))
            .ok()
    });
    trees.collect()
}

/// Applies the defaults of one LimitRange to a pod's containers, and lists them in an annotation. As in Kubernetes,
/// this replaces the annotation for an earlier LimitRange.
fn apply_range_defaults(pod: &mut Value, range: &Value) {
    let mut notes = Vec::new();
    for limit in list(range, "/spec/limits").iter().filter(|limit| text(limit, "/type") == "Container") {
        for (list_name, container_type) in [("containers", "container"), ("initContainers", "init container")] {
            let containers = pod.pointer_mut(&format!("/spec/{list_name}")).and_then(Value::as_array_mut);
            notes.extend(containers.into_iter().flatten().flat_map(|c| apply_defaults(c, limit, container_type)));
        }
    }
    if !notes.is_empty()
        && let Some(metadata) = object_mut(pod, "metadata")
        && let Some(annotations) = metadata.entry("annotations").or_insert_with(|| Map::new().into()).as_object_mut()
    {
        annotations.insert(ANNOTATION.into(), format!("LimitRanger plugin set: {}", notes.join("; ")).into());
    }
}

/// Sets the container's missing requests and limits. Returns notes on what was set, for the pod's annotation.
fn apply_defaults(container: &mut Value, limit: &Value, container_type: &str) -> Vec<String> {
    let name = text(container, "/name").to_owned();
    let mut notes = Vec::new();
    let Some(resources) = object_mut(container, "resources") else { return notes };
    for (defaults_field, target_field, noun) in
        [("defaultRequest", "requests", "request"), ("default", "limits", "limit")]
    {
        let Some(defaults) = limit.get(defaults_field).and_then(Value::as_object) else { continue };
        let Some(target) = resources.entry(target_field).or_insert_with(|| Map::new().into()).as_object_mut() else {
            continue;
        };
        let missing_defaults: Vec<_> = defaults.iter().filter(|(resource, _)| !target.contains_key(resource)).collect();
        if !missing_defaults.is_empty() {
            let resource_names: Vec<&str> = missing_defaults.iter().map(|(resource, _)| resource.as_str()).collect();
            notes.push(format!("{} {noun} for {container_type} {name}", resource_names.join(", ")));
        }
        target.extend(missing_defaults.into_iter().map(|(resource, amount)| (resource.clone(), amount.clone())));
    }
    notes
}
