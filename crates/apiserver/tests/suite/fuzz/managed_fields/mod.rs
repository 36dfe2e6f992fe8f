//! A differential test for managed fields. The server's implementation works on JSON text, and the one in `reference`
//! works on sets of paths. Both must give the same owners.

mod reference;

use super::new_run;
use bytes::Bytes;
use jiff::Timestamp;
use kybern_api::codec::{self, BodyType, FieldValidation};
use kybern_api::kind::KindDef;
use kybern_api::schema;
use kybern_apiserver::managed_fields::{WriterInfo, update_managers};
use kybern_fuzz::{ExecutionGuard, Random, mutate};
use kybern_json::{Value, json};

/// Number of objects in a short run. A run with KYBERN_FUZZ_SECONDS=120 checks more than 100,000.
const MIN_OBJECTS: u64 = 10_000;
/// Number of times that each object is written.
const WRITES_PER_OBJECT: i64 = 3;

#[test]
fn managed_fields_match_the_reference_implementation() {
    let mut run = new_run(MIN_OBJECTS);
    while run.should_continue() {
        let (mut input, other) = (run.pick(), run.pick());
        let (def, mut stored) = (input.def, None);
        for write_index in 0..WRITES_PER_OBJECT {
            let mut body = input.tree.clone();
            if write_index > 0 {
                mutate::tree(&mut body, &other.tree, &mut run.random);
            }
            let Some(mut new) = decode(def, &body) else { continue };
            input.tree = body;
            add_managed_fields(&mut new, stored.as_ref(), &mut run.random);
            let manager = *run.random.choose(&["kubectl", "manager", "a \"b\"\\"]);
            let subresource = *run.random.choose(&["", "", "status"]);
            let served = def.api_version(def.stored_version());
            let api_version = *run.random.choose(&[served.as_str(), served.as_str(), "apps/v1"]);
            let now = Timestamp::from_second(write_index).expect("a time");
            let writer = WriterInfo { manager, subresource, api_version, now };
            stored = Some(write(def, stored.as_ref(), &new, &writer));
        }
        let stored = stored.unwrap_or_default();
        run.keep_if_new(input, &String::from_utf8_lossy(&stored));
    }
    let min_distinct_outcomes = 20;
    run.finish("managed fields", min_distinct_outcomes);
}

/// Decodes a body into a tree in the stored version, if it is accepted.
fn decode(def: &KindDef, body: &Value) -> Option<Value> {
    let bytes = body.to_string().into_bytes();
    let decoded = codec::decode_body(BodyType::Json, &bytes, def, def.stored_version(), FieldValidation::Ignore);
    decoded.ok().map(|decoded| decoded.tree).filter(|tree| tree["metadata"].is_object())
}

/// Randomly sets `managedFields` in the body of an update. Usually nothing is set; otherwise the value is the stored
/// entries, a mutation of them, or `[{}]`.
fn add_managed_fields(new: &mut Value, stored: Option<&Bytes>, random: &mut Random) {
    let Some(stored) = stored.and_then(|bytes| kybern_json::from_slice::<Value>(bytes).ok()) else { return };
    let mut entries = stored["metadata"]["managedFields"].clone();
    match random.below(8) {
        0 | 1 => {}
        2 => mutate::tree(&mut entries, &stored, random),
        3 if random.one_in(8) => entries = json!([{}]),
        _ => return,
    }
    // The codec rejects anything but a list before managed fields are updated.
    if entries.is_array() {
        new["metadata"]["managedFields"] = entries;
    }
}

/// Writes an object with both implementations, checks that they agree, and returns the stored bytes.
fn write(def: &KindDef, stored: Option<&Bytes>, new: &Value, writer: &WriterInfo<'_>) -> Bytes {
    let text = new.to_string();
    let _guard = ExecutionGuard::new(&def.kind, text.as_bytes());
    let schema_node = schema::node(&def.stored_version().schema).expect("a schema");
    let old = stored.map(|bytes| codec::decode_stored(bytes, def).expect("a stored object"));
    let mut expected = reference::entries_after(def, &schema_node, old.as_ref(), new, writer);
    let old = stored.map(|bytes| codec::decode_for_update(bytes, def).expect("a stored object"));
    let mut new = new.clone();
    update_managers(def, &schema_node, old.as_ref(), &mut new, writer);
    let bytes = codec::with_revision(&codec::encode(def, &new), 7);
    let mut actual = reference::read_entries(&kybern_json::from_slice(&bytes).expect("JSON")).unwrap_or_default();
    for entries in [&mut actual, &mut expected] {
        entries.retain(|_, (.., paths)| !paths.is_empty());
    }
    assert_eq!(actual, expected, "{text}");
    bytes
}
