//! Renders PartialObjectMetadata, which contains only an object's metadata.

use crate::response::negotiate::MetaVersion;
use bytes::Bytes;
use kybern_api::codec;
use kybern_api::error::Status;
use kybern_api::object::Object;
use kybern_json::{Value, json};

/// Returns the JSON text that precedes the metadata value.
fn json_prefix(version: MetaVersion) -> &'static str {
    match version {
        MetaVersion::V1 => r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":"#,
        MetaVersion::V1beta1 => r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1beta1","metadata":"#,
    }
}

/// Wraps metadata in a PartialObjectMetadata, for an object that is not stored, such as a Scale.
pub fn from_metadata(metadata: &Value, version: MetaVersion) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": metadata})
}

/// Returns the object as PartialObjectMetadata, with its metadata's JSON as stored.
///
/// # Errors
/// 500 when the stored bytes are not JSON.
pub fn render(object: &Object, version: MetaVersion) -> Result<Bytes, Status> {
    let mut out = Vec::with_capacity(2048);
    write(object, version, &mut out)?;
    Ok(out.into())
}

/// Appends the object as PartialObjectMetadata.
///
/// # Errors
/// 500 when the stored bytes are not JSON.
pub fn write(object: &Object, version: MetaVersion, out: &mut Vec<u8>) -> Result<(), Status> {
    write_with_length(object, metadata_length(object)?, version, out);
    Ok(())
}

/// Appends the object as PartialObjectMetadata. `length` is the size of its metadata's JSON, in bytes.
pub fn write_with_length(object: &Object, length: usize, version: MetaVersion, out: &mut Vec<u8>) {
    out.extend_from_slice(json_prefix(version).as_bytes());
    out.extend_from_slice(metadata_bytes(&object.bytes.unpack()).get(..length).unwrap_or_default());
    out.push(b'}');
}

/// Returns the length of the JSON of the object's metadata.
///
/// # Errors
/// 500 when the stored bytes are not JSON.
pub fn metadata_length(object: &Object) -> Result<usize, Status> {
    codec::first_value(metadata_bytes(&object.bytes.unpack())).map(str::len)
}

/// Returns the object's bytes, starting at its metadata value. Every stored object begins with its metadata.
fn metadata_bytes(json: &[u8]) -> &[u8] {
    json.strip_prefix(br#"{"metadata":"#).unwrap_or_default()
}
