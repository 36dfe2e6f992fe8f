//! Gets a recommendation from each metric, and selects the largest one.

use super::calculate::{MetricResult, NO_PODS, Tolerance, UsageTarget, ratio, replicas_for_pods};
use super::custom_metrics::{compute_external_metric, compute_object_metric, compute_pods_metric};
use super::status::{StatusBuilder, WARNING};
use super::target::{Target, conflicting_autoscalers};
use crate::kinds::ServedKinds;
use crate::metrics::Metrics;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HorizontalPodAutoscaler, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
    ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use kybern_api::meta::quantity::Quantity;
use kybern_api::quota::pod::pod_resources;
use kybern_client::store::Item;
use kybern_json::json;
use kybern_reconcile::view::{PlanContext, decode};
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// Default tolerance for the ratio of usage to target.
const DEFAULT_TOLERANCE: f64 = 0.1;

/// The inputs for computing a recommendation.
pub(super) struct MetricContext<'a> {
    pub(super) kinds: &'a ServedKinds,
    pub(super) context: &'a PlanContext<'a>,
    pub(super) autoscaler: &'a HorizontalPodAutoscaler,
    pub(super) target: &'a Target,
    pub(super) metrics: &'a dyn Metrics,
}

/// The recommended number of replicas, and the metric that it is based on.
pub(super) struct Proposal {
    pub(super) size: i32,
    pub(super) metric: String,
}

/// The recommendation based on a single metric.
pub(super) struct MetricProposal {
    pub(super) size: i32,
    pub(super) name: String,
    pub(super) status: MetricStatus,
}

/// The reason why no recommendation can be computed from a metric.
pub(super) struct MetricError {
    pub(super) reason: &'static str,
    /// Text for the condition and the event.
    pub(super) message: String,
    /// Text that precedes `message` in the event that summarizes all failures.
    pub(super) prefix: String,
}

/// Returns the largest recommendation. Returns `None` if no metric is valid, or if the valid ones recommend scaling
/// down while others are invalid. Sets the corresponding conditions.
pub(super) fn compute_replicas(input: &MetricContext<'_>, builder: &mut StatusBuilder<'_>) -> Option<Proposal> {
    let Some(pods) = target_pods(input, builder) else {
        builder.set_current_metrics(Vec::new());
        return None;
    };
    let specs = input.autoscaler.spec.metrics.clone().unwrap_or_default();
    let mut largest_proposal: Option<Proposal> = None;
    let mut statuses = Vec::new();
    let mut errors: Vec<MetricError> = Vec::new();
    for spec in &specs {
        match compute_metric(input, &pods, spec) {
            Ok(MetricProposal { size, name, status }) => {
                statuses.push(status);
                if largest_proposal.as_ref().is_none_or(|b| b.size == 0 || size > b.size) {
                    largest_proposal = Some(Proposal { size, metric: name });
                }
            }
            Err(error) => {
                // Clients match the statuses to the spec's metrics by position.
                statuses.push(MetricStatus::default());
                errors.push(error);
            }
        }
    }
    builder.set_current_metrics(statuses);
    for MetricError { reason, message, .. } in &errors {
        builder.add_event(WARNING, reason, message.clone());
    }
    let would_scale_down = largest_proposal.as_ref().is_none_or(|b| b.size < input.target.scale.replicas);
    if let Some(first_error) = errors.first().filter(|_| would_scale_down) {
        let text = format!("the HPA was unable to compute the replica count: {}", first_error.message);
        builder.set_condition("ScalingActive", false, first_error.reason, text);
        let text = format!(
            "invalid metrics ({} invalid out of {}), first error is: {}{}",
            errors.len(),
            specs.len(),
            first_error.prefix,
            first_error.message
        );
        builder.add_event(WARNING, "FailedComputeMetricsReplicas", text);
        return None;
    }
    let largest_proposal = largest_proposal?;
    let text = format!("the HPA was able to successfully calculate a replica count from {}", largest_proposal.metric);
    builder.set_condition("ScalingActive", true, "ValidMetricFound", text);
    Some(largest_proposal)
}

/// Returns the target's pods. If the target has no selector, or another autoscaler's target selects any of the same
/// pods, reports the problem and returns `None`.
fn target_pods<'a>(input: &MetricContext<'a>, builder: &mut StatusBuilder<'_>) -> Option<Vec<&'a Item>> {
    let (namespace, selector) = (&input.target.object.namespace, &input.target.scale.selector);
    if selector.to_string().is_empty() {
        builder.add_event(WARNING, "SelectorRequired", "selector is required".into());
        let text = "the HPA target's scale is missing a selector";
        builder.set_condition("ScalingActive", false, "InvalidSelector", text.into());
        return None;
    }
    let pods = input.context.view.of::<Pod>().select(namespace, selector);
    let mut conflicts = conflicting_autoscalers(input.kinds, input.context.view, input.autoscaler, &pods);
    if conflicts.is_empty() {
        return Some(pods);
    }
    let name = input.autoscaler.metadata.name.as_deref().unwrap_or_default();
    conflicts.push(format!("{namespace}/{name}"));
    conflicts.sort();
    let text = format!("pods by selector {selector} are controlled by multiple HPAs: [{}]", conflicts.join(" "));
    builder.add_event(WARNING, "AmbiguousSelector", text.clone());
    builder.set_condition("ScalingActive", false, "AmbiguousSelector", text);
    None
}

fn compute_metric(input: &MetricContext<'_>, pods: &[&Item], spec: &MetricSpec) -> Result<MetricProposal, MetricError> {
    let status = MetricStatus { type_: spec.type_.clone(), ..MetricStatus::default() };
    if let Some(source) = &spec.resource {
        let to_error = |message| MetricError {
            reason: "FailedGetResourceMetric",
            message,
            prefix: format!("failed to get {} resource metric value: ", source.name),
        };
        let (result, name) =
            compute_resource_metric(input, pods, (&source.name, None), &source.target).map_err(to_error)?;
        let current = metric_value_status(&result);
        let resource = Some(ResourceMetricStatus { name: source.name.clone(), current });
        return Ok(MetricProposal { size: result.replicas, name, status: MetricStatus { resource, ..status } });
    }
    if let Some(source) = &spec.container_resource {
        let to_error = |message| MetricError {
            reason: "FailedGetContainerResourceMetric",
            message,
            prefix: format!("failed to get {} container metric value: ", source.container),
        };
        let resource_and_container = (source.name.as_str(), Some(source.container.as_str()));
        let (result, name) =
            compute_resource_metric(input, pods, resource_and_container, &source.target).map_err(to_error)?;
        let container_resource = Some(ContainerResourceMetricStatus {
            name: source.name.clone(),
            container: source.container.clone(),
            current: metric_value_status(&result),
        });
        return Ok(MetricProposal {
            size: result.replicas,
            name,
            status: MetricStatus { container_resource, ..status },
        });
    }
    if let Some(source) = &spec.pods {
        return compute_pods_metric(input, pods, source, status);
    }
    if let Some(source) = &spec.object {
        return compute_object_metric(input, pods, source, status);
    }
    if let Some(source) = &spec.external {
        return compute_external_metric(input, pods, source, status);
    }
    let message = format!("unknown metric source type {:?}", spec.type_);
    Err(MetricError { reason: "InvalidMetricSourceType", message, prefix: String::new() })
}

/// Returns true for CPU, whose usage is high while a pod starts.
fn is_cpu(resource: &str) -> bool {
    resource == "cpu"
}

fn compute_resource_metric(
    input: &MetricContext<'_>,
    pods: &[&Item],
    (resource, container): (&str, Option<&str>),
    target: &MetricTarget,
) -> Result<(MetricResult, String), String> {
    let samples = || {
        let samples_result = input.metrics.resource_metric(&input.target.scale.selector, resource, container);
        samples_result.map_err(|e| format!("unable to get metrics for resource {resource}: {e}"))
    };
    let compute_result = |usage_target: &UsageTarget, decoded_pods: &[Pod], samples: &[_]| {
        replicas_for_pods(
            input.context.now,
            input.target.scale.replicas,
            decoded_pods,
            samples,
            usage_target,
            (tolerance(input), is_cpu(resource)),
        )
    };
    if let Some(average) = &target.average_value {
        let add_context = |e| format!("failed to get {resource} usage: {e}");
        let samples = samples().map_err(add_context)?;
        let decoded_pods = decode_pods(pods).map_err(add_context)?;
        let result =
            compute_result(&UsageTarget::Average(milli(average)), &decoded_pods, &samples).map_err(add_context)?;
        return Ok((result, format!("{resource} resource")));
    }
    let Some(utilization) = target.average_utilization else {
        let text = "invalid resource metric source: neither an average utilization target nor an average value (usage) target was set";
        return Err(text.into());
    };
    let add_context = |e| format!("failed to get {resource} utilization: {e}");
    let samples = samples().map_err(add_context)?;
    let decoded_pods = decode_pods(pods).map_err(add_context)?;
    let requests = pod_requests(&decoded_pods, resource, container).map_err(add_context)?;
    let result = compute_result(&UsageTarget::Utilization(utilization, requests), &decoded_pods, &samples)
        .map_err(add_context)?;
    let source = if container.is_some() { "container resource" } else { "resource" };
    Ok((result, format!("{resource} {source} utilization (percentage of request)")))
}

pub(super) fn tolerance(input: &MetricContext<'_>) -> Tolerance {
    let behavior = input.autoscaler.spec.behavior.as_ref();
    let from_rules = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
        rules.and_then(|r| r.tolerance.as_ref()).map_or(DEFAULT_TOLERANCE, |t| ratio(milli(t), 1000))
    };
    Tolerance {
        up: from_rules(behavior.and_then(|b| b.scale_up.as_ref())),
        down: from_rules(behavior.and_then(|b| b.scale_down.as_ref())),
    }
}

pub(super) fn decode_pods(pods: &[&Item]) -> Result<Vec<Pod>, String> {
    if pods.is_empty() {
        return Err(NO_PODS.into());
    }
    pods.iter().map(|p| decode(p).map_err(|e| e.to_string())).collect()
}

/// Returns each pod's request for `resource` in milli-units. If `container_name` is set, only that container counts.
fn pod_requests(pods: &[Pod], resource: &str, container_name: Option<&str>) -> Result<BTreeMap<SmolStr, i64>, String> {
    let mut requests = BTreeMap::new();
    for pod in pods {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let Some(spec) = &pod.spec else { continue };
        requests.insert(SmolStr::new(name), pod_request(name, spec, resource, container_name)?);
    }
    Ok(requests)
}

fn pod_request(pod_name: &str, spec: &PodSpec, resource: &str, container_name: Option<&str>) -> Result<i64, String> {
    let sidecars = spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let mut containers = spec.containers.iter().chain(sidecars);
    let request = |container: &Container| {
        container_request(container, resource)
            .ok_or_else(|| format!("missing request for {resource} in container {} of Pod {pod_name}", container.name))
    };
    if let Some(name) = container_name {
        let container = containers.find(|c| c.name == name);
        return request(container.ok_or_else(|| format!("container {name} not found in Pod {pod_name}"))?);
    }
    let pod_level_requests = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if pod_level_requests.is_some_and(|requests| !requests.is_empty()) {
        // As in Kubernetes, init containers and the overhead count only for such a pod.
        let amount = pod_resources(&json!(spec), "requests").remove(resource).map(Quantity::milli);
        return amount.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {pod_name}"));
    }
    containers.try_fold(0i64, |sum, container| request(container).map(|amount| sum.saturating_add(amount)))
}

fn container_request(container: &Container, resource: &str) -> Option<i64> {
    container.resources.as_ref()?.requests.as_ref()?.get(resource).map(milli)
}

pub(super) fn milli(amount: &ApiQuantity) -> i64 {
    amount.0.parse::<Quantity>().map_or(0, Quantity::milli)
}

pub(super) fn to_quantity(milli: i64) -> ApiQuantity {
    ApiQuantity(Quantity::from_milli(milli).to_string())
}

pub(super) fn metric_value_status(result: &MetricResult) -> MetricValueStatus {
    MetricValueStatus {
        average_utilization: result.utilization,
        average_value: Some(to_quantity(result.average)),
        value: None,
    }
}
