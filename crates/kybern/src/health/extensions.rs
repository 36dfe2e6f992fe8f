//! Finds problems with API extensions: unavailable extension API servers, and webhooks that block requests because they
//! are not running.

use super::{ClusterState, Problem, condition, items, text, truncate_message};
use kybern_json::Value;

/// The plural resource name and the kind of each type of webhook configuration.
const WEBHOOK_CONFIGURATION_KINDS: [(&str, &str); 2] = [
    ("mutatingwebhookconfigurations", "MutatingWebhookConfiguration"),
    ("validatingwebhookconfigurations", "ValidatingWebhookConfiguration"),
];

pub(super) fn find_problems(state: &ClusterState) -> Vec<Problem> {
    let mut problems: Vec<Problem> = state.list("apiservices").iter().filter_map(check_api_service).collect();
    for (plural, kind) in WEBHOOK_CONFIGURATION_KINDS {
        for configuration in state.list(plural) {
            let blocking_service =
                items(&configuration["webhooks"]).iter().find_map(|webhook| unready_service(webhook, state));
            let subject = format!("{kind} {}", text(&configuration["metadata"]["name"]));
            problems.extend(blocking_service.map(|service| {
                Problem::new(
                    subject,
                    format!("blocks requests, because the Service {service} has no ready pods"),
                    "start these pods, or delete the configuration if the webhook has been uninstalled",
                )
            }));
        }
    }
    problems
}

fn check_api_service(service: &Value) -> Option<Problem> {
    let available = condition(service, "Available").filter(|available| available["status"] == "False")?;
    Some(Problem::new(
        format!("APIService {}", text(&service["metadata"]["name"])),
        format!("is not available: {}", truncate_message(text(&available["message"]))),
        "start the pods of its Service, or delete it if its program is gone",
    ))
}

/// Returns the webhook's Service as `namespace/name` if the webhook has `failurePolicy: Fail` and that Service has no
/// ready pods.
fn unready_service(webhook: &Value, state: &ClusterState) -> Option<String> {
    let service = Some(&webhook["clientConfig"]["service"]).filter(|service| !service.is_null())?;
    let (namespace, name) = (text(&service["namespace"]), text(&service["name"]));
    let belongs_to_service = |slice: &&Value| {
        slice["metadata"]["namespace"] == namespace && slice["metadata"]["labels"]["kubernetes.io/service-name"] == name
    };
    let mut endpoints =
        state.list("endpointslices").iter().filter(belongs_to_service).flat_map(|slice| items(&slice["endpoints"]));
    let is_ready = |endpoint: &Value| endpoint["conditions"]["ready"] != false;
    let is_blocking = webhook["failurePolicy"] == "Fail" && !endpoints.any(is_ready);
    is_blocking.then(|| format!("{namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::super::single_problem_text;
    use super::*;
    use kybern_json::json;

    fn webhook_state(policy: &str, ready: bool) -> ClusterState {
        let client = json!({"service": {"namespace": "policy", "name": "gate"}});
        let webhooks = json!([{"clientConfig": {"url": "https://x"}, "failurePolicy": "Fail"},
            {"clientConfig": client, "failurePolicy": policy}]);
        let configuration = json!({"metadata": {"name": "gate"}, "webhooks": webhooks});
        let metadata = json!({"namespace": "policy", "labels": {"kubernetes.io/service-name": "gate"}});
        let slice = json!({"metadata": metadata, "endpoints": [{"conditions": {"ready": ready}}]});
        let objects = [("validatingwebhookconfigurations", vec![configuration]), ("endpointslices", vec![slice])];
        ClusterState { objects: objects.into(), ..ClusterState::default() }
    }

    #[test]
    fn only_webhooks_with_failure_policy_fail_and_no_ready_pods_block_requests() {
        let explain = |policy, ready| single_problem_text(&find_problems(&webhook_state(policy, ready)));
        let expected = "ValidatingWebhookConfiguration gate blocks requests, because the Service policy/gate has no";
        assert!(explain("Fail", false).starts_with(expected), "{}", explain("Fail", false));
        assert_eq!(explain("Fail", true), "");
        assert_eq!(explain("Ignore", false), "");
    }

    #[test]
    fn unavailable_api_services_are_reported() {
        let explain = |status: &str| {
            let conditions = json!([{"type": "Available", "status": status, "message": "no endpoints."}]);
            let service = json!({"metadata": {"name": "v1.x"}, "status": {"conditions": conditions}});
            let objects = [("apiservices", vec![service])].into();
            single_problem_text(&find_problems(&ClusterState { objects, ..ClusterState::default() }))
        };
        assert_eq!(explain("True"), "");
        assert!(explain("False").starts_with("APIService v1.x is not available: no endpoints; start the pods"));
    }
}
