//! Writes JSON values as compact text, byte for byte as serde_json does.
//!
//! This module serialises every stored object and its managed fields. A general serialiser examines each byte of a
//! string separately. Nearly all strings in an object need no escaping, so this module checks many bytes at a time for
//! characters to escape.

use serde_json::Value;

/// Appends a value.
pub(super) fn write_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::String(text) => write_string(out, text),
        Value::Object(map) => {
            out.push(b'{');
            for (i, (key, member)) in map.iter().enumerate() {
                if i > 0 {
                    out.push(b',');
                }
                write_string(out, key);
                out.push(b':');
                write_value(out, member);
            }
            out.push(b'}');
        }
        Value::Array(items) => {
            out.push(b'[');
            for (i, item) in items.iter().enumerate() {
                if i > 0 {
                    out.push(b',');
                }
                write_value(out, item);
            }
            out.push(b']');
        }
        Value::Bool(true) => out.extend_from_slice(b"true"),
        Value::Bool(false) => out.extend_from_slice(b"false"),
        Value::Null => out.extend_from_slice(b"null"),
        Value::Number(_) => write_with_serde(out, value),
    }
}

/// Appends a string as JSON, in quotes.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    if !needs_no_escapes(text.as_bytes()) {
        return write_with_serde(out, text);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// True when no byte needs an escape. Examines all bytes without branches, so that the compiler can compare
/// sixteen at once.
pub fn needs_no_escapes(text: &[u8]) -> bool {
    !text.iter().fold(false, |found, b| found | (*b < 0x20) | (*b == b'"') | (*b == b'\\'))
}

/// Appends a value with serde_json. This cannot fail, because it writes a JSON tree to memory.
fn write_with_serde(out: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    let result = serde_json::to_writer(out, value);
    debug_assert!(result.is_ok());
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn output_matches_serde_json() {
        let escapes: String = (0..=0x7f_u8).map(char::from).chain("äöü€🦀\u{7f}\u{2028}".chars()).collect();
        let tree = json!({
            "texts": ["", "plain", "a text that is longer than sixteen bytes, by far", "tab\there", "\"", "\\", escapes],
            "an \"escaped\" key\n": {"k:{\"name\":\"main\"}": {}},
            "numbers": [0, -1, 1.5, 1e300, u64::MAX, i64::MIN],
            "others": [true, false, null, [], {}],
        });
        let mut out = Vec::new();
        write_value(&mut out, &tree);
        assert_eq!(String::from_utf8(out).unwrap(), tree.to_string());
    }
}
