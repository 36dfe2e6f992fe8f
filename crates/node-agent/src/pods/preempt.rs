//! Selects the pods to preempt to make room for a critical pod. This module does no I/O.

use super::admitted_pods::{self, PodRequests, PreemptionRank, ResourceList};
use super::status::Termination;
use crate::cgroup::QosClass;

/// The UID and requests of another pod on the node.
pub type OtherPod<'a> = (&'a str, &'a PodRequests);

/// Returns the UIDs of the pods to preempt so that `pod` fits, or `None` if it cannot be made to fit. Pods in the
/// higher QoS classes are spared where possible.
pub fn pods_to_preempt<'a>(
    pod: &PodRequests,
    others: &[OtherPod<'a>],
    allocatable: &ResourceList,
) -> Option<Vec<&'a str>> {
    let other_requests: Vec<&PodRequests> = others.iter().map(|(_, r)| *r).collect();
    let missing: MissingResources = admitted_pods::insufficient_resources(pod, &other_requests, allocatable)
        .map(|s| (s.resource, s.requested.saturating_add(s.used).saturating_sub(s.capacity)))
        .collect();
    let candidates = |qos: QosClass| -> Vec<OtherPod<'a>> {
        others.iter().filter(|(_, r)| r.rank.qos == qos && is_preemptible(pod.rank, r.rank)).copied().collect()
    };
    let (best_effort, burstable, guaranteed) =
        (candidates(QosClass::BestEffort), candidates(QosClass::Burstable), candidates(QosClass::Guaranteed));
    // From each class, preempt only enough to cover what the lower classes together cannot free.
    let guaranteed =
        select_by_distance(guaranteed, subtract_requests(&subtract_requests(&missing, &best_effort), &burstable))?;
    let burstable =
        select_by_distance(burstable, subtract_requests(&subtract_requests(&missing, &best_effort), &guaranteed))?;
    let best_effort =
        select_by_distance(best_effort, subtract_requests(&subtract_requests(&missing, &burstable), &guaranteed))?;
    Some([best_effort, burstable, guaranteed].concat().into_iter().map(|(uid, _)| uid).collect())
}

/// Returns the reason and message with which a preempted pod is terminated.
pub fn preemption_termination() -> Termination {
    Termination {
        reason: "Preempting".into(),
        message: "Preempted in order to admit critical pod".into(),
        grace_seconds: None,
        disruption: true,
    }
}

/// The amount of each resource that must still be freed for the critical pod to fit.
type MissingResources = Vec<(String, i64)>;

/// Returns true if `pod` may be preempted for `preemptor`.
fn is_preemptible(preemptor: PreemptionRank, pod: PreemptionRank) -> bool {
    preemptor.critical && !pod.critical || preemptor.priority > pod.priority
}

fn subtract_requests(missing: &MissingResources, pods: &[OtherPod<'_>]) -> MissingResources {
    let remaining = |(resource, amount): &(String, i64)| {
        let freed = admitted_pods::sum_requests(pods.iter().map(|(_, r)| *r), resource);
        (resource.clone(), amount.saturating_sub(freed))
    };
    missing.iter().map(remaining).filter(|(_, amount)| *amount > 0).collect()
}

/// Selects pods until nothing is missing, each time taking the pod whose requests are closest to the missing amounts.
fn select_by_distance<'a>(mut pods: Vec<OtherPod<'a>>, mut missing: MissingResources) -> Option<Vec<OtherPod<'a>>> {
    let mut selected = Vec::new();
    while !missing.is_empty() {
        let sort_key = |(_, r): &OtherPod<'_>| (distance(&missing, r), r.request("memory"), r.request("cpu"));
        let best = (0..pods.len()).min_by(|a, b| {
            let ((a_distance, a_memory, a_cpu), (b_distance, b_memory, b_cpu)) =
                (sort_key(&pods[*a]), sort_key(&pods[*b]));
            a_distance.total_cmp(&b_distance).then(a_memory.cmp(&b_memory)).then(a_cpu.cmp(&b_cpu))
        })?;
        let chosen = pods.swap_remove(best);
        missing = subtract_requests(&missing, &[chosen]);
        selected.push(chosen);
    }
    Some(selected)
}

/// Returns the distance between a pod's requests and the missing amounts. For each resource, takes the share of the
/// missing amount that preempting the pod would not free, and sums the squares of these shares.
fn distance(missing: &MissingResources, pod: &PodRequests) -> f64 {
    let share = |(resource, amount): &(String, i64)| {
        let still_missing = amount.saturating_sub(pod.request(resource)).max(0);
        // The shares are only compared with each other, so rounding does not matter.
        #[expect(clippy::cast_precision_loss, reason = "the precision of a float is enough for a share")]
        let share = still_missing as f64 / *amount as f64;
        share * share
    };
    missing.iter().map(share).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn requests(cpu: &str, qos: &str, priority: i32) -> PodRequests {
        let c = json!({"name": "a", "resources": {"requests": {"cpu": cpu}}});
        let pod =
            json!({"metadata": {}, "spec": {"containers": [c], "priority": priority}, "status": {"qosClass": qos}});
        PodRequests::from_pod(&kybern_json::from_value(pod).unwrap())
    }
    const CRITICAL: i32 = 2_000_000_000;

    fn victims(cpu: &str, priority: i32, others: &[(&str, PodRequests)]) -> Option<Vec<String>> {
        let others: Vec<OtherPod<'_>> = others.iter().map(|(uid, r)| (*uid, r)).collect();
        let allocatable = [("cpu", 4000), (admitted_pods::PODS, 10)].map(|(k, v)| (k.to_owned(), v)).into();
        let uids = pods_to_preempt(&requests(cpu, "Burstable", priority), &others, &allocatable)?;
        Some(uids.into_iter().map(str::to_owned).collect())
    }

    #[test]
    fn preemption_prefers_few_pods_and_low_qos_classes() {
        let others = [
            ("small", requests("500m", "Burstable", 0)),
            ("large", requests("1500m", "Burstable", 0)),
            ("guaranteed", requests("1500m", "Guaranteed", 0)),
            ("critical", requests("500m", "Burstable", CRITICAL)),
        ];
        let victims_for = |cpu: &str| victims(cpu, CRITICAL, &others);
        assert_eq!(victims_for("500m").unwrap(), ["small"]);
        assert_eq!(victims_for("1").unwrap(), ["large"], "one large pod instead of two");
        assert_eq!(victims_for("1800m").unwrap(), ["large", "small"]);
        assert_eq!(victims_for("3").unwrap(), ["large", "guaranteed"], "the burstable pods are not enough");
        assert_eq!(victims_for("3800m"), None, "critical pods are never preempted");
        assert_eq!(victims("500m", 0, &others), None, "an ordinary pod preempts no other pod");
        assert_eq!(victims("500m", 5, &others).unwrap(), ["small"], "a pod with a higher priority preempts others");
    }
}
