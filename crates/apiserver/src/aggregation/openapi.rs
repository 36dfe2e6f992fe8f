//! Merges the OpenAPI v3 documents of extension API servers with this server's documents.

use super::aggregator::Aggregator;
use super::aggregator_user;
use super::client::BufferedResponse;
use super::services::{ApiServices, RemoteApi};
use super::spec::RemoteSpec;
use crate::response::body::Body;
use crate::response::respond::text_response;
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode, header};
use kybern_json::{Value, json};
use std::sync::Arc;

/// Adds the documents of extension API servers to the index of `/openapi/v3`.
pub(crate) fn add_remote_apis_to_index(mut index: Value, services: &ApiServices, aggregator: &Aggregator) -> Value {
    for api in services.remote_apis() {
        let (document, path) = (aggregator.document(api), api.path());
        let converted_url = || Some(format!("/openapi/v3{path}?hash={}", document.spec.as_ref()?.hash));
        if let Some(url) = document.v3_url.clone().or_else(converted_url) {
            index["paths"][path.trim_start_matches('/')] = json!({"serverRelativeURL": url});
        }
    }
    index
}

/// Headers that are forwarded between a client and an extension API server.
static REQUEST_HEADERS: [header::HeaderName; 3] = [header::ACCEPT, header::ACCEPT_ENCODING, header::IF_NONE_MATCH];
static RESPONSE_HEADERS: [header::HeaderName; 7] = [
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::ETAG,
    header::CACHE_CONTROL,
    header::LOCATION,
    header::LAST_MODIFIED,
    header::VARY,
];

/// Returns the OpenAPI v2 document that this server must convert to v3, or `None` if the extension API server serves v3
/// itself.
pub(crate) fn convertible_spec(aggregator: &Aggregator, api: &RemoteApi) -> Option<Arc<RemoteSpec>> {
    let document = aggregator.document(api);
    document.spec.clone().filter(|_| document.v3_url.is_none())
}

/// Forwards a request for the OpenAPI v3 document of a group version.
pub(crate) async fn forward_v3(aggregator: &Aggregator, api: &RemoteApi, parts: &Parts) -> Response<Body> {
    let headers = copy_headers(&parts.headers, &REQUEST_HEADERS);
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    match api.server.get(&aggregator.connector, path, &aggregator_user(), headers).await {
        Ok(BufferedResponse { status, headers, body }) => {
            let mut response = Response::new(Body::full(body));
            *response.status_mut() = status;
            *response.headers_mut() = copy_headers(&headers, &RESPONSE_HEADERS);
            response
        }
        Err(error) => {
            let text = format!("error trying to reach service: {error}\n");
            text_response(StatusCode::SERVICE_UNAVAILABLE, text)
        }
    }
}

fn copy_headers(from: &HeaderMap, names: &[header::HeaderName]) -> HeaderMap {
    names.iter().filter_map(|name| Some((name.clone(), from.get(name)?.clone()))).collect()
}
