//! Tests `authorizer` checks in the CEL expressions of webhooks and admission policies. The authorizer in these tests
//! has to call an external server before it can decide.

use crate::helpers::CONFIG_MAPS;
use crate::test_webhook::{CONFIGURATIONS, Reply, Reviewer, configure_hooks};
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::environment::Lister;
use kybern_api::external::ExternalCall;
use kybern_json::{Value, json};
use kybern_rbac::{Authorizer, Decision};
use kybern_testkit::{Builder, TestServer};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// The verbs whose authorization needs an external call.
const VERBS_NEEDING_CALL: [&str; 4] = ["change", "change-more", "review", "accept"];

/// Allows everything. For the verbs in `VERBS_NEEDING_CALL`, the decision is pending until an external call has been
/// made.
#[derive(Default)]
struct ExternalAuthorizer(Mutex<HashSet<String>>);

impl Authorizer for ExternalAuthorizer {
    fn authorize(&self, attributes: &Attributes, _: &dyn Lister) -> Decision {
        let needs_call =
            VERBS_NEEDING_CALL.contains(&attributes.verb.as_str()) && !self.0.lock().contains(&attributes.verb);
        if needs_call { Decision::Pending } else { Decision::Allow(String::new()) }
    }
    fn resolve_pending<'a>(&'a self, attributes: &'a Attributes, _: &'a dyn Lister) -> ExternalCall<'a> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            self.0.lock().insert(attributes.verb.clone());
        })
    }
    fn rules_for(&self, _: &UserInfo, _: &str, _: &dyn Lister) -> Value {
        json!({"resourceRules": [], "nonResourceRules": [], "incomplete": true})
    }
}

fn access_check_expression(verb: &str) -> String {
    format!("authorizer.requestResource.check('{verb}').allowed()")
}

/// Creates an admission policy that matches ConfigMaps, and a binding for that policy. `resource_prefix` is
/// `mutatingadmission` or `validatingadmission`.
async fn create_policy(server: &TestServer, resource_prefix: &str, mut spec: Value, binding: Value) {
    spec["matchConstraints"] = json!({"resourceRules": [
        {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]});
    for (resource, spec) in
        [(format!("{resource_prefix}policies"), spec), (format!("{resource_prefix}policybindings"), binding)]
    {
        let body = json!({"metadata": {"name": "checked"}, "spec": spec});
        let created = server.call("POST", &format!("{CONFIGURATIONS}/{resource}"), &body).await;
        assert_eq!(created.code, 201, "{}", created.text());
    }
}

#[tokio::test]
async fn expressions_wait_for_the_result_of_an_access_check() {
    let server = Builder::default().authorizer(Arc::new(ExternalAuthorizer::default())).start().await;
    let label_value = format!("{} ? 'yes' : 'no'", access_check_expression("change-more"));
    let label = format!("Object{{metadata: Object.metadata{{labels: {{'allowed': {label_value}}}}}}}");
    let mutating = json!({
        "reinvocationPolicy": "Never",
        "matchConditions": [{"name": "may", "expression": access_check_expression("change")}],
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": label}}],
    });
    create_policy(&server, "mutatingadmission", mutating, json!({"policyName": "checked"})).await;
    let validating = json!({"validations": [{"expression": access_check_expression("accept")}]});
    let binding = json!({"policyName": "checked", "validationActions": ["Deny"]});
    create_policy(&server, "validatingadmission", validating, binding).await;
    let reviewer = Reviewer::start(|_, _| Reply::Deny("called")).await;
    let conditions =
        json!({"matchConditions": [{"name": "not", "expression": format!("!{}", access_check_expression("review"))}]});
    configure_hooks(&server, "Validating", vec![reviewer.hook("review", conditions)]).await;

    let created = server.call("POST", CONFIG_MAPS, &json!({"metadata": {"name": "a"}})).await;
    assert_eq!(
        (created.code, &created.json()["metadata"]["labels"]["allowed"]),
        (201, &json!("yes")),
        "{}",
        created.text()
    );
}
