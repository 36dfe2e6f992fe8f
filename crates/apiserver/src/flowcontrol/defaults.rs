//! The default priority levels and flow schemas, with the names and values from Kubernetes' documentation.

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};
use kybern_json::{Value, json};

/// The default priority levels of type Limited, as (name, shares, lendable percentage, number of queues, hand size). A
/// level with no queues rejects requests instead of queuing them.
const LIMITED_LEVELS: [(&str, u32, u32, u32, u32); 7] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
    ("catch-all", 5, 0, 0, 0),
];
const ALL_USER_GROUPS: [&str; 2] = ["system:unauthenticated", "system:authenticated"];
const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
const COORDINATION_GROUP: &str = "coordination.k8s.io";
const ELECTION_VERBS: [&str; 3] = ["get", "create", "update"];

/// The values for a resource rule's `clusterScope`: whether it also matches requests without a namespace.
const WITH_CLUSTER_SCOPE: bool = true;
const NAMESPACED_ONLY: bool = false;

/// Returns true for mandatory objects, which take effect even if they are deleted.
pub(crate) fn is_mandatory(name: &str) -> bool {
    matches!(name, "exempt" | "catch-all")
}

/// Returns all default priority levels and flow schemas. The server creates them if they are missing.
pub fn objects() -> Vec<Value> {
    levels().into_iter().chain(schemas()).collect()
}

/// Returns the default objects in their typed form.
pub(super) fn typed_objects() -> (Vec<PriorityLevelConfiguration>, Vec<FlowSchema>) {
    let message = "the default objects are valid";
    let (levels, schemas) = (Value::Array(levels()), Value::Array(schemas()));
    (kybern_json::from_value(levels).expect(message), kybern_json::from_value(schemas).expect(message))
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}});
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec})
}

fn levels() -> Vec<Value> {
    let level = |name: &str, spec: Value| object("PriorityLevelConfiguration", name, spec);
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    let limited = LIMITED_LEVELS.into_iter().map(|(name, shares, lendable, queues, hand_size)| {
        let response = if queues == 0 {
            json!({"type": "Reject"})
        } else {
            json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": 50}})
        };
        let limited =
            json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response});
        level(name, json!({"type": "Limited", "limited": limited}))
    });
    [level("exempt", exempt)].into_iter().chain(limited).collect()
}

fn group_subjects(names: &[&str]) -> Value {
    names.iter().map(|n| json!({"kind": "Group", "group": {"name": n}})).collect()
}

fn user_subjects(names: &[&str]) -> Value {
    names.iter().map(|n| json!({"kind": "User", "user": {"name": n}})).collect()
}

fn service_account_subjects(names: &[&str]) -> Value {
    let account =
        |n: &&str| json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": n}});
    names.iter().map(account).collect()
}

fn resource_rule(verbs: &[&str], group: &str, resources: &[&str], namespaces: &[&str], cluster_scope: bool) -> Value {
    let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources});
    if !namespaces.is_empty() {
        rule["namespaces"] = json!(namespaces);
    }
    if cluster_scope {
        rule["clusterScope"] = true.into();
    }
    rule
}

/// Returns a rule that matches all requests from these subjects.
fn match_all_rule(subjects: Value) -> Value {
    json!({
        "subjects": subjects,
        "resourceRules": [resource_rule(&["*"], "*", &["*"], &["*"], WITH_CLUSTER_SCOPE)],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    })
}

/// Returns a rule for the requests with which these subjects elect a leader.
fn leader_election_rule(subjects: Value, namespaces: &[&str]) -> Value {
    let rule = resource_rule(&ELECTION_VERBS, COORDINATION_GROUP, &["leases"], namespaces, NAMESPACED_ONLY);
    json!({"subjects": subjects, "resourceRules": [rule]})
}

/// Returns a flow schema with one rule. If `distinguisher` is empty, all of its requests belong to one flow.
fn flow_schema(name: &str, precedence: u32, level: &str, distinguisher: &str, rule: Value) -> Value {
    let mut spec = json!({
        "matchingPrecedence": precedence,
        "priorityLevelConfiguration": {"name": level},
        "rules": [rule],
    });
    if !distinguisher.is_empty() {
        spec["distinguisherMethod"] = json!({"type": distinguisher});
    }
    object("FlowSchema", name, spec)
}

fn schemas() -> Vec<Value> {
    let probes = json!({
        "subjects": group_subjects(&ALL_USER_GROUPS),
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}],
    });
    let endpoints = json!({
        "subjects": service_account_subjects(&["endpoint-controller", "endpointslicemirroring-controller"]),
        "resourceRules": [resource_rule(&ELECTION_VERBS, "", &["endpoints"], &["*"], NAMESPACED_ONLY)],
    });
    let heartbeats = json!({
        "subjects": group_subjects(&["system:nodes"]),
        "resourceRules": [
            resource_rule(&["*"], "", &["nodes", "nodes/status"], &[], WITH_CLUSTER_SCOPE),
            resource_rule(&["*"], COORDINATION_GROUP, &["leases"], &["*"], NAMESPACED_ONLY),
        ],
    });
    let (controller_manager, scheduler) = ("system:kube-controller-manager", "system:kube-scheduler");
    let system_accounts = ["system:serviceaccounts:kube-system"];
    let system_elections = leader_election_rule(user_subjects(&[controller_manager, scheduler]), &["kube-system"]);
    let workload_elections = leader_election_rule(group_subjects(&system_accounts), &["*"]);
    let from_groups = |names: &[&str]| match_all_rule(group_subjects(names));
    let from_user = |name: &str| match_all_rule(user_subjects(&[name]));
    vec![
        flow_schema("exempt", 1, "exempt", "", from_groups(&["system:masters"])),
        flow_schema("probes", 2, "exempt", "", probes),
        flow_schema("system-leader-election", 100, "leader-election", "ByUser", system_elections),
        flow_schema("endpoint-controller", 150, "workload-high", "ByUser", endpoints),
        flow_schema("workload-leader-election", 200, "leader-election", "ByUser", workload_elections),
        flow_schema("system-node-high", 400, "node-high", "ByUser", heartbeats),
        flow_schema("system-nodes", 500, "system", "ByUser", from_groups(&["system:nodes"])),
        flow_schema("kube-controller-manager", 800, "workload-high", "ByNamespace", from_user(controller_manager)),
        flow_schema("kube-scheduler", 800, "workload-high", "ByNamespace", from_user(scheduler)),
        flow_schema("kube-system-service-accounts", 900, "workload-high", "ByNamespace", from_groups(&system_accounts)),
        flow_schema("service-accounts", 9000, "workload-low", "ByUser", from_groups(&["system:serviceaccounts"])),
        flow_schema("global-default", 9900, "global-default", "ByUser", from_groups(&ALL_USER_GROUPS)),
        flow_schema("catch-all", 10000, "catch-all", "ByUser", from_groups(&ALL_USER_GROUPS)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flowcontrol::level::allocate_seats;
    use crate::flowcontrol::schema::Schema;
    use kybern_api::attributes::{Attributes, UserInfo};

    #[test]
    fn requests_are_classified_as_in_kubernetes() {
        let (configurations, schemas) = typed_objects();
        assert!(allocate_seats(configurations, 600).iter().all(|l| l.exempt || l.nominal_seats > 0));
        let mut schemas: Vec<Schema> = schemas.into_iter().map(Schema::from_api).collect();
        schemas.sort_by(|a, b| a.sort_key.cmp(&b.sort_key));
        let classify = |user: &str, groups: &[&str], verb: &str, resource: &str, namespace: &str| {
            let request = Attributes {
                verb: verb.into(),
                group: if resource == "leases" { "coordination.k8s.io".into() } else { String::new() },
                resource: resource.into(),
                namespace: namespace.into(),
                path: if resource.is_empty() { "/version".into() } else { String::new() },
                ..Attributes::default()
            };
            let groups = groups.iter().map(|g| (*g).into()).chain(["system:authenticated".into()]).collect();
            let user = UserInfo { name: user.into(), groups, ..UserInfo::default() };
            schemas.iter().find(|s| s.matches(&user, &request)).map(|s| s.sort_key.name.clone()).expect("a schema")
        };
        assert_eq!(classify("admin", &["system:masters"], "list", "pods", ""), "exempt");
        assert_eq!(
            classify("system:node:n1", &["system:nodes"], "update", "leases", "kube-node-lease"),
            "system-node-high"
        );
        assert_eq!(classify("system:node:n1", &["system:nodes"], "list", "pods", ""), "system-nodes");
        assert_eq!(classify("system:kube-scheduler", &[], "update", "leases", "kube-system"), "system-leader-election");
        assert_eq!(classify("system:kube-scheduler", &[], "list", "pods", ""), "kube-scheduler");
        let accounts = ["system:serviceaccounts", "system:serviceaccounts:shop"];
        assert_eq!(classify("system:serviceaccount:shop:x", &accounts, "list", "pods", "shop"), "service-accounts");
        assert_eq!(classify("jane", &[], "get", "pods", "shop"), "global-default");
        assert_eq!(classify("jane", &[], "get", "", ""), "global-default");
    }
}
