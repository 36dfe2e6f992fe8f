//! Detects a race in Kubernetes: its quota controller can overwrite the charge for a pod that it has not seen yet.

use super::session::Session;
use super::summary::text;
use jiff::Timestamp;
use kybern_json::Value;
use std::fmt;

/// The reason why Kubernetes' result cannot serve as the reference.
#[derive(Debug)]
pub(super) struct Miscounted;

impl fmt::Display for Miscounted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Kubernetes has more pods than its quota allows or counts")
    }
}

/// Returns true if a scenario has more pods than its quota allows or counts. Generated scenarios never lower a quota.
pub(super) fn is_miscounted(session: &Session<'_>) -> bool {
    let (observation, now) = (session.observation.borrow(), Timestamp::now());
    let pods = observation.of_kind("Pod").filter(|pod| is_charged(&pod.object, now)).count();
    observation.of_kind("ResourceQuota").any(|quota| is_below(&quota.object["status"], pods))
}

/// A quota counts a terminating pod for one more grace period after its `deletionTimestamp`.
fn is_charged(pod: &Value, now: Timestamp) -> bool {
    let grace_period = pod["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or_default();
    let deadline: Option<Timestamp> = text(&pod["metadata"]["deletionTimestamp"]).parse().ok();
    !matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
        && deadline.is_none_or(|deadline| now.as_second() < deadline.as_second() + grace_period)
}

fn is_below(status: &Value, pods: usize) -> bool {
    ["hard", "used"]
        .into_iter()
        .any(|field| text(&status[field]["pods"]).parse().is_ok_and(|count: usize| count < pods))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn only_a_quota_below_the_number_of_pods_is_miscounted() {
        for (hard, used, expected) in [("2", "2", false), ("3", "3", false), ("3", "1", true), ("1", "2", true)] {
            assert_eq!(is_below(&json!({"hard": {"pods": hard}, "used": {"pods": used}}), 2), expected);
        }
        assert!(!is_below(&Value::Null, 2));
    }

    #[test]
    fn finished_and_overdue_pods_are_not_charged() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let stuck = json!({"metadata": {"deletionTimestamp": at(30).to_string(), "deletionGracePeriodSeconds": 30}});
        assert_eq!([59, 60].map(|second| is_charged(&stuck, at(second))), [true, false]);
        assert!(!is_charged(&json!({"status": {"phase": "Failed"}}), at(0)));
    }
}
