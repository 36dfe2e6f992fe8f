//! Encodes the OpenAPI v2 document as the protobuf message `openapi.v2.Document`, which older clients request.
//!
//! Each message is described by a table that lists the JSON key, field number and encoding of its fields. JSON keys
//! that begin with `x-` become vendor extensions, whose values are written as YAML (JSON is valid YAML). The tables
//! omit the fields that this server's documents never use.

use kybern_json::Value;
use prost::encoding::{WireType, encode_key, encode_varint};

/// The encoding of a value.
#[derive(Clone, Copy)]
enum FieldType {
    /// A string.
    String,
    /// A boolean.
    Bool,
    /// A list of strings, as a repeated field.
    StringList,
    /// One `Any` message per list item, which holds the item as YAML.
    AnyList,
    /// A nested message with the given descriptor.
    Message(&'static Message),
    /// One nested message per list item.
    MessageList(&'static Message),
    /// A map, as one `{name = 1, value = 2}` message per entry in field 1 of a wrapper.
    Entries(&'static Message),
    /// Like `Entries`, but in the given field of the wrapper.
    EntriesIn(u32, &'static Message),
    /// A type name, wrapped in a `TypeItem` message.
    TypeItem,
    /// A schema in field 1 of a wrapper (items, responses, additional properties).
    Wrapped(&'static Message),
    /// The parameters of a path or operation.
    Parameters,
    /// One message per security requirement, with a `{name = 1, value = 2}` entry for each of its security schemes.
    SecurityRequirements,
}

struct Message {
    /// The JSON key, field number and encoding of each field.
    fields: &'static [(&'static str, u32, FieldType)],
    /// The field number for vendor extensions, or 0 if the message has none.
    extensions_field: u32,
}

static DOCUMENT: Message = Message {
    fields: &[
        ("swagger", 1, FieldType::String),
        ("info", 2, FieldType::Message(&INFO)),
        ("paths", 8, FieldType::EntriesIn(2, &PATH)),
        ("definitions", 9, FieldType::Entries(&SCHEMA)),
        ("security", 12, FieldType::SecurityRequirements),
        ("securityDefinitions", 13, FieldType::Entries(&SECURITY)),
    ],
    extensions_field: 16,
};
static INFO: Message =
    Message { fields: &[("title", 1, FieldType::String), ("version", 2, FieldType::String)], extensions_field: 7 };
/// `SecurityDefinitionsItem`: a `oneof` in which field 2 holds an API key.
static SECURITY: Message = Message { fields: &[("", 2, FieldType::Message(&API_KEY))], extensions_field: 0 };
static API_KEY: Message = Message {
    fields: &[
        ("type", 1, FieldType::String),
        ("name", 2, FieldType::String),
        ("in", 3, FieldType::String),
        ("description", 4, FieldType::String),
    ],
    extensions_field: 5,
};
static PATH: Message = Message {
    fields: &[
        ("get", 2, FieldType::Message(&OPERATION)),
        ("put", 3, FieldType::Message(&OPERATION)),
        ("post", 4, FieldType::Message(&OPERATION)),
        ("delete", 5, FieldType::Message(&OPERATION)),
        ("options", 6, FieldType::Message(&OPERATION)),
        ("head", 7, FieldType::Message(&OPERATION)),
        ("patch", 8, FieldType::Message(&OPERATION)),
        ("parameters", 9, FieldType::Parameters),
    ],
    extensions_field: 10,
};
static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, FieldType::StringList),
        ("description", 3, FieldType::String),
        ("operationId", 5, FieldType::String),
        ("produces", 6, FieldType::StringList),
        ("consumes", 7, FieldType::StringList),
        ("parameters", 8, FieldType::Parameters),
        ("responses", 9, FieldType::Entries(&RESPONSE_VALUE)),
        ("schemes", 10, FieldType::StringList),
    ],
    extensions_field: 13,
};
/// `ResponseValue`: a `oneof` in which field 1 holds a response.
static RESPONSE_VALUE: Message = Message { fields: &[("", 1, FieldType::Message(&RESPONSE))], extensions_field: 0 };
static RESPONSE: Message = Message {
    fields: &[("description", 1, FieldType::String), ("schema", 2, FieldType::Wrapped(&SCHEMA))],
    extensions_field: 5,
};
static SCHEMA: Message = Message {
    fields: &[
        ("$ref", 1, FieldType::String),
        ("format", 2, FieldType::String),
        ("description", 4, FieldType::String),
        ("required", 19, FieldType::StringList),
        ("enum", 20, FieldType::AnyList),
        ("additionalProperties", 21, FieldType::Wrapped(&SCHEMA)),
        ("type", 22, FieldType::TypeItem),
        ("items", 23, FieldType::Wrapped(&SCHEMA)),
        ("allOf", 24, FieldType::MessageList(&SCHEMA)),
        ("properties", 25, FieldType::Entries(&SCHEMA)),
    ],
    extensions_field: 31,
};
static BODY_PARAMETER: Message = Message {
    fields: &[
        ("description", 1, FieldType::String),
        ("name", 2, FieldType::String),
        ("in", 3, FieldType::String),
        ("required", 4, FieldType::Bool),
        ("schema", 5, FieldType::Message(&SCHEMA)),
    ],
    extensions_field: 6,
};
static QUERY_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, FieldType::Bool),
        ("in", 2, FieldType::String),
        ("description", 3, FieldType::String),
        ("name", 4, FieldType::String),
        ("type", 6, FieldType::String),
        ("uniqueItems", 20, FieldType::Bool),
    ],
    extensions_field: 23,
};
static PATH_PARAMETER: Message = Message {
    fields: &[
        ("required", 1, FieldType::Bool),
        ("in", 2, FieldType::String),
        ("description", 3, FieldType::String),
        ("name", 4, FieldType::String),
        ("type", 5, FieldType::String),
        ("uniqueItems", 19, FieldType::Bool),
    ],
    extensions_field: 22,
};

/// Encodes a document, or the part of it that `tree` holds.
pub(super) fn document(tree: &Value) -> Vec<u8> {
    encode_message(&DOCUMENT, tree)
}

/// Encodes the entries in `map` as one portion of the document's top-level map called `field`, such as `paths`.
pub(super) fn encode_map_entries(field: &str, map: &Value) -> Vec<u8> {
    match DOCUMENT.fields.iter().find(|(name, ..)| *name == field) {
        Some((_, _, FieldType::Entries(descriptor))) => encode_entries(1, descriptor, map),
        Some((_, _, FieldType::EntriesIn(number, descriptor))) => encode_entries(*number, descriptor, map),
        _ => Vec::new(),
    }
}

/// Encodes the field number and length that precede the document's top-level map called `field`. `length` is the total
/// size of the map's entries, in bytes.
pub(super) fn map_header(field: &str, length: usize) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some((_, number, _)) = DOCUMENT.fields.iter().find(|(name, ..)| *name == field) {
        encode_key(*number, WireType::LengthDelimited, &mut out);
        encode_varint(length as u64, &mut out);
    }
    out
}

fn encode_message(descriptor: &Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, number, field_type) in descriptor.fields {
        // An empty key marks a `oneof` wrapper, which holds the value itself instead of one of its members.
        let found = if key.is_empty() { Some(value) } else { value.get(key) };
        if let Some(found) = found {
            write_field(&mut out, *number, *field_type, found);
        }
    }
    if descriptor.extensions_field > 0 {
        for (key, value) in value.as_object().into_iter().flatten().filter(|(k, _)| k.starts_with("x-")) {
            write_bytes(&mut out, descriptor.extensions_field, &encode_named(key, &encode_any(value)));
        }
    }
    out
}

/// Encodes an `Any` message, whose field 2 holds the value as YAML.
fn encode_any(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    write_bytes(&mut out, 2, value.to_string().as_bytes());
    out
}

fn write_field(out: &mut Vec<u8>, number: u32, field_type: FieldType, value: &Value) {
    let items = || value.as_array().into_iter().flatten();
    match field_type {
        FieldType::String => write_bytes(out, number, value.as_str().unwrap_or_default().as_bytes()),
        FieldType::Bool => {
            encode_key(number, WireType::Varint, out);
            encode_varint(u64::from(value.as_bool().unwrap_or_default()), out);
        }
        FieldType::StringList => {
            items().filter_map(Value::as_str).for_each(|text| write_bytes(out, number, text.as_bytes()))
        }
        FieldType::AnyList => items().for_each(|item| write_bytes(out, number, &encode_any(item))),
        FieldType::Message(descriptor) => write_bytes(out, number, &encode_message(descriptor, value)),
        FieldType::MessageList(descriptor) => {
            items().for_each(|item| write_bytes(out, number, &encode_message(descriptor, item)))
        }
        FieldType::Entries(descriptor) => write_bytes(out, number, &encode_entries(1, descriptor, value)),
        FieldType::EntriesIn(inner, descriptor) => write_bytes(out, number, &encode_entries(inner, descriptor, value)),
        FieldType::TypeItem => {
            let mut types = Vec::new();
            write_bytes(&mut types, 1, value.as_str().unwrap_or_default().as_bytes());
            write_bytes(out, number, &types);
        }
        FieldType::Wrapped(descriptor) => {
            let mut wrapper = Vec::new();
            write_bytes(&mut wrapper, 1, &encode_message(descriptor, value));
            write_bytes(out, number, &wrapper);
        }
        FieldType::Parameters => items().for_each(|item| write_bytes(out, number, &encode_parameter(item))),
        FieldType::SecurityRequirements => items().for_each(|item| {
            let mut requirement = Vec::new();
            for key in item.as_object().into_iter().flatten().map(|(key, _)| key) {
                write_bytes(&mut requirement, 1, &encode_named(key, &[]));
            }
            write_bytes(out, number, &requirement);
        }),
    }
}

/// Encodes a `Parameter{body = 1, other = 2}` inside a `ParametersItem{parameter = 1}`. The parameter's location (`in`)
/// selects the variant.
fn encode_parameter(value: &Value) -> Vec<u8> {
    let wrap = |number: u32, inner: Vec<u8>| {
        let mut out = Vec::new();
        write_bytes(&mut out, number, &inner);
        out
    };
    let variant = match value["in"].as_str() {
        Some("body") => wrap(1, encode_message(&BODY_PARAMETER, value)),
        Some("path") => wrap(2, wrap(4, encode_message(&PATH_PARAMETER, value))),
        _ => wrap(2, wrap(3, encode_message(&QUERY_PARAMETER, value))),
    };
    wrap(1, variant)
}

fn encode_entries(number: u32, descriptor: &Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        write_bytes(&mut out, number, &encode_named(key, &encode_message(descriptor, value)));
    }
    out
}

fn encode_named(name: &str, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_bytes(&mut out, 1, name.as_bytes());
    write_bytes(&mut out, 2, value);
    out
}

fn write_bytes(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}
