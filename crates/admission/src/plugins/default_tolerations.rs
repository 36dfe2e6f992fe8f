//! DefaultTolerationSeconds: makes pods tolerate a not-ready or unreachable node for five minutes.

use crate::json_fields::{list, list_mut, object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_json::{Value, json};

const TAINT_KEYS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
const TOLERATION_SECONDS: u32 = 300;

#[derive(Debug)]
pub(crate) struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let operations = [Operation::Create, Operation::Update];
        let Some(pod) = obj.filter(|_| req.is_main_resource("", "pods", &operations)) else { return Ok(()) };
        // Most updates need no change, and a mutable reference would copy the spec, which is shared.
        if TAINT_KEYS.iter().all(|key| list(pod, "/spec/tolerations").iter().any(|t| tolerates(t, key))) {
            return Ok(());
        }
        let Some(tolerations) = object_mut(pod, "spec").and_then(|spec| list_mut(spec, "tolerations")) else {
            return Ok(());
        };
        for key in TAINT_KEYS {
            if !tolerations.iter().any(|t| tolerates(t, key)) {
                tolerations.push(json!({
                    "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_SECONDS,
                }));
            }
        }
        Ok(())
    }
}

/// Returns true if the toleration matches the `NoExecute` taint with this key.
fn tolerates(toleration: &Value, key: &str) -> bool {
    let (tolerated_key, effect) = (text(toleration, "/key"), text(toleration, "/effect"));
    (tolerated_key == key || tolerated_key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
}
