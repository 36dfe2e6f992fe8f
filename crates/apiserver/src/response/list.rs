//! Encodes list responses as JSON or protobuf.

use crate::registry::kinds::Resource;
use crate::response::body::{ItemCost, ListBody};
use crate::response::negotiate::{MetaVersion, NO_PROTOBUF, Representation, ResponseFormat};
use crate::response::table::TableWriter;
use crate::response::{ListPage, partial};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use kybern_api::codec::{self, ChunkedEncoder};
use kybern_api::error::{Reason, Status};
use kybern_api::object::Object;
use kybern_json::{Map, Value};
use std::num::NonZeroUsize;
use std::sync::LazyLock;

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
            let write = move |o: &Object, out: &mut Vec<u8>| {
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

/// Returns a list body with `header` and the objects, which are written without `kind` and `apiVersion`.
fn object_list_body(resource: &Resource, header: String, items: Vec<Object>) -> ListBody {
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

/// Number of items that are encoded as one unit of work. The encodings of repeated values are reused within a batch.
const BATCH_SIZE: usize = 256;

/// Number of batches of one list that are encoded at once: two per core, so that no core has to wait for its next
/// batch. It is computed once, because finding the number of cores reads several cgroup files.
static CONCURRENT_BATCHES: LazyLock<usize> =
    LazyLock::new(|| 2 * std::thread::available_parallelism().map_or(1, NonZeroUsize::get));

/// Returns a page as one protobuf message in chunks. The message starts with its length, so the whole page is encoded
/// first, in parallel on blocking threads.
///
/// # Errors
/// 406 if the kind has no protobuf encoding; 500 if a stored object does not match its schema.
pub async fn render_protobuf(
    resource: &Resource,
    page: ListPage,
    format: &ResponseFormat,
) -> Result<Vec<Bytes>, Status> {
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
    let mut items = page.items.into_iter();
    let batches = std::iter::from_fn(|| {
        let batch: Vec<_> = items.by_ref().take(BATCH_SIZE).collect();
        (!batch.is_empty()).then_some(batch)
    });
    let parts = futures::stream::iter(batches).map(|batch| {
        let (resource, message) = (resource.clone(), message.clone());
        let encode = move || message.items(&items_json(&resource, batch, partial_version)?).map(Bytes::from);
        async {
            tokio::task::spawn_blocking(encode)
                .await
                .map_err(|e| Status::internal(format!("cannot encode the list: {e}")))?
        }
    });
    let mut pieces: Vec<Bytes> = parts.buffered(*CONCURRENT_BATCHES).try_collect().await?;
    let length = header.len() + pieces.iter().map(Bytes::len).sum::<usize>();
    let [before, after] = message.envelope(length);
    pieces.insert(0, [before, header].concat().into());
    pieces.push(after.into());
    Ok(pieces)
}

/// Encodes each object as JSON in the requested version, or only its metadata if `partial_version` is set.
fn items_json(
    resource: &Resource,
    items: Vec<Object>,
    partial_version: Option<MetaVersion>,
) -> Result<Vec<Bytes>, Status> {
    if let Some(version) = partial_version {
        return items.iter().map(|o| partial::render(o, version)).collect();
    }
    if resource.is_stored_form() {
        return Ok(items.into_iter().map(|o| o.bytes).collect());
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
