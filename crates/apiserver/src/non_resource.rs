//! Handles non-resource requests: health, version, metrics, discovery, OpenAPI.

use crate::request::authorized::AuthorizedRequest;
use crate::request::query::Query;
use crate::response::body::Body;
use crate::response::negotiate::{OfferedFormats, ResponseFormat, negotiate};
use crate::response::respond;
use crate::state::ServerState;
use crate::{documents, health};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode, header};
use kybern_api::error::{Reason, Status};
use kybern_api::zpages::{SharedFlags, ZPages};
use kybern_json::json;

/// The version of Kubernetes that the API follows, as `/version` reports it.
pub const KUBERNETES_VERSION: &str = kybern_api::release::SERVER_VERSION;
/// The major version, the minor version and the full version string.
const VERSION: (&str, &str, &str) = ("1", kybern_api::release::MINOR, KUBERNETES_VERSION);

/// Returns the server's `/statusz` and `/flagz`.
pub(crate) fn zpages(flags: SharedFlags, start_time: jiff::Timestamp) -> ZPages {
    let paths = &["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version"];
    ZPages { component: "kube-apiserver", version: KUBERNETES_VERSION, paths, start_time, flags }
}

/// Serves a non-resource request.
pub(crate) async fn serve(
    server: &ServerState,
    auth: AuthorizedRequest,
    parts: &Parts,
) -> Result<Response<Body>, Status> {
    let path = parts.uri.path().trim_end_matches('/');
    let Some(response) = route(server, &auth, parts, path).await else { return Ok(respond::page_not_found()) };
    if matches!(parts.method, Method::GET | Method::HEAD) || accepts_any_method(path) {
        return response;
    }
    Err(Status::new(Reason::MethodNotAllowed, "the server does not allow this method on the requested resource"))
}

/// Returns true for paths at which Kubernetes accepts any method.
fn accepts_any_method(path: &str) -> bool {
    let root = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    matches!(path, "" | "/apis") || matches!(root, "healthz" | "livez" | "readyz" | "metrics")
}

/// Returns the response for `path`, or None if nothing is served there.
async fn route(
    server: &ServerState,
    auth: &AuthorizedRequest,
    parts: &Parts,
    path: &str,
) -> Option<Result<Response<Body>, Status>> {
    match path {
        "/version" => return Some(version(&parts.headers, &auth.query)),
        "/metrics" => {
            let services = server.connections.aggregator.services(&server.storage.kinds);
            let levels = server.access.flow_controller.counts();
            return Some(Ok(server.metrics.render(levels, services.availability(), &parts.headers)));
        }
        "/metrics/slis" => return Some(Ok(health_check_metrics(server, parts).await)),
        _ => {}
    }
    if let Some(response) = health::serve(server, path, &auth.query).await {
        return Some(Ok(response));
    }
    if let Some(page) = server.zpages.render(path, &documents::header_text(parts, header::ACCEPT), server.clock.now()) {
        return Some(page.map(|page| respond::response(StatusCode::OK, page.content_type, Body::full(page.body))));
    }
    if let Some(response) = serve_issuer(server, path).transpose() {
        return Some(response);
    }
    documents::serve(server, parts, &auth.query).await
}

/// Runs the health checks and renders their results.
async fn health_check_metrics(server: &ServerState, parts: &Parts) -> Response<Body> {
    for endpoint in ["healthz", "livez", "readyz"] {
        for (name, is_healthy) in health::run_checks(server, endpoint).await {
            server.metrics.observe_check(endpoint, name, is_healthy);
        }
    }
    server.metrics.render_checks(&parts.headers)
}

/// Serves the service account token issuer's OIDC discovery document and public keys.
fn serve_issuer(server: &ServerState, path: &str) -> Result<Option<Response<Body>>, Status> {
    const JWKS_PATH: &str = "/openid/v1/jwks";
    let Some(issuer) = &server.access.issuer else { return Ok(None) };
    let (tree, media) = match path {
        JWKS_PATH => (issuer.jwks().map_err(|e| Status::internal(e.to_string()))?, "application/jwk-set+json"),
        "/.well-known/openid-configuration" => (
            issuer.discovery_document(&format!("https://{}{JWKS_PATH}", server.config.advertise_address)),
            "application/json",
        ),
        _ => return Ok(None),
    };
    Ok(Some(respond::response(StatusCode::OK, media, Body::full(tree.to_string()))))
}

/// Returns the version as indented JSON, whatever format the client prefers.
fn version(headers: &HeaderMap, query: &Query) -> Result<Response<Body>, Status> {
    negotiate(headers, query, OfferedFormats::Json)?;
    let (major, minor, git_version) = VERSION;
    let body = json!({
        "major": major, "minor": minor, "gitVersion": git_version, "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "", "goVersion": "", "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, arch()),
        "emulationMajor": major, "emulationMinor": minor, "minCompatibilityMajor": major, "minCompatibilityMinor": "35",
    });
    respond::document_response(
        StatusCode::OK,
        body.to_string().into(),
        &ResponseFormat { pretty: true, ..ResponseFormat::default() },
    )
}

fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
