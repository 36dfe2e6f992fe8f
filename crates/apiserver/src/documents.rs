//! Serves the discovery and OpenAPI documents over HTTP, with content negotiation and ETags.

use crate::aggregation::discovery as aggregated;
use crate::aggregation::openapi::{add_remote_apis_to_index, convertible_spec, forward_v3};
use crate::aggregation::services::ApiServices;
use crate::discovery::{self, AGGREGATED_CONTENT_TYPE};
use crate::openapi::{Document, OpenApi, ServedKind, wants_protobuf};
use crate::registry::kinds::Kind;
use crate::request::query::Query;
use crate::resource_metrics;
use crate::response::body::Body;
use crate::response::negotiate::accepts_gzip;
use crate::response::negotiate::{MediaType, OfferedFormats, ResponseFormat, negotiate};
use crate::response::respond::{encode, response};
use crate::state::ServerState;
use crate::storage::Storage;
use crate::storage::api_gate::is_new_kind;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, header};
use kybern_api::error::Status;
use kybern_api::kind::KindDef;
use kybern_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;

const JSON: &str = "application/json";

/// Returns the OpenAPI documents for the served kinds.
fn openapi(server: &ServerState, services: &ApiServices) -> OpenApi {
    let served = |kind: Arc<Kind>| ServedKind { def: kind.def.clone(), crd_identity: kind.crd_identity.clone() };
    let kinds = local_kinds(&server.storage, services).map(served).collect();
    OpenApi::new(kinds, server.openapi_cache.clone()).with_remote(server.connections.aggregator.specs(services))
}

/// Drops the cached OpenAPI documents for kinds that have changed or are no longer served.
pub(crate) fn drop_outdated(server: &ServerState) {
    openapi(server, &server.connections.aggregator.services(&server.storage.kinds)).drop_outdated();
}

/// Handles a non-resource request. Returns `None` if there is no document at the path.
pub(crate) async fn serve(
    server: &ServerState,
    parts: &Parts,
    query: &Query,
) -> Option<Result<Response<Body>, Status>> {
    let path = parts.uri.path();
    let path = path.strip_prefix('/').unwrap_or(path).trim_end_matches('/');
    let services = server.connections.aggregator.services(&server.storage.kinds);
    match path {
        "openapi/v2" => return Some(serve_openapi_v2(openapi(server, &services), parts).await),
        "openapi/v3" => {
            let index = openapi(server, &services).v3_index();
            let index = add_remote_apis_to_index(index, &services, &server.connections.aggregator);
            return Some(Ok(conditional_response(index.to_string(), JSON, parts)));
        }
        _ => {}
    }
    if let Some(path) = path.strip_prefix("openapi/v3/") {
        let group_version = path.strip_prefix("apis/").and_then(|path| path.split_once('/'));
        if let Some(api) = group_version.and_then(|(group, version)| services.find(group, version)) {
            let aggregator = &server.connections.aggregator;
            return Some(Ok(match convertible_spec(aggregator, api) {
                Some(spec) => versioned_response(path, &spec.hash, parts, || {
                    conditional_response(spec.to_v3().to_string(), JSON, parts)
                }),
                None => forward_v3(aggregator, api, parts).await,
            }));
        }
        return serve_openapi_v3(openapi(server, &services), path.to_owned(), parts).await;
    }
    let local: Vec<Arc<Kind>> = local_kinds(&server.storage, &services).collect();
    let kinds: Vec<&KindDef> = local.iter().map(|kind| &*kind.def).collect();
    if discovery::wants_aggregated(&header_text(parts, header::ACCEPT)) && matches!(path, "api" | "apis") {
        let mut body = discovery::aggregated(&kinds, path == "api");
        if path == "apis" {
            body = aggregated::add_remote_groups_to_aggregated(body, &services, |api| {
                server.connections.aggregator.document(api)
            });
        }
        return Some(Ok(conditional_response(body.to_string(), AGGREGATED_CONTENT_TYPE, parts)));
    }
    let body = discovery_body(&kinds, &services, server.config.advertise_address, path)?;
    // The document at `/` is always pretty-printed JSON.
    let format = match path {
        "" => Ok(ResponseFormat { pretty: true, ..ResponseFormat::default() }),
        _ => negotiate(&parts.headers, query, OfferedFormats::Document),
    };
    Some(
        format
            .and_then(|format| Ok(conditional_response(encode_document(body, &format)?, format.media.as_str(), parts))),
    )
}

/// Encodes a document in the negotiated format.
fn encode_document(mut body: Value, format: &ResponseFormat) -> Result<Bytes, Status> {
    // The Protobuf message type is looked up by `apiVersion`, which some documents lack.
    if format.media == MediaType::Protobuf && body.get("apiVersion").is_none() {
        body["apiVersion"] = "v1".into();
    }
    encode(body.to_string().into(), format)
}

/// Returns the kinds that this server serves itself, as opposed to those served by extension API servers.
fn local_kinds(storage: &Storage, services: &ApiServices) -> impl Iterator<Item = Arc<Kind>> {
    let is_local =
        |kind: &Arc<Kind>| kind.def.served.iter().any(|v| services.find(&kind.def.group, &v.version).is_none());
    let mut kinds = storage.kinds.all();
    if !storage.serves_new_apis() {
        kinds.retain(|kind| !is_new_kind(&kind.def));
    }
    kinds.into_iter().filter(is_local).filter(move |kind| !resource_metrics::is_replaced(&kind.def, services))
}

/// Returns a discovery document. `address` is the address of this server for clients outside of pods.
fn discovery_body(kinds: &[&KindDef], services: &ApiServices, address: SocketAddr, path: &str) -> Option<Value> {
    let segments: Vec<&str> = path.split('/').collect();
    let groups = || aggregated::add_remote_groups(discovery::group_list(kinds), services);
    match segments.as_slice() {
        [""] => Some(root_paths(kinds, services)),
        ["api"] => Some(discovery::core_versions(&address.to_string())),
        ["apis"] => Some(groups()),
        ["api", version] => discovery::resource_list(kinds, "", version),
        ["apis", group] => aggregated::find_group(groups(), group),
        ["apis", group, version] => discovery::resource_list(kinds, group, version).filter(|_| !group.is_empty()),
        _ => None,
    }
}

/// Returns the document at `/`, which lists the server's paths.
fn root_paths(kinds: &[&KindDef], services: &ApiServices) -> Value {
    let mut paths: Vec<String> = [
        "/api",
        "/apis",
        "/flagz",
        "/healthz",
        "/livez",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/statusz",
        "/version",
    ]
    .map(str::to_owned)
    .into();
    for (group, version) in discovery::group_versions(kinds) {
        if group.is_empty() {
            paths.push(format!("/api/{version}"));
        } else {
            paths.extend([format!("/apis/{group}"), format!("/apis/{group}/{version}")]);
        }
    }
    let remote_paths = services.remote_apis().iter().map(|api| api.path());
    paths.extend(remote_paths.flat_map(|path| [path.rsplit_once('/').map_or("", |(group, _)| group).to_owned(), path]));
    paths.sort_unstable();
    paths.dedup();
    json!({"paths": paths})
}

async fn serve_openapi_v2(openapi: OpenApi, parts: &Parts) -> Result<Response<Body>, Status> {
    let is_protobuf = wants_protobuf(&header_text(parts, header::ACCEPT));
    let document = run_blocking(move || openapi.v2(is_protobuf)).await?;
    Ok(document_response(&document, parts))
}

async fn serve_openapi_v3(openapi: OpenApi, path: String, parts: &Parts) -> Option<Result<Response<Body>, Status>> {
    let (task_path, hash) = (path.clone(), openapi.hash(&path));
    let document = match run_blocking(move || openapi.v3(&task_path)).await {
        Ok(document) => document?,
        Err(status) => return Some(Err(status)),
    };
    Some(Ok(versioned_response(&path, &hash, parts, || document_response(&document, parts))))
}

/// Returns an OpenAPI v3 document, which clients may cache forever if the URL contains its hash. A URL with a different
/// hash is redirected to the current one.
fn versioned_response(
    path: &str,
    hash: &str,
    parts: &Parts,
    document: impl FnOnce() -> Response<Body>,
) -> Response<Body> {
    let requested_hash =
        parts.uri.query().and_then(|q| form_urlencoded::parse(q.as_bytes()).find(|(k, _)| k == "hash"));
    let Some((_, requested_hash)) = requested_hash else { return document() };
    if requested_hash == hash {
        let mut response = document();
        let cache_forever = HeaderValue::from_static("public, immutable, max-age=31536000");
        response.headers_mut().insert(header::CACHE_CONTROL, cache_forever);
        return response;
    }
    let mut response = response(StatusCode::MOVED_PERMANENTLY, JSON, Body::empty());
    if let Ok(location) = HeaderValue::from_str(&format!("/openapi/v3/{path}?hash={hash}")) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Runs `work` on a separate thread, because building a document takes a while.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|e| Status::internal(format!("cannot build the document: {e}")))
}

fn document_response(document: &Document, parts: &Parts) -> Response<Body> {
    if etag_matches(parts, &document.etag) {
        return with_etag(response(StatusCode::NOT_MODIFIED, document.content_type, Body::empty()), &document.etag);
    }
    if !accepts_gzip(&parts.headers) {
        let response = response(StatusCode::OK, document.content_type, Body::full(document.uncompressed()));
        return with_etag(response, &document.etag);
    }
    let mut response =
        response(StatusCode::OK, document.content_type, Body::from_stream(stream::iter(document.gzip.clone()).boxed()));
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    with_etag(response, &document.etag)
}

/// Returns the document with its ETag, or 304 if the client already has it.
fn conditional_response(body: impl Into<Bytes>, media: &'static str, parts: &Parts) -> Response<Body> {
    let body = body.into();
    let etag = discovery::etag(&body);
    let response = if etag_matches(parts, &etag) {
        response(StatusCode::NOT_MODIFIED, media, Body::empty())
    } else {
        response(StatusCode::OK, media, Body::full(body))
    };
    with_etag(response, &etag)
}

fn with_etag(mut response: Response<Body>, etag: &str) -> Response<Body> {
    if let Ok(value) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(header::ETAG, value);
    }
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    response
}

fn etag_matches(parts: &Parts, etag: &str) -> bool {
    header_text(parts, header::IF_NONE_MATCH)
        .split(',')
        .map(str::trim)
        .any(|candidate| candidate == "*" || candidate == etag)
}

/// Returns all values of a header, joined with commas.
pub(crate) fn header_text(parts: &Parts, name: header::HeaderName) -> String {
    parts.headers.get_all(name).iter().filter_map(|v| v.to_str().ok()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openapi::DocumentCache;

    fn kinds() -> Vec<&'static KindDef> {
        kybern_api::kinds::table().iter().collect()
    }

    #[test]
    fn paths_map_to_discovery_documents() {
        let document_kind = |path: &str| {
            let address = ([127, 0, 0, 1], 6443).into();
            let body = discovery_body(&kinds(), &ApiServices::default(), address, path)?;
            Some(body["kind"].as_str().unwrap_or_default().to_owned())
        };
        let cases = [
            ("api", Some("APIVersions")),
            ("apis/apps", Some("APIGroup")),
            ("apis/apps/v1", Some("APIResourceList")),
            ("api/v1", Some("APIResourceList")),
            ("apis/apps/v7", None),
            ("nonsense", None),
            ("apis//v1", None),
            ("/api/v1", None),
        ];
        for (path, expected) in cases {
            assert_eq!(document_kind(path).as_deref(), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn matching_etag_gets_304_and_stale_hash_is_redirected() {
        let served = |def: &KindDef| ServedKind { def: Arc::new(def.clone()), crd_identity: Default::default() };
        let (kinds, cache) = (kinds().into_iter().map(served).collect::<Vec<_>>(), Arc::<DocumentCache>::default());
        let openapi = || OpenApi::new(kinds.clone(), cache.clone());
        let request = |uri: &str, etag: &str| {
            let request =
                http::Request::get(uri).header(header::ACCEPT_ENCODING, "gzip").header(header::IF_NONE_MATCH, etag);
            request.body(()).unwrap().into_parts().0
        };
        let get = async |uri: &str, etag: &str| {
            serve_openapi_v3(openapi(), "apis/node.k8s.io/v1".into(), &request(uri, etag)).await.unwrap().unwrap()
        };
        let first = get("/x", "").await;
        assert_eq!(
            (first.status(), &first.headers()[header::CONTENT_ENCODING]),
            (StatusCode::OK, &"gzip".parse().unwrap())
        );
        let etag = first.headers()[header::ETAG].to_str().unwrap().to_owned();
        assert_eq!(get("/x", &etag).await.status(), StatusCode::NOT_MODIFIED);
        let redirect = get("/x?hash=old", "").await;
        assert_eq!(redirect.status(), StatusCode::MOVED_PERMANENTLY);
        let location = redirect.headers()[header::LOCATION].to_str().unwrap().to_owned();
        assert_eq!(get(&location, "").await.status(), StatusCode::OK);
        assert!(serve_openapi_v3(openapi(), "apis/none/v1".into(), &request("/x", "")).await.is_none());
    }
}
