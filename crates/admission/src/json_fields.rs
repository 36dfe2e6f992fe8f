//! Reads and writes JSON by path.

use kybern_json::{Map, Value};

/// Returns the string at a JSON pointer, or an empty string.
pub(crate) fn text<'a>(tree: &'a Value, pointer: &str) -> &'a str {
    tree.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the list at a JSON pointer, or an empty list.
pub(crate) fn list<'a>(tree: &'a Value, pointer: &str) -> &'a [Value] {
    tree.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the field `key` as a JSON object, and creates it if it is missing or null. Returns `None` if the field has
/// another type, which validation rejects later.
pub(crate) fn object_mut<'a>(tree: &'a mut Value, key: &str) -> Option<&'a mut Map> {
    let slot = tree.as_object_mut()?.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = Value::Object(Map::new());
    }
    slot.as_object_mut()
}

/// Returns the field `key` as a list, and creates it if it is missing or null. Returns `None` if it has another type.
pub(crate) fn list_mut<'a>(object: &'a mut Map, key: &str) -> Option<&'a mut Vec<Value>> {
    let slot = object.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = Value::Array(Vec::new());
    }
    slot.as_array_mut()
}
