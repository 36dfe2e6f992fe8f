//! Reads a metric from the custom metrics API or the external metrics API, with the same requests and error messages as
//! Kubernetes.

use super::{CUSTOM_GROUP, EXTERNAL_GROUP, MetricQuery, MetricValue, Subject};
use kybern_api::meta::quantity::Quantity;
use kybern_client::transport::{AggregatedResources, Resource, Selection, Target, Transport};
use kybern_json::Value;
use serde::Deserialize;

/// The supported versions of the custom metrics API. They agree in all the fields that are read here.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
const EXTERNAL_VERSION: &str = "v1beta1";
/// The API server's message for an API without an APIService.
const NOT_FOUND: &str = "the server could not find the requested resource";
/// The API server's message for an APIService that is not available.
const UNAVAILABLE: &str = "service unavailable";

/// Requests a metric, and returns its values.
pub(super) async fn fetch(
    transport: &dyn Transport,
    discovery: &AggregatedResources,
    namespace: &str,
    query: &MetricQuery,
) -> Result<Vec<MetricValue>, String> {
    let items = match custom_path(query) {
        Some(path) => get_custom(transport, discovery, namespace, path).await,
        None => list_external(transport, namespace, query).await,
    };
    parse_values(query, &items.map_err(|cause| fetch_error(query, &cause))?)
}

/// Returns the error for a metric whose API is not registered.
pub(super) fn unregistered_error(query: &MetricQuery) -> String {
    let cause = match query.subject {
        Subject::External => request_error(NOT_FOUND, &external_resource(query), ""),
        _ => no_custom_api(),
    };
    fetch_error(query, &cause)
}

/// The parts of a request to the custom metrics API that depend on the query.
struct CustomPath<'a> {
    resource: &'a str,
    name: &'a str,
    subresource: &'a str,
    object_selector: &'a str,
    metric_selector: &'a str,
}

/// Returns the path of a custom metric, or `None` for an external metric.
fn custom_path(query: &MetricQuery) -> Option<CustomPath<'_>> {
    let metric = query.name.as_str();
    let (resource, name, subresource, object_selector) = match &query.subject {
        Subject::Pods(selector) => ("pods", "*", metric, selector.as_str()),
        Subject::Object { resource, name } => (resource.as_str(), name.as_str(), metric, ""),
        Subject::Namespace => ("metrics", metric, "", ""),
        Subject::External => return None,
    };
    Some(CustomPath { resource, name, subresource, object_selector, metric_selector: &query.selector })
}

/// Returns the supported version of the custom metrics API that comes first in discovery.
fn custom_version(discovery: &AggregatedResources) -> Result<&str, String> {
    let mut error = no_custom_api();
    for group_version in &discovery.registered_versions {
        let Some((CUSTOM_GROUP, version)) = group_version.split_once('/') else { continue };
        if CUSTOM_VERSIONS.contains(&version) && discovery.known_versions.contains(group_version) {
            return Ok(version);
        }
        error = "no known available metric versions found".to_owned();
    }
    Err(error)
}

/// Returns the items of a MetricValueList.
async fn get_custom(
    transport: &dyn Transport,
    discovery: &AggregatedResources,
    namespace: &str,
    path: CustomPath<'_>,
) -> Result<Vec<Value>, String> {
    #[derive(Deserialize)]
    struct MetricValueList {
        items: Option<Vec<Value>>,
    }
    let target = Target {
        resource: Resource::new(CUSTOM_GROUP, custom_version(discovery)?, path.resource),
        namespace: namespace.to_owned(),
        name: path.name.to_owned(),
        subresource: path.subresource.to_owned(),
        query: vec![
            ("labelSelector".to_owned(), path.object_selector.to_owned()),
            ("metricLabelSelector".to_owned(), path.metric_selector.to_owned()),
        ],
        term: 0,
    };
    let response = transport.get_target(&target).await;
    let object = response.map_err(|status| request_error(&status.message, &target.resource, &target.name))?;
    let list: MetricValueList = object.deserialize().map_err(|e| e.to_string())?;
    Ok(list.items.unwrap_or_default())
}

/// Returns the resource of an external metric. Kubernetes' client converts every resource name to lower case.
fn external_resource(query: &MetricQuery) -> Resource {
    Resource::new(EXTERNAL_GROUP, EXTERNAL_VERSION, &query.name.to_lowercase())
}

/// Returns the items of an ExternalMetricValueList.
async fn list_external(transport: &dyn Transport, namespace: &str, query: &MetricQuery) -> Result<Vec<Value>, String> {
    let resource = external_resource(query);
    let selection =
        Selection { namespace: namespace.to_owned(), labels: query.selector.clone(), ..Selection::default() };
    let response = transport.list(&resource, &selection).await;
    let list = response.map_err(|status| request_error(&status.message, &resource, ""))?;
    list.items.iter().map(|item| item.tree().map_err(|e| e.to_string())).collect()
}

fn parse_values(query: &MetricQuery, items: &[Value]) -> Result<Vec<MetricValue>, String> {
    let count = items.len();
    if matches!(query.subject, Subject::Object { .. } | Subject::Namespace) && count != 1 {
        let cause = format!("the custom metrics API server returned {count} results when we asked for exactly one");
        return Err(fetch_error(query, &cause));
    }
    if items.is_empty() {
        return Err(format!("no metrics returned from {}", api_name(query)));
    }
    let mut values = Vec::with_capacity(count);
    for item in items {
        let quantity = Quantity::from_value(&item["value"]).map_err(|e| fetch_error(query, &e.to_string()))?;
        let object = item["describedObject"]["name"].as_str().unwrap_or_default();
        values.push(MetricValue { object: object.into(), value: quantity.milli() });
    }
    Ok(values)
}

fn api_name(query: &MetricQuery) -> &'static str {
    if query.subject == Subject::External { "external metrics API" } else { "custom metrics API" }
}

fn fetch_error(query: &MetricQuery, cause: &str) -> String {
    format!("unable to fetch metrics from {}: {cause}", api_name(query))
}

fn no_custom_api() -> String {
    format!("no custom metrics API ({CUSTOM_GROUP}) registered")
}

/// Rewords an error as Kubernetes' client does when the API is missing or unavailable. It then names the request.
fn request_error(message: &str, resource: &Resource, name: &str) -> String {
    let cause = match message {
        NOT_FOUND => NOT_FOUND,
        UNAVAILABLE => "the server is currently unable to handle the request",
        _ => return message.to_owned(),
    };
    let request = format!("get {}.{} {name}", resource.plural, resource.group);
    format!("{cause} ({})", request.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    fn query(subject: Subject) -> MetricQuery {
        MetricQuery { subject, name: "Hits".into(), selector: String::new() }
    }

    fn version(registered: &[&str], known: &[&str]) -> Result<String, String> {
        let qualify = |version: &&str| format!("{CUSTOM_GROUP}/{version}");
        let discovery = AggregatedResources {
            registered_versions: registered.iter().map(qualify).collect(),
            known_versions: known.iter().map(qualify).collect(),
            ..AggregatedResources::default()
        };
        custom_version(&discovery).map(str::to_owned)
    }

    #[test]
    fn the_first_supported_version_that_has_been_discovered_is_used() {
        let all = ["v2", "v1beta1", "v1beta2"];
        assert_eq!(version(&all, &all).unwrap(), "v1beta1");
        assert_eq!(version(&all, &["v1beta2"]).unwrap(), "v1beta2");
        assert_eq!(version(&all, &["v2"]).unwrap_err(), "no known available metric versions found");
        assert_eq!(version(&[], &[]).unwrap_err(), "no custom metrics API (custom.metrics.k8s.io) registered");
    }

    #[test]
    fn a_response_needs_the_right_number_of_valid_values() {
        let item = json!({"describedObject": {"name": "a"}, "value": "1500m"});
        let (pods, namespace) = (query(Subject::Pods("app=web".into())), query(Subject::Namespace));
        let items = [item.clone(), item];
        assert_eq!(parse_values(&pods, &items).unwrap()[1], MetricValue { object: "a".into(), value: 1500 });
        assert!(parse_values(&namespace, &items).unwrap_err().ends_with("2 results when we asked for exactly one"));
        assert_eq!(parse_values(&pods, &[]).unwrap_err(), "no metrics returned from custom metrics API");
        assert!(parse_values(&pods, &[json!({"value": "many"})]).is_err());
    }

    #[test]
    fn an_error_names_the_request_unless_it_comes_from_the_metrics_server() {
        let resource = external_resource(&query(Subject::External));
        assert_eq!(
            request_error(UNAVAILABLE, &resource, ""),
            "the server is currently unable to handle the request (get hits.external.metrics.k8s.io)"
        );
        assert_eq!(request_error("no such queue", &resource, ""), "no such queue");
    }
}
