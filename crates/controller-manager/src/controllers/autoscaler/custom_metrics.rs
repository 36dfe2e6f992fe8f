//! Gets a recommendation from a metric of the type Pods, Object or External.

use super::calculate::{UsageTarget, ratio, replicas_for_pods, replicas_for_ratio};
use super::limits::to_replicas;
use super::proposal::{
    MetricContext, MetricError, MetricProposal, decode_pods, metric_value_status, milli, to_quantity, tolerance,
};
use super::queries::{describe_selector, external_query, object_query, pods_query};
use crate::extracts::{Phase, PodExtract};
use crate::metrics::{MetricValue, Sample};
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricSource, ExternalMetricStatus, MetricStatus, MetricValueStatus, ObjectMetricSource,
    ObjectMetricStatus, PodsMetricSource, PodsMetricStatus,
};
use kybern_client::store::Item;
use std::time::Duration;

/// The target of an object or external metric, in milli-units.
#[derive(Clone, Copy)]
enum TotalTarget {
    /// The target for the metric's value.
    Value(i64),
    /// The target for the metric's value divided by the number of replicas.
    AverageValue(i64),
}

pub(super) fn compute_pods_metric(
    input: &MetricContext<'_>,
    pods: &[&Item],
    source: &PodsMetricSource,
    status: MetricStatus,
) -> Result<MetricProposal, MetricError> {
    let to_error = |message: String| MetricError {
        reason: "FailedGetPodsMetric",
        message,
        prefix: "failed to get pods metric value: ".to_owned(),
    };
    let (metric, now) = (&source.metric, input.context.now);
    let values = pods_query(input.target, metric).and_then(|query| input.metrics.values(&query));
    let values = values.map_err(|e| to_error(format!("unable to get metric {}: {e}", metric.name)))?;
    // The time of a measurement only matters for CPU usage.
    let to_sample = |v: MetricValue| Sample { pod: v.object, value: v.value, timestamp: now, window: Duration::ZERO };
    let samples: Vec<Sample> = values.into_iter().map(to_sample).collect();
    let target = UsageTarget::Average(source.target.average_value.as_ref().map_or(0, milli));
    let (replicas, decoded_pods) = (input.target.scale.replicas, decode_pods(pods).map_err(to_error)?);
    let is_cpu = false;
    let result = replicas_for_pods(now, replicas, &decoded_pods, &samples, &target, (tolerance(input), is_cpu));
    let result = result.map_err(to_error)?;
    let pods = Some(PodsMetricStatus { metric: metric.clone(), current: metric_value_status(&result) });
    let name = format!("pods metric {}", metric.name);
    Ok(MetricProposal { size: result.replicas, name, status: MetricStatus { pods, ..status } })
}

pub(super) fn compute_object_metric(
    input: &MetricContext<'_>,
    pods: &[&Item],
    source: &ObjectMetricSource,
    status: MetricStatus,
) -> Result<MetricProposal, MetricError> {
    let to_error = |context: &str, message: String| MetricError {
        reason: "FailedGetObjectMetric",
        message,
        prefix: format!("failed to get object metric value: {context}"),
    };
    let (metric, object) = (&source.metric, &source.described_object);
    let (target, name, context) =
        match (source.target.type_.as_str(), &source.target.value, &source.target.average_value) {
            ("Value", Some(value), _) => {
                (TotalTarget::Value(milli(value)), format!("{} metric {}", object.kind, metric.name), String::new())
            }
            // Kubernetes calls this an external metric too.
            ("AverageValue", _, Some(average)) => (
                TotalTarget::AverageValue(milli(average)),
                format!("external metric {}({})", metric.name, describe_selector(metric)),
                format!("failed to get {} object metric: ", metric.name),
            ),
            _ => return Err(to_error("", missing_target("object"))),
        };
    let namespace = &input.target.object.namespace;
    let (size, current) = object_query(input.kinds, source)
        .and_then(|query| input.metrics.values(&query))
        .map_err(|e| {
            format!("unable to get metric {} on {} {namespace}/{}: {e}", metric.name, object.kind, object.name)
        })
        .and_then(|values| replicas_for_total(input, pods, &values, target))
        .map_err(|message| to_error(&context, message))?;
    let object = Some(ObjectMetricStatus { described_object: object.clone(), metric: metric.clone(), current });
    Ok(MetricProposal { size, name, status: MetricStatus { object, ..status } })
}

pub(super) fn compute_external_metric(
    input: &MetricContext<'_>,
    pods: &[&Item],
    source: &ExternalMetricSource,
    status: MetricStatus,
) -> Result<MetricProposal, MetricError> {
    let metric = &source.metric;
    let to_error = |context: &str, message: String| MetricError {
        reason: "FailedGetExternalMetric",
        message,
        prefix: format!("failed to get {} external metric value: {context}", metric.name),
    };
    let (target, context) = match (&source.target.average_value, &source.target.value) {
        (Some(average), _) => {
            (TotalTarget::AverageValue(milli(average)), format!("failed to get {} external metric: ", metric.name))
        }
        (_, Some(value)) => {
            (TotalTarget::Value(milli(value)), format!("failed to get external metric {}: ", metric.name))
        }
        _ => return Err(to_error("", missing_target("external"))),
    };
    let (namespace, selector) = (&input.target.object.namespace, describe_selector(metric));
    let (size, current) = external_query(metric)
        .and_then(|query| input.metrics.values(&query))
        .map_err(|e| format!("unable to get external metric {namespace}/{}/{selector}: {e}", metric.name))
        .and_then(|values| replicas_for_total(input, pods, &values, target))
        .map_err(|message| to_error(&context, message))?;
    let name = format!("external metric {}({selector})", metric.name);
    let external = Some(ExternalMetricStatus { metric: metric.clone(), current });
    Ok(MetricProposal { size, name, status: MetricStatus { external, ..status } })
}

fn missing_target(metric_type: &str) -> String {
    format!("invalid {metric_type} metric source: neither a value target nor an average value target was set")
}

/// Returns the number of replicas and the metric's status for the sum of an object or external metric's values.
fn replicas_for_total(
    input: &MetricContext<'_>,
    pods: &[&Item],
    values: &[MetricValue],
    target: TotalTarget,
) -> Result<(i32, MetricValueStatus), String> {
    let total = values.iter().map(|v| v.value).fold(0i64, i64::saturating_add);
    let (scale, tolerance) = (&input.target.scale, tolerance(input));
    match target {
        TotalTarget::Value(value) => {
            let size = replicas_for_ratio(scale.replicas, count_ready(pods), ratio(total, value), tolerance)?;
            Ok((size, MetricValueStatus { value: Some(to_quantity(total)), ..MetricValueStatus::default() }))
        }
        TotalTarget::AverageValue(value) => {
            let (current, desired) = (scale.current_replicas, ratio(total, value));
            let usage_ratio = ratio(total, value.saturating_mul(i64::from(current)));
            let size = if tolerance.is_within(usage_ratio) { current } else { to_replicas(desired.ceil()) };
            // As in Kubernetes, the average is rounded up.
            let pod_count = i64::from(current.max(1));
            let average = total.div_euclid(pod_count) + i64::from(total.rem_euclid(pod_count) != 0);
            Ok((size, MetricValueStatus { average_value: Some(to_quantity(average)), ..MetricValueStatus::default() }))
        }
    }
}

/// Returns the number of pods that are running and ready, or `None` if there are no pods.
fn count_ready(pods: &[&Item]) -> Option<i32> {
    let is_ready =
        |item: &Item| item.extract::<PodExtract>().is_some_and(|pod| pod.ready && pod.phase == Phase::Running);
    let count = pods.iter().filter(|item| is_ready(item)).count();
    (!pods.is_empty()).then_some(i32::try_from(count).unwrap_or(i32::MAX))
}
