//! Sends streams over a WebSocket, which browsers need. Each watch event or log chunk becomes one message.

use crate::audit::RecordSlot;
use crate::response::body::Body;
use crate::state::ServerState;
use futures::StreamExt;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use kybern_api::error::Status;
use kybern_stream::Error;
use kybern_stream::websocket::output::{self, Format};
use std::time::Duration;

/// How long a server that is shutting down waits for a client's close message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the 101 response to `request`. Once the connection is a WebSocket, each frame of `body` becomes a
/// message.
pub(crate) fn stream<B>(
    server: &ServerState,
    mut request: Request<B>,
    headers: HeaderMap,
    format: Format,
    body: Body,
) -> Response<Body> {
    let upgrade = hyper::upgrade::on(&mut request);
    let messages = body.into_data_stream().filter_map(async |piece| piece.ok());
    let record = RecordSlot::default();
    let response = switching_protocols(headers, &record);
    let drain = server.tasks.drain.clone();
    // Streams end when the server starts to shut down. A client that does not reply to the close message must not delay
    // the shutdown.
    let close_deadline = async move {
        drain.cancelled().await;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    };
    server.tasks.spawn(async move {
        let _record = record;
        let io = match upgrade.await {
            Ok(io) => TokioIo::new(io),
            Err(error) => return tracing::debug!(%error, "cannot upgrade the connection to a WebSocket"),
        };
        tokio::select! {
            () = output::send_all(io, format, messages) => {}
            () = close_deadline => {}
        }
    });
    response
}

/// Returns a 101 response. The task that serves the connection must hold the audit record slot `record` until the
/// connection ends.
pub(crate) fn switching_protocols(headers: HeaderMap, record: &RecordSlot) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    response.extensions_mut().insert(record.clone());
    response
}

/// Returns 400 for a request that asks for no protocol upgrade, or for an unknown protocol.
pub(crate) fn not_upgradable(error: Error) -> Status {
    Status::bad_request(error.to_string())
}
