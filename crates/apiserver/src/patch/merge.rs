//! JSON merge patch, RFC 7386: null removes, objects merge, everything else replaces.

use kybern_json::{Map, Value};

/// Merges `patch` into `target`. The recursion is bounded because the parser limits the depth of the patch.
pub(super) fn patch(target: Value, patch: Value) -> Value {
    let Value::Object(patch) = patch else { return patch };
    let mut merged = match target {
        Value::Object(map) => map,
        _ => Map::new(),
    };
    for (key, value) in patch {
        if value.is_null() {
            merged.remove(&key);
            continue;
        }
        let member = merged.entry(key).or_insert(Value::Null);
        *member = self::patch(member.take(), value);
    }
    Value::Object(merged)
}
