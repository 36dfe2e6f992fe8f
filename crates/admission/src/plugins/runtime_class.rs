//! RuntimeClass: adds the overhead and the scheduling rules of a pod's runtime class to the pod.

use crate::json_fields::{list_mut, object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::{Map, Value};

#[derive(Debug)]
pub(crate) struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|_| req.is_main_resource("", "pods", &[Operation::Create])) else { return Ok(()) };
        let Some(class) = class_of(req, pod, ctx)? else { return Ok(()) };
        let Some(spec) = object_mut(pod, "spec") else { return Ok(()) };
        if let Some(overhead) = class.pointer("/overhead/podFixed") {
            match spec.get("overhead").filter(|pod_overhead| !pod_overhead.is_null()) {
                Some(pod_overhead) if pod_overhead != overhead => {
                    return Err(
                        req.forbidden("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")
                    );
                }
                Some(_) => {}
                None => {
                    spec.insert("overhead".into(), overhead.clone());
                }
            }
        }
        merge_node_selector(req, spec, &class)?;
        merge_tolerations(spec, &class);
        Ok(())
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|_| req.is_main_resource("", "pods", &[Operation::Create])) else { return Ok(()) };
        let class_overhead = class_of(req, pod, ctx)?.and_then(|class| class.pointer("/overhead/podFixed").cloned());
        let pod_overhead = pod.pointer("/spec/overhead").filter(|value| !value.is_null());
        if pod_overhead.is_some() && pod_overhead != class_overhead.as_ref() {
            return Err(
                req.forbidden("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")
            );
        }
        Ok(())
    }
}

/// Returns the pod's runtime class, or `None` if the pod does not specify one.
fn class_of(req: &Request<'_>, pod: &Value, ctx: &AdmissionContext<'_>) -> Result<Option<Value>, Status> {
    let name = text(pod, "/spec/runtimeClassName");
    if name.is_empty() {
        return Ok(None);
    }
    let not_found_error = || req.forbidden(&format!("pod rejected: RuntimeClass \"{name}\" not found"));
    let object = ctx.objects.get("node.k8s.io", "runtimeclasses", "", name).ok_or_else(not_found_error)?;
    object.tree().map(Some).map_err(|e| Status::internal(e.to_string()))
}

fn merge_node_selector(req: &Request<'_>, spec: &mut Map, class: &Value) -> Result<(), Status> {
    let Some(class_selector) = class.pointer("/scheduling/nodeSelector").and_then(Value::as_object) else {
        return Ok(());
    };
    let selector = spec.entry("nodeSelector").or_insert(Value::Null);
    if selector.is_null() {
        *selector = Value::Object(Map::new());
    }
    let Some(selector) = selector.as_object_mut() else { return Ok(()) };
    for (key, value) in class_selector {
        if selector.get(key).is_some_and(|existing| existing != value) {
            return Err(req.forbidden(&format!(
                "pod rejected: conflict: runtimeClass.scheduling.nodeSelector[{key}] differs from pod.spec.nodeSelector[{key}]"
            )));
        }
        selector.insert(key.clone(), value.clone());
    }
    Ok(())
}

fn merge_tolerations(spec: &mut Map, class: &Value) {
    let Some(class_tolerations) = class.pointer("/scheduling/tolerations").and_then(Value::as_array) else { return };
    let Some(tolerations) = list_mut(spec, "tolerations") else { return };
    for toleration in class_tolerations {
        if !tolerations.contains(toleration) {
            tolerations.push(toleration.clone());
        }
    }
}
