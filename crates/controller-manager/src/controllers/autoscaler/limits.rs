//! Limits the recommended number of replicas: stabilization windows, scaling policies, and the minimum and maximum.

use super::history::ScalingHistory;
use super::status::StatusBuilder;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};
use std::time::Duration;

/// Default scale-down stabilization window in seconds. A workload is not scaled below the highest recommendation in
/// this window.
const DOWNSCALE_STABILIZATION_WINDOW: i32 = 300;

/// The limits in an autoscaler's spec.
pub(super) struct Bounds<'a> {
    pub(super) min_replicas: i32,
    pub(super) max_replicas: i32,
    pub(super) behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
}

/// A replica count, with the condition reason and message that say whether and why it was limited.
struct LimitedReplicas {
    replicas: i32,
    reason: &'static str,
    message: &'static str,
}

const TOO_MANY_REPLICAS: (&str, &str) =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW_REPLICAS: (&str, &str) =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const SCALE_UP_LIMIT: (&str, &str) =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const SCALE_DOWN_LIMIT: (&str, &str) =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const WITHIN_RANGE: (&str, &str) = ("DesiredWithinRange", "the desired count is within the acceptable range");
const SCALE_UP_STABILIZED: (&str, &str) = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const SCALE_DOWN_STABILIZED: (&str, &str) = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);

impl LimitedReplicas {
    fn new(replicas: i32, (reason, message): (&'static str, &'static str)) -> Self {
        Self { replicas, reason, message }
    }
}

/// Returns the allowed number of replicas, and sets the corresponding conditions.
pub(super) fn normalize_replicas(
    now: Timestamp,
    current: i32,
    proposed: i32,
    bounds: &Bounds<'_>,
    history: &mut ScalingHistory,
    status: &mut StatusBuilder<'_>,
) -> i32 {
    let stabilized = match bounds.behavior {
        None => stabilize(now, proposed, history),
        Some(behavior) => stabilize_with_behavior(now, current, proposed, behavior, history),
    };
    history.record_recommendation(now, proposed);
    if stabilized.replicas == proposed {
        status.set_condition("AbleToScale", true, "ReadyForNewScale", "recommended size matches current size".into());
    } else {
        status.set_condition("AbleToScale", true, stabilized.reason, stabilized.message.into());
    }
    let limited = match bounds.behavior {
        None => limit_replicas(current, stabilized.replicas, bounds),
        Some(behavior) => limit_with_behavior(now, current, stabilized.replicas, bounds, behavior, history),
    };
    status.set_condition(
        "ScalingLimited",
        limited.replicas != stabilized.replicas,
        limited.reason,
        limited.message.into(),
    );
    limited.replicas
}

fn stabilize(now: Timestamp, proposed: i32, history: &ScalingHistory) -> LimitedReplicas {
    let highest = history.recommendations(now, seconds(DOWNSCALE_STABILIZATION_WINDOW)).fold(proposed, i32::max);
    LimitedReplicas::new(highest, SCALE_DOWN_STABILIZED)
}

fn limit_replicas(current: i32, desired: i32, bounds: &Bounds<'_>) -> LimitedReplicas {
    // At most double the size in one step, but always allow four replicas.
    let rate_limit = current.saturating_mul(2).max(4);
    let (max, reason) = if bounds.max_replicas > rate_limit {
        (rate_limit, SCALE_UP_LIMIT)
    } else {
        (bounds.max_replicas, TOO_MANY_REPLICAS)
    };
    if desired < bounds.min_replicas {
        LimitedReplicas::new(bounds.min_replicas, TOO_FEW_REPLICAS)
    } else if desired > max {
        LimitedReplicas::new(max, reason)
    } else {
        LimitedReplicas::new(desired, WITHIN_RANGE)
    }
}

fn stabilize_with_behavior(
    now: Timestamp,
    current: i32,
    proposed: i32,
    behavior: &HorizontalPodAutoscalerBehavior,
    history: &ScalingHistory,
) -> LimitedReplicas {
    let window = |rules: Option<&HPAScalingRules>, default: i32| {
        seconds(rules.and_then(|r| r.stabilization_window_seconds).unwrap_or(default))
    };
    let lowest_recommendation =
        history.recommendations(now, window(behavior.scale_up.as_ref(), 0)).fold(proposed, i32::min);
    let highest_recommendation = history
        .recommendations(now, window(behavior.scale_down.as_ref(), DOWNSCALE_STABILIZATION_WINDOW))
        .fold(proposed, i32::max);
    // The two bounds never cross, because `proposed` lies between them.
    let size = current.max(lowest_recommendation).min(highest_recommendation);
    LimitedReplicas::new(size, if proposed >= current { SCALE_UP_STABILIZED } else { SCALE_DOWN_STABILIZED })
}

fn limit_with_behavior(
    now: Timestamp,
    current: i32,
    desired: i32,
    bounds: &Bounds<'_>,
    behavior: &HorizontalPodAutoscalerBehavior,
    history: &ScalingHistory,
) -> LimitedReplicas {
    let is_scale_up = desired > current;
    if is_scale_up {
        let rate_limit = scale_limit(now, current, behavior.scale_up.as_ref(), is_scale_up, history).max(current);
        let (max, reason) = if bounds.max_replicas > rate_limit {
            (rate_limit, SCALE_UP_LIMIT)
        } else {
            (bounds.max_replicas, TOO_MANY_REPLICAS)
        };
        if desired > max {
            return LimitedReplicas::new(max, reason);
        }
    } else if desired < current {
        let rate_limit = scale_limit(now, current, behavior.scale_down.as_ref(), is_scale_up, history).min(current);
        let (min, reason) = if bounds.min_replicas < rate_limit {
            (rate_limit, SCALE_DOWN_LIMIT)
        } else {
            (bounds.min_replicas, TOO_FEW_REPLICAS)
        };
        if desired < min {
            return LimitedReplicas::new(min, reason);
        }
    }
    LimitedReplicas::new(desired, WITHIN_RANGE)
}

/// Returns the highest (if `is_scale_up`) or lowest replica count that the scaling policies allow.
fn scale_limit(
    now: Timestamp,
    current: i32,
    rules: Option<&HPAScalingRules>,
    is_scale_up: bool,
    history: &ScalingHistory,
) -> i32 {
    let unlimited = if is_scale_up { i32::MAX } else { 0 };
    let Some(rules) = rules else { return unlimited };
    let select_policy = rules.select_policy.as_deref().unwrap_or("Max");
    if select_policy == "Disabled" {
        return current;
    }
    let allowed_sizes = rules.policies.iter().flatten().map(|policy| {
        let (added_replicas, removed_replicas) = history.replica_changes(now, seconds(policy.period_seconds));
        // The target's size at the start of the policy's period.
        let start_size = current.saturating_sub(added_replicas).saturating_add(removed_replicas);
        match (policy.type_.as_str(), is_scale_up) {
            ("Pods", true) => start_size.saturating_add(policy.value),
            ("Pods", false) => start_size.saturating_sub(policy.value),
            // Round up, so that even a small percentage lets a small workload grow.
            (_, true) => to_replicas((f64::from(start_size) * (1.0 + f64::from(policy.value) / 100.0)).ceil()),
            (_, false) => to_replicas((f64::from(start_size) * (1.0 - f64::from(policy.value) / 100.0)).trunc()),
        }
    });
    // "Max" selects the largest change: the highest size when scaling up, the lowest when scaling down.
    let use_highest = (select_policy == "Max") == is_scale_up;
    (if use_highest { allowed_sizes.max() } else { allowed_sizes.min() }).unwrap_or(unlimited)
}

/// Converts a float to a replica count, clamping it to the range from 0 to `i32::MAX`.
pub(super) fn to_replicas(value: f64) -> i32 {
    #[expect(clippy::cast_possible_truncation, reason = "the value is clamped to the range of i32")]
    let n = value.clamp(0.0, f64::from(i32::MAX)) as i32;
    n
}

fn seconds(n: i32) -> Duration {
    Duration::from_secs(n.max(0).unsigned_abs().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{Value, json};
    use kybern_reconcile::memory::Memory;

    /// Simulates one autoscaler and checks its replica count after each step. A step consists of the seconds since the
    /// previous step, the recommendation and the expected replica count.
    fn check_steps(behavior: Value, (min, max): (i32, i32), mut current: i32, steps: &[(i64, i32, i32)]) {
        let behavior: Option<HorizontalPodAutoscalerBehavior> = kybern_json::from_value(behavior).expect("a behavior");
        let bounds = Bounds { min_replicas: min, max_replicas: max, behavior: behavior.as_ref() };
        let mut history = ScalingHistory::default();
        let mut now = Timestamp::UNIX_EPOCH;
        for (step, (elapsed_seconds, proposed, expected)) in steps.iter().enumerate() {
            now = now.saturating_add(jiff::SignedDuration::from_secs(*elapsed_seconds)).expect("a time");
            history.observe_replicas(now, current);
            let view = kybern_reconcile::view::View::new([].into());
            let context = kybern_reconcile::view::PlanContext {
                view: &view,
                now,
                steady_now: now,
                failure: None,
                memory: &Memory::default(),
            };
            let mut status = StatusBuilder::from_stored(&context, &Default::default());
            let size = normalize_replicas(now, current, *proposed, &bounds, &mut history, &mut status);
            assert_eq!(size, *expected, "step {step}");
            if size != current {
                history.expect_resize(current, size);
                current = size;
            }
        }
    }

    #[test]
    fn scale_down_uses_the_highest_recommendation_of_the_last_five_minutes() {
        check_steps(
            Value::Null,
            (1, 100),
            10,
            &[(0, 10, 10), (60, 4, 10), (60, 6, 10), (179, 2, 10), (2, 2, 6), (120, 2, 2)],
        );
    }

    #[test]
    fn replicas_at_most_double_in_one_step() {
        check_steps(Value::Null, (1, 100), 1, &[(0, 50, 4), (15, 50, 8), (15, 20, 16), (15, 20, 32)]);
    }

    #[test]
    fn policies_limit_the_changes_in_their_period() {
        let scale_up_behavior = |select: &str| {
            let policies = json!([
                {"type": "Pods", "value": 2, "periodSeconds": 60}, {"type": "Percent", "value": 100, "periodSeconds": 60}]);
            json!({"scaleUp": {"selectPolicy": select, "policies": policies, "stabilizationWindowSeconds": 0}})
        };
        check_steps(scale_up_behavior("Max"), (1, 100), 5, &[(0, 50, 10), (15, 50, 10), (60, 50, 20)]);
        check_steps(scale_up_behavior("Min"), (1, 100), 5, &[(0, 50, 7), (15, 50, 7), (60, 50, 9)]);
        check_steps(scale_up_behavior("Disabled"), (1, 100), 5, &[(0, 50, 5), (60, 50, 5)]);
    }

    #[test]
    fn scaling_down_has_separate_policies_and_a_separate_window() {
        let scale_down_behavior =
            |policies: Value| json!({"scaleDown": {"stabilizationWindowSeconds": 0, "policies": policies}});
        let percent = json!([{"type": "Percent", "value": 10, "periodSeconds": 60}]);
        check_steps(
            scale_down_behavior(percent),
            (1, 100),
            80,
            &[(0, 1, 72), (15, 1, 72), (60, 1, 64), (15, 1, 64), (60, 1, 57)],
        );
        check_steps(
            json!({"scaleDown": {"stabilizationWindowSeconds": 60}}),
            (2, 100),
            9,
            &[(0, 9, 9), (30, 1, 9), (31, 1, 2)],
        );
    }

    #[test]
    fn scaling_up_waits_for_its_window() {
        let behavior = json!({"scaleUp": {"stabilizationWindowSeconds": 60}});
        check_steps(behavior, (1, 100), 2, &[(0, 2, 2), (30, 9, 2), (31, 8, 8)]);
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        assert_eq!((to_replicas(f64::INFINITY), to_replicas(-3.0), to_replicas(f64::NAN)), (i32::MAX, 0, 0));
        check_steps(Value::Null, (1, i32::MAX), 1, &[(0, i32::MAX, 4)]);
    }
}
