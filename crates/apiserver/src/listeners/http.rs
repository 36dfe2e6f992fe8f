//! The listener for HTTP: reads requests, passes them through the request pipeline and writes the responses.

use crate::audit::RecordSlot;
use crate::error::deadline_exceeded;
use crate::listeners::peer::Peer;
use crate::metrics::RequestLabels;
use crate::request::pipeline::http_steps::{RequestContext, add_warnings};
use crate::request::pipeline::run_http;
use crate::response::body::Body;
use crate::response::negotiate::ResponseFormat;
use crate::response::respond;
use crate::state::ServerState;
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use futures::FutureExt;
use kybern_api::error::Status;
use kybern_supervise as supervise;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

static AUDIT_ID_HEADER: HeaderName = HeaderName::from_static("audit-id");
/// Maximum length of a client-supplied audit ID. A longer ID is replaced.
const MAX_AUDIT_ID_LENGTH: usize = 64;

/// Serves a request whose extensions describe its peer.
pub(crate) async fn handle(server: &ServerState, request: Request<Body>) -> Response<Body> {
    let peer = Peer::from_extensions(request.extensions());
    handle_from_peer(server, &peer, request).await
}

/// Serves one request. Every failure becomes a response with a Status.
pub(crate) async fn handle_from_peer(server: &ServerState, peer: &Peer, request: Request<Body>) -> Response<Body> {
    let started = Instant::now();
    let in_flight = server.metrics.start_request();
    // The pipeline borrows the request's head. Otherwise each of its nested futures would reserve memory for a copy.
    let (mut parts, body) = request.into_parts();
    let id = request_id(server, &parts.headers);
    let result = {
        // Wrapping a future moves it in memory. This future is large, so pin it first and wrap only the pointer.
        let pipeline = pin!(build_response(server, peer, &id, &mut parts, body));
        AssertUnwindSafe(pipeline).catch_unwind().await
    };
    let method = &parts.method;
    let (mut response, observation) = result.unwrap_or_else(|panic| {
        tracing::error_span!("request", %method, audit_id = %id)
            .in_scope(|| supervise::record_panic("request", &*panic));
        let failure = Status::internal("the request could not be served");
        (respond::error_response(&failure, &ResponseFormat::default()), None)
    });
    if let Some((labels, wait_time)) = observation {
        server.metrics.observe_request(labels, response.status().as_u16(), started.elapsed(), wait_time);
    }
    drop(in_flight);
    if let Ok(id) = HeaderValue::try_from(id) {
        response.headers_mut().insert(AUDIT_ID_HEADER.clone(), id);
    }
    tracing::debug!(%method, code = response.status().as_u16(), "request served");
    if parts.method == Method::HEAD { response.map(|_| Body::empty()) } else { response }
}

/// Returns the client-supplied audit ID if it is valid, or a new one.
fn request_id(server: &ServerState, headers: &HeaderMap) -> String {
    let supplied_id = headers.get(&AUDIT_ID_HEADER).and_then(|v| v.to_str().ok());
    supplied_id
        .filter(|id| (1..=MAX_AUDIT_ID_LENGTH).contains(&id.len()))
        .map_or_else(|| server.access.auditor.next_id(), str::to_owned)
}

/// Returns the response, its metric labels, and the time that the request spent waiting in a queue or for admission
/// webhooks.
async fn build_response(
    server: &ServerState,
    peer: &Peer,
    id: &str,
    parts: &mut Parts,
    body: Body,
) -> (Response<Body>, Option<(RequestLabels, Duration)>) {
    let mut context = RequestContext::new(peer, id);
    let mut response = match run_http(server, parts, body, &mut context).await {
        Ok(response) => response,
        Err(status) => {
            if let Some(record) = &mut context.record {
                record.set_failure(&status);
            }
            if status == deadline_exceeded() {
                let labels = context.labels.clone().unwrap_or_default();
                server.metrics.count_termination(labels, StatusCode::GATEWAY_TIMEOUT);
            }
            let mut error_response = respond::error_response(&status, &context.error_format(parts));
            add_warnings(error_response.headers_mut(), &context.take_warnings());
            error_response
        }
    };
    context.classification.add_headers(response.headers_mut());
    if let Some(mut record) = context.record.take() {
        let code = response.status();
        let is_stream = context.long_running && !code.is_client_error() && !code.is_server_error();
        if is_stream {
            record.start_response(code.as_u16());
        } else {
            record.set_response_code(code.as_u16());
        }
        match response.extensions_mut().remove::<RecordSlot>() {
            Some(slot) => slot.fill(record),
            None if is_stream => response = response.map(|body| body.with_audit_record(record)),
            None => {}
        }
    }
    let wait_time = context.wait_time();
    (response, context.labels.map(|labels| (labels, wait_time)))
}
