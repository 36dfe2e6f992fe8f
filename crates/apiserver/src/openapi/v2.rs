//! The OpenAPI v2 document, assembled from parts: one for all built-in kinds, and one for each custom resource.

use super::common::{SpecVersion, bearer_token, built_in_versions, groups, info};
use super::gzip::{DeflatedPiece, GzipBuilder};
use super::operations::{self, Paths};
use super::{definitions, protobuf};
use crate::aggregation::spec::RemoteSpec;
use crate::discovery::group_versions;
use bytes::Bytes;
use kybern_api::kind::KindDef;
use kybern_json::{Map, Value, json};
use std::collections::HashSet;
use std::sync::Arc;

/// The format of the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Format {
    Json,
    Protobuf,
}

/// Some of the document's paths, and the definitions that they refer to.
#[derive(Debug)]
pub(super) struct Part {
    paths: DeflatedPiece,
    definitions: DeflatedPiece,
}

impl Part {
    fn new(paths: Map, definitions: Map, format: Format) -> Self {
        let (paths, definitions) = (Value::from(paths), Value::from(definitions));
        let [paths, definitions] = match format {
            Format::Json => {
                [paths, definitions].map(|entries| DeflatedPiece::new(strip_braces(&entries.to_string()).as_bytes()))
            }
            Format::Protobuf => [("paths", paths), ("definitions", definitions)]
                .map(|(field, entries)| DeflatedPiece::new(&protobuf::encode_map_entries(field, &entries))),
        };
        Self { paths, definitions }
    }

    /// Builds the part for the built-in kinds, which includes all shared definitions.
    pub(super) fn for_built_in(kinds: &[&KindDef], format: Format) -> Self {
        let mut paths = Paths::new(SpecVersion::V2);
        for (group, version) in group_versions(kinds) {
            paths.add_version(kinds, group, version);
        }
        for (path, operation) in operations::discovery(&groups(kinds)) {
            paths.add(path, &[operation]);
        }
        let definitions = definitions::collect_with_references(
            paths.referenced_definitions,
            SpecVersion::V2,
            &built_in_versions(kinds),
            Map::new(),
        );
        Self::new(paths.items, definitions, format)
    }

    /// Builds the part for a custom resource.
    pub(super) fn for_custom(def: &KindDef, format: Format) -> Self {
        let mut paths = Paths::new(SpecVersion::V2);
        paths.add_kind(def, &def.served[0]);
        Self::new(paths.items, definitions::custom_resource(def, SpecVersion::V2), format)
    }

    /// Builds the part for the extension API servers. `local_json` is this server's own document in JSON; its paths and
    /// definitions are left out of the part.
    pub(super) fn for_remote(local_json: &[u8], specs: &[Arc<RemoteSpec>], format: Format) -> Self {
        let mut document: Value = kybern_json::from_slice(local_json).unwrap_or_default();
        let names = |document: &Value, field: &str| -> HashSet<String> {
            document[field].as_object().into_iter().flat_map(Map::keys).cloned().collect()
        };
        let local_names = ["paths", "definitions"].map(|field| names(&document, field));
        specs.iter().for_each(|spec| spec.merge_into(&mut document));
        let [paths, definitions] =
            [("paths", &local_names[0]), ("definitions", &local_names[1])].map(|(field, local_names)| {
                let Value::Object(mut entries) = document[field].take() else { return Map::new() };
                entries.retain(|name, _| !local_names.contains(name));
                entries
            });
        Self::new(paths, definitions, format)
    }

    /// Builds the part with the discovery paths for the groups and versions that contain only custom resources.
    pub(super) fn for_custom_groups(built_in: &[&KindDef], custom: &[&KindDef], format: Format) -> Self {
        let (built_in_group_versions, built_in_groups) = (group_versions(built_in), groups(built_in));
        let mut paths = Paths::new(SpecVersion::V2);
        for (group, version) in
            group_versions(custom).into_iter().filter(|version| !built_in_group_versions.contains(version))
        {
            let (path, operation) = operations::discovery_of_version(group, version);
            paths.add(path, &[operation]);
        }
        for group in groups(custom).into_iter().filter(|group| !built_in_groups.contains(group)) {
            let (path, operation) = operations::discovery_of_group(group);
            paths.add(path, &[operation]);
        }
        Self::new(paths.items, Map::new(), format)
    }
}

/// Joins the parts into the gzip-compressed document.
pub(super) fn document(parts: &[Arc<Part>], format: Format) -> Vec<Bytes> {
    let top_level_fields = json!({
        "swagger": "2.0",
        "info": info(),
        "security": [{"BearerToken": []}],
        "securityDefinitions": {"BearerToken": bearer_token()},
    });
    let paths: Vec<&DeflatedPiece> = parts.iter().map(|part| &part.paths).filter(|piece| piece.len() > 0).collect();
    let definitions: Vec<&DeflatedPiece> =
        parts.iter().map(|part| &part.definitions).filter(|piece| piece.len() > 0).collect();
    let mut stream = GzipBuilder::new();
    match format {
        Format::Json => {
            let comma = DeflatedPiece::new(b",");
            stream.push_text(format!("{{{},\"paths\":{{", strip_braces(&top_level_fields.to_string())).as_bytes());
            stream.push_all(&paths, Some(&comma));
            stream.push_text(b"},\"definitions\":{");
            stream.push_all(&definitions, Some(&comma));
            stream.push_text(b"}}");
        }
        Format::Protobuf => {
            stream.push_text(&protobuf::document(&top_level_fields));
            for (field, pieces) in [("paths", paths), ("definitions", definitions)] {
                stream.push_text(&protobuf::map_header(field, pieces.iter().map(|piece| piece.len()).sum()));
                stream.push_all(&pieces, None);
            }
        }
    }
    stream.finish()
}

/// Returns the text between the braces of a JSON object.
fn strip_braces(object: &str) -> &str {
    object.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or_default()
}
