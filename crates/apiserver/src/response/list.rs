//! Encodes list responses as JSON or protobuf.

use crate::registry::kinds::Resource;
use crate::response::body::{ItemCost, ListBody, PieceBody};
use crate::response::negotiate::{MetaVersion, NO_PROTOBUF, Representation, ResponseFormat};
use crate::response::protobuf_list::{self, EncodeItems};
use crate::response::table::TableWriter;
use crate::response::{ListPage, partial};
use bytes::Bytes;
use kybern_api::codec::{self, ChunkedEncoder};
use kybern_api::error::{Reason, Status};
use kybern_api::object::Object;
use kybern_json::{Map, Value};
use std::sync::Arc;

const PARTIAL_LIST: &str = "PartialObjectMetadataList";

/// Returns a page as a JSON body that is encoded as it is read.
pub fn render_json(resource: &Resource, page: ListPage, format: &ResponseFormat, now: jiff::Timestamp) -> ListBody {
    let (def, served) = (resource.def(), resource.served());
    let header =
        || codec::list_header(def, served, page.revision, page.continue_token.as_deref(), page.remaining_item_count);
    match format.representation {
        Representation::Table(include) => {
            let table_writer = TableWriter { resource: resource.clone(), include, now, version: format.meta_version };
            let with_columns = true;
            let header = table_writer.header(&metadata(&page), with_columns);
            let overridden_defaults = table_writer.overridden_defaults(&page.items);
            let write = move |o: &Object, out: &mut Vec<u8>| {
                if overridden_defaults.contains(&o.metadata.name) {
                    return table_writer.write_unmarked(o, out).map(|()| ItemCost::Encode);
                }
                let cost = table_writer.cost(o);
                table_writer.write(o, out).map(|()| cost)
            };
            ListBody::with_encoder(header, page.items, Box::new(write))
        }
        Representation::PartialObjectMetadata => {
            let version = format.meta_version;
            let write = move |o: &Object, out: &mut Vec<u8>| partial::write(o, version, out).map(|()| ItemCost::Encode);
            ListBody::with_encoder(partial_header(&page, version), page.items, Box::new(write))
        }
        Representation::Object => object_list_body(resource, header(), page.items),
    }
}

/// Returns a list body with `header` and the objects. As in Kubernetes, only custom resources are listed with their
/// `kind` and `apiVersion`.
fn object_list_body(resource: &Resource, header: String, items: Vec<Object>) -> ListBody {
    if resource.def().is_custom() {
        let resource = resource.clone();
        let cost = if resource.is_stored_form() { ItemCost::Copy } else { ItemCost::Encode };
        let write = move |object: &Object, out: &mut Vec<u8>| {
            out.extend_from_slice(&codec::render(resource.def(), resource.served(), object)?);
            Ok(cost)
        };
        return ListBody::with_encoder(header, items, Box::new(write));
    }
    if resource.is_stored_form() {
        return ListBody::from_stored(header, items);
    }
    let resource = resource.clone();
    ListBody::with_encoder(
        header,
        items,
        Box::new(move |o, out| write_item(&resource, o, out).map(|()| ItemCost::Encode)),
    )
}

/// Appends an object in the requested version, without `kind` and `apiVersion`.
pub(crate) fn write_item(resource: &Resource, object: &Object, out: &mut Vec<u8>) -> Result<(), Status> {
    // Skip the prefix that holds `kind` and `apiVersion`, and write the opening brace again.
    let bytes = codec::render(resource.def(), resource.served(), object)?;
    out.push(b'{');
    out.extend_from_slice(bytes.get(resource.served().prefix.len()..).unwrap_or_default());
    Ok(())
}

/// Returns a page as one protobuf message in pieces. The message starts with its length, so the whole page is encoded
/// first, in parallel on blocking threads. Items that exceed `budget` bytes are encoded again as the body is read.
///
/// # Errors
/// 406 if the kind has no protobuf encoding; 500 if a stored object does not match its schema.
pub async fn render_protobuf(
    resource: &Resource,
    page: ListPage,
    format: &ResponseFormat,
    budget: usize,
) -> Result<PieceBody, Status> {
    let (def, served) = (resource.def(), resource.served());
    let partial_version =
        (format.representation == Representation::PartialObjectMetadata).then_some(format.meta_version);
    let (message, header) = match partial_version {
        Some(version) => (ChunkedEncoder::new(version.api_version(), PARTIAL_LIST), partial_header(&page, version)),
        None => (
            ChunkedEncoder::new(&def.api_version(served), &def.list_kind),
            codec::list_header(def, served, page.revision, page.continue_token.as_deref(), page.remaining_item_count),
        ),
    };
    let message = message.ok_or_else(|| Status::new(Reason::NotAcceptable, NO_PROTOBUF))?;
    let header = message.chunk(&ListBody::from_stored(header, Vec::new()).into_bytes()?)?;
    let (resource, encoder) = (resource.clone(), message.clone());
    let encode: EncodeItems =
        Arc::new(move |items: &[Object]| encoder.items(&items_json(&resource, items, partial_version)?));
    protobuf_list::render(&message, header, page.items, encode, budget).await
}

/// Encodes each object as JSON in the requested version, or only its metadata if `partial_version` is set.
fn items_json(
    resource: &Resource,
    items: &[Object],
    partial_version: Option<MetaVersion>,
) -> Result<Vec<Bytes>, Status> {
    if let Some(version) = partial_version {
        return items.iter().map(|o| partial::render(o, version)).collect();
    }
    if resource.is_stored_form() {
        return Ok(items.iter().map(|o| o.bytes.to_bytes()).collect());
    }
    items.iter().map(|o| codec::render(resource.def(), resource.served(), o)).collect()
}

fn partial_header(page: &ListPage, version: MetaVersion) -> String {
    let (metadata, version) = (metadata(page), version.api_version());
    format!("{{\"kind\":\"{PARTIAL_LIST}\",\"apiVersion\":\"{version}\",\"metadata\":{metadata},\"items\":[")
}

/// Returns the list's own metadata.
fn metadata(page: &ListPage) -> Value {
    let mut fields = Map::new();
    fields.insert("resourceVersion".into(), page.revision.to_string().into());
    if let Some(token) = &page.continue_token {
        fields.insert("continue".into(), token.clone().into());
    }
    if let Some(remaining) = page.remaining_item_count {
        fields.insert("remainingItemCount".into(), remaining.into());
    }
    Value::Object(fields)
}
