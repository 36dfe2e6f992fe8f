//! The scripted nodes of a scenario. They send heartbeats, and report for each pod what its image or its label `state`
//! asks for.

use super::POLL_INTERVAL;
use super::cluster::{Observation, Observed};
use super::session::Session;
use super::summary::{is_ready, is_terminating, items, text};
use jiff::Timestamp;
use kybern_cases::Request;
use kybern_json::{Value, json};
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a request for an unchanged pod is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Runs the nodes. Pods start once they have existed for `start_time`.
pub(super) async fn run(session: &Session<'_>, start_time: Duration) -> Infallible {
    let mut sent_at: HashMap<String, Instant> = HashMap::new();
    loop {
        for request in due_requests(session, start_time, &mut sent_at) {
            // A request that fails is repeated if it is still needed.
            session.cluster.send(request).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `sent_at` has the time of the last request for each node, and for each version of a pod.
fn due_requests(session: &Session<'_>, start_time: Duration, sent_at: &mut HashMap<String, Instant>) -> Vec<Request> {
    let mut is_due = |key: &Value, interval: Duration| {
        let is_due = sent_at.get(text(key)).is_none_or(|at| at.elapsed() > interval);
        sent_at.extend(is_due.then(|| (text(key).to_owned(), Instant::now())));
        is_due
    };
    let (observation, mut requests) = (session.observation.borrow(), Vec::new());
    for node in running_nodes(&observation) {
        if is_due(&node["metadata"]["name"], HEARTBEAT_INTERVAL) {
            requests.push(heartbeat(node));
        }
        for pod in pods_on(&observation, node) {
            if pod.first_seen.elapsed() >= start_time
                && !is_awaited_by_budget(&observation, &pod.object)
                && is_due(&pod.object["metadata"]["resourceVersion"], RETRY_INTERVAL)
            {
                requests.extend(sync_pod(&pod.object));
            }
        }
    }
    requests
}

/// Returns true until a budget has seen that an evicted pod is terminating. Budgets know pods only by name, so if a
/// StatefulSet's pod stopped sooner, they would take its replacement for it.
fn is_awaited_by_budget(observation: &Observation, pod: &Value) -> bool {
    let name = text(&pod["metadata"]["name"]);
    let mut budgets = observation.of_kind("PodDisruptionBudget");
    is_terminating(pod) && budgets.any(|budget| budget.object["status"]["disruptedPods"][name].is_string())
}

/// Returns true if a node has yet to change or delete a pod.
pub(super) fn have_work(observation: &Observation) -> bool {
    let mut pods = running_nodes(observation).flat_map(|node| pods_on(observation, node)).map(|pod| &pod.object);
    pods.any(|pod| sync_pod(pod).is_some_and(|request| pod["metadata"]["labels"]["deny"] != request.method))
}

fn running_nodes(observation: &Observation) -> impl Iterator<Item = &Value> {
    observation.of_kind("Node").map(|node| &node.object).filter(|node| state(node) != "silent")
}

fn pods_on<'a>(observation: &'a Observation, node: &'a Value) -> impl Iterator<Item = &'a Observed> {
    observation.of_kind("Pod").filter(move |pod| pod.object["spec"]["nodeName"] == node["metadata"]["name"])
}

fn state(object: &Value) -> &str {
    object["metadata"]["labels"]["state"].as_str().unwrap_or_else(|| text(&object["spec"]["containers"][0]["image"]))
}

fn patch(path: String, body: Value) -> Request {
    Request { content_type: "application/strategic-merge-patch+json", ..Request::new("PATCH", path, body) }
}

fn heartbeat(node: &Value) -> Request {
    let (name, now) = (text(&node["metadata"]["name"]), format!("{:.6}", Timestamp::now()));
    if state(node) == "no-lease" {
        let status = json!({"conditions": [{"type": "Ready", "lastHeartbeatTime": now}]});
        return patch(format!("/api/v1/nodes/{name}/status"), json!({ "status": status }));
    }
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}?fieldManager=node");
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name},
        "spec": {"holderIdentity": name, "renewTime": now}});
    Request { content_type: "application/apply-patch+yaml", ..Request::new("PATCH", path, lease) }
}

/// Returns the request that takes a pod to its next state, if it has one.
fn sync_pod(pod: &Value) -> Option<Request> {
    let metadata = &pod["metadata"];
    let path = format!("/api/v1/namespaces/{}/pods/{}", text(&metadata["namespace"]), text(&metadata["name"]));
    let has_ended = matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
    let is_stopping = is_terminating(pod) && state(pod) != "stuck";
    if is_stopping && (has_ended || items(&metadata["finalizers"]).is_empty()) {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}});
        return (metadata["deletionGracePeriodSeconds"].as_i64() != Some(0))
            .then(|| Request::new("DELETE", path, options));
    }
    let exit_code: Option<i64> = state(pod).strip_prefix("exit-").and_then(|code| code.parse().ok());
    let exit_code = exit_code.or(is_stopping.then_some(137));
    let phase = exit_code.map_or("Running", |code| if code == 0 { "Succeeded" } else { "Failed" });
    let ready = exit_code.is_none() && state(pod) != "broken";
    if has_ended || pod["status"]["phase"] == phase && is_ready(pod) == ready {
        return None;
    }
    let now = format!("{:.0}", Timestamp::now());
    // An end in the past spares scenarios the backoff of Jobs.
    let (started_at, finished_at) = ("2020-01-01T00:00:00Z", "2020-01-01T01:00:00Z");
    let container_state = match exit_code {
        Some(code) => json!({"terminated": {"exitCode": code, "startedAt": started_at, "finishedAt": finished_at}}),
        None => json!({"running": {"startedAt": now}}),
    };
    let container = json!({"name": "main", "image": "image", "ready": ready, "state": container_state});
    let ready_status = if ready { "True" } else { "False" };
    let condition = json!({"type": "Ready", "status": ready_status, "reason": null, "lastTransitionTime": now});
    let mut status = json!({"phase": phase, "conditions": [condition], "containerStatuses": [container]});
    if pod["status"]["podIP"].is_null() {
        let [_, a, b, c] = text(&metadata["resourceVersion"]).parse::<u32>().ok()?.to_be_bytes();
        status["podIP"] = format!("10.{a}.{b}.{c}").into();
    }
    let body = json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status});
    Some(patch(format!("{path}/status"), body))
}
