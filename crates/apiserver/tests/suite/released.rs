//! Checks that the server still has the routes, resources and metrics of the first release.

use kybern_authn::TokenConfig;
use kybern_authn::issuer::Issuer;
use kybern_authn::pki::new_key_pem;
use kybern_json::Value;
use kybern_testkit::{Builder, TestServer};
use std::sync::Arc;

const ROUTES: &str = include_str!("../../../kybern/src/released/routes.txt");
const RESOURCES: &str = include_str!("../../../kybern/src/released/resources.txt");
const METRICS: &str = include_str!("../../../kybern/src/released/metrics.txt");

/// Returns the entries in `list` that are marked `served`, which means that an API server serves them without any other
/// component.
fn served_entries(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| line.strip_suffix(" served"))
}

#[tokio::test]
async fn released_routes_are_served() {
    let config = TokenConfig::for_domain("cluster.local");
    let issuer = Issuer::new(&config.issuer, &config.audiences, &[new_key_pem().expect("a key")]).expect("an issuer");
    let server = Builder::default().issuer(Arc::new(issuer)).start().await;
    for path in served_entries(ROUTES) {
        let response = server.call("GET", path, &Value::Null).await;
        assert_eq!(response.code, 200, "{path}");
    }
}

#[tokio::test]
async fn released_resources_keep_their_verbs() {
    let server = TestServer::start().await;
    for line in RESOURCES.lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.split(' ').collect();
        let (version, name, verbs) = (columns[0], columns[1], columns[2]);
        let root = if version == "v1" { "api" } else { "apis" };
        let list = server.call("GET", &format!("/{root}/{version}"), &Value::Null).await.json();
        let resources = list["resources"].as_array().expect(line);
        let resource = resources.iter().find(|resource| resource["name"] == name).expect(line);
        let served_verbs = resource["verbs"].as_array().expect(line);
        for verb in verbs.split(',') {
            assert!(served_verbs.contains(&Value::from(verb)), "{version} {name} has lost the verb {verb}");
        }
    }
}

#[tokio::test]
async fn released_metrics_are_served() {
    let server = TestServer::start().await;
    // Metrics with labels appear only after the first request for a resource, so send one.
    assert_eq!(server.call("GET", "/api/v1/namespaces", &Value::Null).await.code, 200);
    let text = server.call("GET", "/metrics", &Value::Null).await.text();
    let names: Vec<&str> = text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    for metric in served_entries(METRICS) {
        assert!(names.iter().any(|name| name.trim_end_matches("_bucket") == metric), "{metric} is not served");
    }
}

#[tokio::test]
async fn metrics_are_in_the_text_format_unless_the_client_asks_for_openmetrics() {
    let server = TestServer::start().await;
    for path in ["/metrics", "/metrics/slis"] {
        for (accept, content_type) in
            [("*/*", "text/plain; version=0.0.4"), ("application/openmetrics-text", "application/openmetrics")]
        {
            let request = http::Request::get(path).header("authorization", "Bearer admin").header("accept", accept);
            let response = server.http(request.body(bytes::Bytes::new()).expect("a request")).await;
            let actual_type = response.headers["content-type"].to_str().expect("text");
            assert!(actual_type.starts_with(content_type), "{path}: {actual_type}");
            assert_eq!(response.text().ends_with("# EOF\n"), accept != "*/*", "{path}");
        }
    }
}
