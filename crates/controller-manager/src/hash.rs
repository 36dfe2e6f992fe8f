//! Short, stable names for templates.

use kybern_api::environment::SUFFIX_ALPHABET;
use kybern_json::Value;

const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;

/// Returns a short name derived from a value and a collision count: the 32-bit FNV-1a hash of the value's JSON (with
/// sorted keys), encoded with the alphabet that is used for generated names.
pub(crate) fn short_hash(value: &Value, collision_count: Option<i32>) -> String {
    let salt = match collision_count.unwrap_or(0) {
        0 => Vec::new(),
        n => n.to_le_bytes().to_vec(),
    };
    let json = value.to_string();
    let hash =
        json.bytes().chain(salt).fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME));
    hash.to_string().bytes().map(|b| char::from(SUFFIX_ALPHABET[usize::from(b) % SUFFIX_ALPHABET.len()])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn hash_depends_only_on_value_and_collision_count() {
        let (a, b) = (json!({"a": 1, "b": 2}), kybern_json::from_str(r#"{"b":2,"a":1}"#).expect("json"));
        assert_eq!(short_hash(&a, None), short_hash(&b, Some(0)));
        assert_ne!(short_hash(&a, None), short_hash(&a, Some(1)));
        assert_ne!(short_hash(&a, None), short_hash(&json!({"a": 1, "b": 3}), None));
    }
}
