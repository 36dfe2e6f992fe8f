//! Converts the output of the verb handlers (get, list, create and so on) into HTTP responses.

use crate::registry::kinds::Resource;
use crate::response::body::{Body, ListBody, PieceStream};
use crate::response::list;
use crate::response::negotiate::{MediaType, NO_PROTOBUF, Representation, ResponseFormat};
use crate::response::watch::{self, WatchEncoder};
use crate::response::{VerbOutput, partial, table};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, StatusCode, header};
use kybern_api::codec;
use kybern_api::environment::Clock;
use kybern_api::error::{Reason, Status, encode_status};
use kybern_api::object::Object;
use std::sync::Arc;

/// Minimum size in bytes of a body that is compressed when the client accepts gzip.
const MIN_GZIP_SIZE: usize = 128 << 10;

const WATCH_PROTOBUF: &str = "application/vnd.kubernetes.protobuf;stream=watch";
const WATCH_NOT_ACCEPTABLE_MESSAGE: &str = "only the following media types are accepted: \
    application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// Renders a verb's output for `resource` in the negotiated format.
///
/// # Errors
/// 500 if a stored object is not JSON, 406 if the output does not support the requested representation.
pub async fn respond(
    output: VerbOutput,
    resource: &Resource,
    format: &ResponseFormat,
    clock: &Arc<dyn Clock>,
    list_budget: usize,
) -> Result<Response<Body>, Status> {
    let code = StatusCode::from_u16(output.code()).unwrap_or(StatusCode::OK);
    if format.representation == Representation::PartialObjectMetadata {
        check_partial_kind(&output, resource, format)?;
    }
    match output {
        VerbOutput::Object(object, _) => {
            document_response(code, render_object(&object, resource, format, clock)?, format)
        }
        VerbOutput::Tree(tree, _) => {
            let tree = match format.representation {
                Representation::Table(include) if tree["kind"] == "Scale" => {
                    table::scale_table(&tree, include, clock.now(), format.meta_version)
                }
                Representation::Table(_) if code.is_success() && tree["kind"] != "Status" => {
                    return Err(table::not_convertible(&resource.def().group, &resource.def().plural));
                }
                Representation::PartialObjectMetadata if tree["kind"] == "Scale" => {
                    partial::from_metadata(&tree["metadata"], format.meta_version)
                }
                _ => tree,
            };
            match encode_status(&tree) {
                Some(text) => status_response(code, text, format),
                None => document_response(code, tree.to_string().into(), format),
            }
        }
        VerbOutput::List(page) if format.media == MediaType::Protobuf => {
            let message = Box::pin(list::render_protobuf(resource, page, format, list_budget)).await?;
            if should_compress(message.size, format) {
                return Ok(gzip_response(StatusCode::OK, message.pieces, format));
            }
            Ok(response(StatusCode::OK, format.media.as_str(), Body::pieces(message)))
        }
        VerbOutput::List(page) => list_response(list::render_json(resource, page, format, clock.now()), format),
        VerbOutput::Watch(_) if format.media == MediaType::Yaml => {
            Err(Status::new(Reason::NotAcceptable, WATCH_NOT_ACCEPTABLE_MESSAGE))
        }
        VerbOutput::Watch(watcher) => {
            let media = if format.media == MediaType::Protobuf { WATCH_PROTOBUF } else { MediaType::Json.as_str() };
            let encoder = WatchEncoder::new(resource.clone(), format, clock.clone());
            let events = if format.websocket {
                watch::message_stream(*watcher, encoder)
            } else {
                watch::stream(*watcher, encoder)
            };
            Ok(response(StatusCode::OK, media, Body::from_stream(events)))
        }
    }
}

/// Rejects a request for the metadata of one object if the output is a list, and the reverse.
fn check_partial_kind(output: &VerbOutput, resource: &Resource, format: &ResponseFormat) -> Result<(), Status> {
    const NOT_A_LIST: &str = "you requested PartialObjectMetadataList, but the requested object is not a list";
    let (reason, message) = match (output, format.wants_partial_list) {
        (VerbOutput::List(_), false) => {
            (Reason::NotAcceptable, "you requested PartialObjectMetadata, but the requested object is a list")
        }
        (VerbOutput::Object(..), true) if resource.def().is_custom() => (Reason::Unknown, "content is not a list"),
        (VerbOutput::Object(..), true) => (Reason::NotAcceptable, NOT_A_LIST),
        (VerbOutput::Tree(tree, _), true) if tree["kind"] == "Scale" => (Reason::NotAcceptable, NOT_A_LIST),
        _ => return Ok(()),
    };
    Err(Status::new(reason, message))
}

/// Returns a list in JSON or YAML. Where possible, it is streamed as the client reads it.
fn list_response(mut items: ListBody, format: &ResponseFormat) -> Result<Response<Body>, Status> {
    if format.media != MediaType::Json || format.pretty {
        return document_response(StatusCode::OK, items.into_bytes()?.into(), format);
    }
    if !format.gzip {
        return Ok(response(StatusCode::OK, MediaType::Json.as_str(), Body::list(items)));
    }
    let first_chunk = items.next().transpose()?.unwrap_or_default();
    if items.is_finished() {
        return Ok(encoded_response(StatusCode::OK, first_chunk, format));
    }
    let chunks = std::iter::once(Ok(first_chunk)).chain(items);
    Ok(gzip_response(StatusCode::OK, stream::iter(chunks).boxed(), format))
}

/// Maximum total size of a list's items, in bytes, for the list to be included in the audit log. Larger lists are not
/// rendered a second time.
const MAX_AUDITED_LIST_BYTES: usize = 256 << 10;

/// Returns a verb's output as JSON for the audit log, regardless of the client's format. Returns None for streams and
/// large lists.
///
/// # Errors
/// 500 when a stored object is not JSON.
pub fn audit_object(output: &VerbOutput, resource: &Resource) -> Result<Option<Bytes>, Status> {
    let (def, served) = (resource.def(), resource.served());
    match output {
        VerbOutput::Object(object, _) => codec::render(def, served, object).map(Some),
        VerbOutput::Tree(tree, _) => Ok(Some(tree.to_string().into())),
        VerbOutput::List(page) if page.items.iter().map(|o| o.bytes.len()).sum::<usize>() <= MAX_AUDITED_LIST_BYTES => {
            let mut text = codec::list_header(
                def,
                served,
                page.revision,
                page.continue_token.as_deref(),
                page.remaining_item_count,
            )
            .into_bytes();
            for (i, object) in page.items.iter().enumerate() {
                if i > 0 {
                    text.push(b',');
                }
                text.extend_from_slice(&codec::render(def, served, object)?);
            }
            text.extend_from_slice(b"]}");
            Ok(Some(text.into()))
        }
        VerbOutput::List(_) | VerbOutput::Watch(_) => Ok(None),
    }
}

fn render_object(
    object: &Object,
    resource: &Resource,
    format: &ResponseFormat,
    clock: &Arc<dyn Clock>,
) -> Result<Bytes, Status> {
    match format.representation {
        Representation::Object => codec::render(resource.def(), resource.served(), object),
        Representation::PartialObjectMetadata => partial::render(object, format.meta_version),
        Representation::Table(include) => {
            let table_writer = table::TableWriter {
                resource: resource.clone(),
                include,
                now: clock.now(),
                version: format.meta_version,
            };
            let with_columns = true;
            Ok(table_writer.table(object, with_columns)?.into())
        }
    }
}

/// Converts a JSON document to the negotiated format and returns it as a response.
///
/// # Errors
/// 500 when it cannot be converted.
pub fn document_response(code: StatusCode, json: Bytes, format: &ResponseFormat) -> Result<Response<Body>, Status> {
    Ok(encoded_response(code, encode(json, format)?, format))
}

/// Returns a response with a Status. Its JSON ends in a line feed as in Kubernetes, because some clients compare the
/// body exactly.
fn status_response(code: StatusCode, mut json: Vec<u8>, format: &ResponseFormat) -> Result<Response<Body>, Status> {
    if format.media == MediaType::Json && !format.pretty {
        json.push(b'\n');
    }
    document_response(code, json.into(), format)
}

/// Returns a response with an already encoded document, compressed if the client accepts gzip and the document is large
/// enough.
fn encoded_response(code: StatusCode, document: Bytes, format: &ResponseFormat) -> Response<Body> {
    if should_compress(document.len(), format) {
        return gzip_response(code, stream::iter([Ok(document)]).boxed(), format);
    }
    response(code, format.media.as_str(), Body::full(document))
}

fn should_compress(size: usize, format: &ResponseFormat) -> bool {
    format.gzip && size >= MIN_GZIP_SIZE
}

fn gzip_response(code: StatusCode, pieces: PieceStream, format: &ResponseFormat) -> Response<Body> {
    let mut http_response = response(code, format.media.as_str(), Body::gzip(pieces));
    http_response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    http_response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    http_response
}

/// Encodes a JSON document in the negotiated media type.
///
/// # Errors
/// 406 if protobuf was requested and the document has no protobuf encoding.
pub(crate) fn encode(json: Bytes, format: &ResponseFormat) -> Result<Bytes, Status> {
    if format.media == MediaType::Json && !format.pretty {
        return Ok(json);
    }
    if format.media == MediaType::Protobuf {
        let message = codec::to_protobuf(&json)?;
        return message.map(Bytes::from).ok_or_else(|| Status::new(Reason::NotAcceptable, NO_PROTOBUF));
    }
    if format.media == MediaType::Json {
        return Ok(pretty_print(&json).into());
    }
    let tree: kybern_json::Value = kybern_json::from_slice(&json).map_err(|e| Status::internal(e.to_string()))?;
    Ok(codec::to_yaml(&tree)?.into())
}

/// Indents JSON: one line per member, in the original order.
fn pretty_print(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    let new_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    for &byte in json {
        if in_string {
            out.push(byte);
            in_string = byte != b'"' || is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            continue;
        }
        let just_opened = matches!(out.last(), Some(b'{' | b'['));
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => continue,
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                if !just_opened {
                    new_line(&mut out, depth);
                }
            }
            _ if just_opened => new_line(&mut out, depth),
            _ => {}
        }
        out.push(byte);
        match byte {
            b'"' => in_string = true,
            b'{' | b'[' => depth += 1,
            b',' => new_line(&mut out, depth),
            b':' => out.push(b' '),
            _ => {}
        }
    }
    out.push(b'\n');
    out
}

/// Returns a response with the headers that all API responses share.
pub fn response(code: StatusCode, media: &'static str, body: Body) -> Response<Body> {
    let mut http_response = Response::new(body);
    *http_response.status_mut() = code;
    let headers = http_response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    http_response
}

/// Returns a plain text response.
pub fn text_response(code: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut http_response = response(code, "text/plain; charset=utf-8", Body::full(text));
    http_response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    http_response
}

/// Returns 404 for a path that is not served.
pub(crate) fn page_not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns the response to a failed request.
pub fn error_response(status: &Status, format: &ResponseFormat) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let json = status.to_json();
    let mut http_response = status_response(code, json.clone(), format)
        .unwrap_or_else(|_| response(code, MediaType::Json.as_str(), Body::full(json)));
    if let Some(seconds) = status.details.as_ref().and_then(|d| d.retry_after_seconds) {
        http_response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if status.reason == Reason::Forbidden {
        http_response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
    http_response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretty_print_keeps_the_member_order() {
        let trees = [
            kybern_json::json!({"a": {}, "b": [], "c": [1, {"d": null}], "e": "x\\\"{[,: ", "f": {"g": true}}),
            kybern_json::json!([]),
            kybern_json::json!("text"),
        ];
        for tree in trees {
            let expected = kybern_json::to_string_pretty(&tree).expect("JSON") + "\n";
            assert_eq!(String::from_utf8_lossy(&pretty_print(tree.to_string().as_bytes())), expected);
        }
        assert_eq!(pretty_print(br#"{"b":1, "a":2}"#), b"{\n  \"b\": 1,\n  \"a\": 2\n}\n");
    }
}
