//! Converts HorizontalPodAutoscalers between autoscaling/v2 and v1. CPU utilization is the only metric that v1 has
//! fields for, so v1 objects keep the other metrics, the conditions and `spec.behavior` in annotations.

use crate::tree;
use kybern_json::{Value, json};

/// The annotations that hold the fields that v1 lacks, each with the field's path in v2.
const ANNOTATION_FIELDS: [(&str, &str); 4] = [
    ("autoscaling.alpha.kubernetes.io/metrics", "spec.metrics"),
    ("autoscaling.alpha.kubernetes.io/current-metrics", "status.currentMetrics"),
    ("autoscaling.alpha.kubernetes.io/conditions", "status.conditions"),
    ("autoscaling.alpha.kubernetes.io/behavior", "spec.behavior"),
];

/// Converts v2 to v1.
pub(super) fn from_stored(obj: &mut Value) {
    cpu_metric_to_field(obj, "spec.metrics", "target", "spec", "targetCPUUtilizationPercentage");
    cpu_metric_to_field(obj, "status.currentMetrics", "current", "status", "currentCPUUtilizationPercentage");
    for (annotation, path) in ANNOTATION_FIELDS {
        let Some((parent, key)) = path.split_once('.') else { continue };
        let Some(value) = tree::at_mut(obj, parent).and_then(|p| tree::remove(p, key)) else { continue };
        if value.as_array().is_some_and(Vec::is_empty) {
            continue;
        }
        if let Some(annotations) =
            tree::object_or_insert(obj, "metadata").and_then(|m| tree::object_or_insert(m, "annotations"))
        {
            tree::set_if_absent(annotations, annotation, value.to_string());
        }
    }
}

/// Converts v1 to v2.
pub(super) fn to_stored(obj: &mut Value) {
    for (annotation, path) in ANNOTATION_FIELDS {
        let annotation_value = tree::at_mut(obj, "metadata.annotations").and_then(|a| tree::remove(a, annotation));
        let Some(value) =
            annotation_value.as_ref().and_then(Value::as_str).and_then(|t| kybern_json::from_str::<Value>(t).ok())
        else {
            continue;
        };
        if let Some((parent, key)) = path.split_once('.')
            && let Some(parent) = tree::object_or_insert(obj, parent)
        {
            tree::set_if_absent(parent, key, value);
        }
    }
    if tree::at(obj, "metadata.annotations").and_then(Value::as_object).is_some_and(kybern_json::Map::is_empty) {
        tree::at_mut(obj, "metadata").and_then(|m| tree::remove(m, "annotations"));
    }
    cpu_field_to_metric(
        obj,
        "spec",
        "targetCPUUtilizationPercentage",
        "metrics",
        |utilization| json!({"type": "Utilization", "averageUtilization": utilization}),
    );
    cpu_field_to_metric(
        obj,
        "status",
        "currentCPUUtilizationPercentage",
        "currentMetrics",
        |utilization| json!({"averageUtilization": utilization}),
    );
}

/// Returns the name of the field that holds a metric's utilization: `target` in the list `metrics`, and `current` in
/// the list `currentMetrics`.
fn utilization_field(list_name: &str) -> &'static str {
    if list_name == "metrics" { "target" } else { "current" }
}

/// Moves the CPU utilization from the v2 metric list at `path` to the v1 field `key` in `parent`. `value_field` names
/// the metric's field that holds the utilization.
fn cpu_metric_to_field(obj: &mut Value, path: &str, value_field: &str, parent: &str, key: &str) {
    let cpu_utilization = |metric: &Value| {
        let is_cpu = tree::text(metric, "type") == "Resource" && tree::text(metric, "resource.name") == "cpu";
        is_cpu.then(|| tree::int(metric, &format!("resource.{value_field}.averageUtilization"))).flatten()
    };
    let Some(Value::Array(metrics)) = tree::at_mut(obj, path) else { return };
    let Some((index, value)) = metrics.iter().enumerate().find_map(|(i, metric)| Some((i, cpu_utilization(metric)?)))
    else {
        return;
    };
    metrics.remove(index);
    if let Some(parent) = tree::object_or_insert(obj, parent) {
        tree::set_if_absent(parent, key, value);
    }
}

/// Moves the CPU utilization from the v1 field `key` in `parent` to the start of the v2 metric list named `list_name`.
/// `wrap` converts the percentage to the metric's `target` or `current` object.
fn cpu_field_to_metric(obj: &mut Value, parent: &str, key: &str, list_name: &str, wrap: fn(i64) -> Value) {
    let Some(parent) = tree::at_mut(obj, parent) else { return };
    let Some(value) = tree::remove(parent, key).and_then(|v| v.as_i64()) else { return };
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", utilization_field(list_name): wrap(value)}});
    tree::set_if_absent(parent, list_name, Value::Array(Vec::new()));
    if let Some(Value::Array(metrics)) = parent.get_mut(list_name) {
        metrics.insert(0, metric);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_round_trips() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}});
        let pods = json!({"type": "Pods", "pods": {"metric": {"name": "q"}, "target": {"type": "AverageValue", "averageValue": "1"}}});
        let current = json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 5}}});
        for metrics in [vec![cpu.clone()], vec![cpu, pods.clone()], vec![pods]] {
            let stored = json!({
                "metadata": {"name": "h"},
                "spec": {"maxReplicas": 3, "metrics": metrics, "behavior": {"scaleUp": {"selectPolicy": "Max"}}},
                "status": {"currentMetrics": [current], "desiredReplicas": 1},
            });
            let mut v1 = stored.clone();
            from_stored(&mut v1);
            assert_eq!(tree::at(&v1, "spec.metrics"), None);
            assert_eq!(v1["status"]["currentCPUUtilizationPercentage"], 5);
            to_stored(&mut v1);
            assert_eq!(v1, stored);
        }
    }
}
