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
    let api_services = state.list("apiservices").iter();
    let mut problems: Vec<Problem> = api_services.filter_map(|service| check_api_service(service, state)).collect();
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
                .about("admissionregistration.k8s.io/v1", kind, configuration)
            }));
        }
    }
    problems
}

fn check_api_service(service: &Value, state: &ClusterState) -> Option<Problem> {
    let available = condition(service, "Available").filter(|available| available["status"] == "False")?;
    // metrics-server reads its figures from the kubelet API, which agents do not serve by default.
    let lacks_kubelet_api =
        |node: &Value| node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().unwrap_or_default() == 0;
    let remedy = if service["spec"]["group"] == "metrics.k8s.io" && state.list("nodes").iter().any(lacks_kubelet_api) {
        "metrics-server needs the kubelet API: start every agent with --kubelet-port 10250, or uninstall metrics-server to use the built-in metrics API"
    } else {
        "start the pods of its Service, or delete it if its program is gone"
    };
    Some(
        Problem::new(
            format!("APIService {}", text(&service["metadata"]["name"])),
            format!("is not available: {}", truncate_message(text(&available["message"]))),
            remedy,
        )
        .about("apiregistration.k8s.io/v1", "APIService", service),
    )
}

/// Returns the webhook's Service as `namespace/name` if the webhook has `failurePolicy: Fail` and that Service has no
/// ready pods.
fn unready_service(webhook: &Value, state: &ClusterState) -> Option<String> {
    let service = Some(&webhook["clientConfig"]["service"]).filter(|service| !service.is_null())?;
    let (namespace, name) = (text(&service["namespace"]), text(&service["name"]));
    let is_blocking = webhook["failurePolicy"] == "Fail" && !state.has_ready_endpoint(namespace, name);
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

    #[test]
    fn the_remedy_for_metrics_server_names_the_kubelet_port() {
        let explain = |port: u16| {
            let conditions = json!([{"type": "Available", "status": "False"}]);
            let service = json!({"spec": {"group": "metrics.k8s.io"}, "status": {"conditions": conditions}});
            let node = json!({"status": {"daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
            let objects = [("apiservices", vec![service]), ("nodes", vec![node])].into();
            single_problem_text(&find_problems(&ClusterState { objects, ..ClusterState::default() }))
        };
        assert!(explain(0).contains("--kubelet-port 10250"), "{}", explain(0));
        assert!(explain(10250).contains("start the pods of its Service"), "{}", explain(10250));
    }
}
