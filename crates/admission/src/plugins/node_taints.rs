//! TaintNodesByCondition: adds a taint to new nodes, so that they receive no pods until they are ready.

use crate::json_fields::{list_mut, object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::{Value, json};

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";

#[derive(Debug)]
pub(crate) struct TaintNodesByCondition;

impl Plugin for TaintNodesByCondition {
    fn name(&self) -> &'static str {
        "TaintNodesByCondition"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(node) = obj.filter(|_| req.is_main_resource("", "nodes", &[Operation::Create])) else { return Ok(()) };
        if let Some(taints) = object_mut(node, "spec").and_then(|spec| list_mut(spec, "taints"))
            && !taints.iter().any(|t| text(t, "/key") == NOT_READY_TAINT && text(t, "/effect") == "NoSchedule")
        {
            taints.push(json!({ "key": NOT_READY_TAINT, "effect": "NoSchedule" }));
        }
        Ok(())
    }
}
