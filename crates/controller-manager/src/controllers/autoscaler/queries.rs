//! Determines which metrics an autoscaler needs.

use super::target::Target;
use crate::kinds::ServedKinds;
use crate::metrics::{MetricQuery, MetricsRequest, Subject};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricIdentifier, MetricSpec, ObjectMetricSource};
use kybern_api::error::group_resource;
use kybern_api::meta::names;
use kybern_api::meta::selector::Selector;
use kybern_json::json;

/// Returns the metrics for an autoscaler's next evaluation. It needs none while the target's replica count is out of
/// bounds, which includes a target that was scaled to zero.
pub(super) fn request(kinds: &ServedKinds, autoscaler: &HorizontalPodAutoscaler, target: &Target) -> MetricsRequest {
    let spec = &autoscaler.spec;
    if !(spec.min_replicas.unwrap_or(1)..=spec.max_replicas).contains(&target.scale.replicas) {
        return MetricsRequest::default();
    }
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    let query = |metric: &MetricSpec| match (&metric.pods, &metric.object, &metric.external) {
        (Some(source), _, _) => pods_query(target, &source.metric).ok(),
        (_, Some(source), _) => object_query(kinds, source).ok(),
        (_, _, Some(source)) => external_query(&source.metric).ok(),
        _ => None,
    };
    MetricsRequest {
        namespace: target.object.namespace.to_string(),
        needs_resources: metrics.iter().any(|metric| metric.resource.is_some() || metric.container_resource.is_some()),
        queries: metrics.iter().filter_map(query).collect(),
    }
}

/// Returns the query for a metric of the target's pods.
pub(super) fn pods_query(target: &Target, metric: &MetricIdentifier) -> Result<MetricQuery, String> {
    new_query(Subject::Pods(target.scale.selector.to_string()), metric)
}

/// Returns the query for a metric of an object. If the object is a Namespace, its name is ignored, so that an
/// autoscaler cannot read the metrics of another namespace.
pub(super) fn object_query(kinds: &ServedKinds, source: &ObjectMetricSource) -> Result<MetricQuery, String> {
    let object = &source.described_object;
    let (api_version, kind) = (object.api_version.as_deref().unwrap_or_default(), object.kind.as_str());
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    if group.is_empty() && kind == "Namespace" {
        return new_query(Subject::Namespace, &source.metric);
    }
    let Some(collection) = kinds.collection_for_kind(api_version, kind) else {
        return Err(format!(
            "unable to fetch metrics from custom metrics API: unable to map kind {} to resource: no matches for kind \
             {kind:?} in group {group:?}",
            group_resource(group, kind)
        ));
    };
    validate_path_segment(&object.name)?;
    let resource = group_resource(group, &collection.resource.plural);
    new_query(Subject::Object { resource, name: object.name.clone() }, &source.metric)
}

/// Returns the query for an external metric.
pub(super) fn external_query(metric: &MetricIdentifier) -> Result<MetricQuery, String> {
    new_query(Subject::External, metric)
}

fn new_query(subject: Subject, metric: &MetricIdentifier) -> Result<MetricQuery, String> {
    validate_path_segment(&metric.name)?;
    let selector = Selector::from_object(Some(&json!(metric.selector)))?.to_string();
    Ok(MetricQuery { subject, name: metric.name.clone(), selector })
}

/// Rejects a name that would change the path of the request; escaping does not help against `..` or an empty name. The
/// API server rejects such names too, but restored and imported objects bypass its validation.
fn validate_path_segment(name: &str) -> Result<(), String> {
    let problems = if name.is_empty() { vec!["may not be empty".to_owned()] } else { names::path_segment(name) };
    if problems.is_empty() { Ok(()) } else { Err(format!("invalid resource name {name:?}: [{}]", problems.join(" "))) }
}

/// Formats a metric's selector as it appears in Kubernetes' messages, which print the Go value.
pub(super) fn describe_selector(metric: &MetricIdentifier) -> String {
    let Some(selector) = &metric.selector else { return "nil".to_owned() };
    let mut text = "&LabelSelector{MatchLabels:map[string]string{".to_owned();
    text.extend(selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},")));
    text.push_str("},MatchExpressions:[]LabelSelectorRequirement{");
    text.extend(selector.match_expressions.iter().flatten().map(|expression| {
        let values = expression.values.as_deref().unwrap_or_default().join(" ");
        format!(
            "LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},",
            expression.key, expression.operator
        )
    }));
    text.push_str("},}");
    text
}
