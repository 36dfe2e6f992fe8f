//! Helpers that the v2 and v3 documents have in common.

use crate::discovery::{group_version, group_versions};
use kybern_api::kind::KindDef;
use kybern_json::{Value, json};

/// The name of the ObjectMeta definition.
pub(super) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The OpenAPI version of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpecVersion {
    V2,
    V3,
}

impl SpecVersion {
    /// Returns a reference to a definition.
    pub(super) fn reference(self, definition: &str) -> Value {
        match self {
            Self::V2 => json!({"$ref": format!("#/definitions/{definition}")}),
            Self::V3 => json!({"$ref": format!("#/components/schemas/{definition}")}),
        }
    }
}

/// Returns the built-in group versions, under which shared definitions such as DeleteOptions are listed.
pub(super) fn built_in_versions<'a>(kinds: &[&'a KindDef]) -> Vec<(&'a str, &'a str)> {
    let built_in: Vec<&KindDef> = kinds.iter().copied().filter(|def| !def.is_custom()).collect();
    group_versions(&built_in)
}

/// Returns the served groups in discovery order.
pub(super) fn groups<'a>(kinds: &[&'a KindDef]) -> Vec<&'a str> {
    let mut groups: Vec<&str> = group_versions(kinds).into_iter().map(|(group, _)| group).collect();
    groups.dedup();
    groups
}

/// Returns a path such as `api/v1` or `apis/apps/v1`.
pub(super) fn group_version_path(group: &str, version: &str) -> String {
    let root = if group.is_empty() { "api" } else { "apis" };
    format!("{root}/{}", group_version(group, version))
}

/// Returns the title and version of the API.
pub(super) fn info() -> Value {
    json!({"title": "Kubernetes", "version": kybern_api::release::VERSION})
}

/// Returns the security scheme of the API.
pub(super) fn bearer_token() -> Value {
    json!({"type": "apiKey", "name": "authorization", "in": "header", "description": "A bearer token"})
}

/// Returns the word with its first letter in upper case.
pub(super) fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|c| c.to_ascii_uppercase()).into_iter().chain(chars).collect()
}
