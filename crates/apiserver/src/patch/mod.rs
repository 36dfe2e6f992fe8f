//! The four patch formats. Each patches an object in the request's version. The result is then decoded
//! ([`kybern_api::codec::decode_tree`]) like any request body.

pub mod apply;
pub mod configuration;
mod json;
mod last_applied;
mod merge;
pub(crate) mod nulls;
mod order;
mod prune;
mod strategic;

pub use json::patch_if_tests_pass;
use kybern_api::codec::{self, ParsedJson};
use kybern_api::error::{Reason, Status};
use kybern_api::schema::SchemaNode;
use kybern_json::{Map, Value};

/// The format of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// JSON patch (RFC 6902), applied as leniently as in Kubernetes.
    Json,
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Strategic merge patch, which uses the schema's merge keys.
    Strategic,
    /// Server-side apply; see [`apply`].
    Apply,
}

/// The content types for patches, in the order in which error messages list them.
pub const CONTENT_TYPES: &[(&str, PatchType)] = &[
    ("application/json-patch+json", PatchType::Json),
    ("application/merge-patch+json", PatchType::Merge),
    ("application/strategic-merge-patch+json", PatchType::Strategic),
    ("application/apply-patch+yaml", PatchType::Apply),
];

impl PatchType {
    /// Parses a content type, ignoring parameters after `;`.
    ///
    /// # Errors
    /// 415 for a content type that is not a patch format, or for a strategic merge patch to a custom resource
    /// (`is_built_in` is false).
    pub fn from_content_type(content_type: &str, is_built_in: bool) -> Result<Self, Status> {
        let media = content_type.split(';').next().unwrap_or_default().trim();
        let allowed_types =
            || CONTENT_TYPES.iter().filter(|(_, patch_type)| is_built_in || *patch_type != Self::Strategic);
        allowed_types().find(|(name, _)| *name == media).map(|(_, patch_type)| *patch_type).ok_or_else(|| {
            let list: Vec<&str> = allowed_types().map(|(name, _)| *name).collect();
            let text = format!(
                "the body of the request was in an unknown format - accepted media types include: {}",
                list.join(", ")
            );
            Status::new(Reason::UnsupportedMediaType, text)
        })
    }

    /// Returns true if the patch may read or modify the existing managed fields. If not, it can safely be applied to an
    /// object whose managed fields have been left out.
    pub fn may_need_managed_fields(self, patch: &[u8]) -> bool {
        let Ok(patch) = std::str::from_utf8(patch) else { return true };
        // A field name could be hidden behind JSON escapes.
        let is_mentioned = || patch.contains('\\') || patch.contains("managedFields");
        match self {
            // A merge patch can only replace the whole list.
            Self::Merge => false,
            Self::Strategic => is_mentioned(),
            // A JSON patch may also refer to the whole metadata (path `/metadata`) or the whole object (the empty
            // path).
            Self::Json => is_mentioned() || patch.contains("/metadata\"") || patch.contains("\"\""),
            Self::Apply => true,
        }
    }
}

/// A patched object.
#[derive(Debug, Clone, PartialEq)]
pub struct PatchOutput {
    /// The object, in the request's API version. It still has to be decoded.
    pub tree: Value,
    /// Errors that strict field validation has found in the patch itself, such as duplicate fields.
    pub strict_errors: Vec<String>,
}

/// Applies a JSON, merge or strategic merge patch to `current`, a complete object in the request's API version
/// ([`kybern_api::codec::served_tree`]); `node` is that version's schema.
///
/// # Errors
/// 400 for a malformed patch, 413 if it is too large, 422 if it does not fit the object.
pub fn apply_patch(
    patch_type: PatchType,
    current: Value,
    patch: &[u8],
    node: &SchemaNode,
) -> Result<PatchOutput, Status> {
    let parsed = || codec::parse(patch).map_err(|e| Status::bad_request(format!("error decoding patch: {e}")));
    match patch_type {
        PatchType::Json => json::patch(current, patch),
        PatchType::Merge => {
            let ParsedJson { value, duplicates } = parsed()?;
            if value.is_null() {
                return Err(Status::bad_request("Invalid JSON Patch"));
            }
            let patch =
                into_object(value).map_err(|reason| Status::bad_request(format!("error decoding patch: {reason}")))?;
            Ok(PatchOutput { tree: merge::patch(current, Value::Object(patch)), strict_errors: duplicates })
        }
        PatchType::Strategic => {
            let ParsedJson { value, duplicates } = parsed()?;
            let mut patch = into_object(value).map_err(Status::bad_request)?;
            // Ignore the patch's `kind` and `apiVersion`, because the URL determines them. For example, clients may
            // send the kind of the scaled object when they patch `scale`.
            patch.retain(|key, value| !matches!(key.as_str(), "kind" | "apiVersion") || !value.is_string());
            Ok(PatchOutput { tree: strategic::patch(current, patch, node)?, strict_errors: duplicates })
        }
        PatchType::Apply => Err(Status::internal("server-side apply must go through patch::apply::apply")),
    }
}

/// Converts a patch to a JSON object; null counts as an empty patch.
fn into_object(patch: Value) -> Result<Map, String> {
    match patch {
        Value::Object(map) => Ok(map),
        Value::Null => Ok(Map::new()),
        other => {
            let found = type_name(&other);
            Err(format!("json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"))
        }
    }
}

/// Returns the name that Kubernetes' error messages use for the type of a JSON value.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests;
