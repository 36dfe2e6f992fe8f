//! OpenAPI v2 (JSON and protobuf) and v3 documents, generated from the kind definitions and the schema table.
//!
//! A document is built on the first request and cached in compressed form, so a server uses no memory for documents
//! that nobody has requested. The v2 document, which contains all kinds, is assembled from parts, so that a change to a
//! CRD only rebuilds the part for that CRD.

mod common;
mod definitions;
pub mod descriptions;
mod gzip;
mod operations;
mod parameters;
mod path;
mod protobuf;
mod v2;
mod values;

use crate::aggregation::spec::RemoteSpec;
use crate::discovery::group_versions;
use bytes::Bytes;
use common::{SpecVersion, bearer_token, built_in_versions, group_version_path, groups, info};
use flate2::read::GzDecoder;
use gzip::GzipBuilder;
use kybern_api::kind::KindDef;
use kybern_json::{Map, Value, json};
use operations::Paths;
use parking_lot::Mutex;
use path::Operation;
use sha2::{Digest, Sha256};
use smol_str::SmolStr;
use std::collections::{HashMap, HashSet};
use std::io::Read;
use std::sync::Arc;
use v2::{Format, Part};

/// Content type of the v2 document in protobuf.
pub const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// The type that clients send in Accept headers to request protobuf. It is not a valid media type, so responses use
/// [`V2_PROTOBUF`].
const V2_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// Returns true if the Accept header requests the v2 document in protobuf.
pub fn wants_protobuf(accept: &str) -> bool {
    let media = |part: &str| part.split(';').next().unwrap_or_default().trim().to_owned();
    accept.split(',').map(media).any(|m| m == V2_PROTOBUF || m == V2_PROTOBUF_ACCEPT)
}

/// A compressed document.
#[derive(Debug)]
pub struct Document {
    /// The gzip-compressed body, in chunks that can be shared with other documents.
    pub gzip: Vec<Bytes>,
    /// Content type of the body.
    pub content_type: &'static str,
    /// The quoted value for ETag and If-None-Match.
    pub etag: String,
}

impl Document {
    /// Returns the uncompressed body, for clients that do not accept gzip.
    pub fn uncompressed(&self) -> Bytes {
        decompress(&self.gzip)
    }
}

fn decompress(gzip: &[Bytes]) -> Bytes {
    let mut body = Vec::new();
    let result = GzDecoder::new(gzip.concat().as_slice()).read_to_end(&mut body);
    debug_assert!(result.is_ok(), "this module produced the gzip stream");
    Bytes::from(body)
}

/// A kind that the documents describe.
#[derive(Debug, Clone)]
pub struct ServedKind {
    /// The kind.
    pub def: Arc<KindDef>,
    /// UID and generation of the CustomResourceDefinition that declares the kind; empty for a built-in kind.
    pub crd_identity: SmolStr,
}

impl ServedKind {
    /// Returns a string that changes whenever the kind's content in the documents changes.
    fn identity(&self) -> String {
        let def = &self.def;
        let subresources: Vec<&str> = def.subresources.iter().map(|sub| sub.name.as_str()).collect();
        let version = &def.served[0].version;
        format!(
            "{}/{}/{version}/{}/{}/{subresources:?}/{:?}/{};",
            def.group, def.plural, def.kind, def.list_kind, def.support, self.crd_identity
        )
    }

    fn is_in(&self, group: &str, version: &str) -> bool {
        self.def.group == group && self.def.version(version).is_some()
    }
}

/// Caches documents, and the parts from which the v2 document is assembled, until they are outdated.
#[derive(Debug, Default)]
pub struct DocumentCache {
    /// Keyed by path (v3) or format (v2). Each ETag is the hash of the document's inputs.
    documents: Mutex<HashMap<String, Arc<Document>>>,
    /// Keyed by `ServedKind::identity` and format. All built-in kinds share one part.
    parts: Mutex<HashMap<(String, Format), Arc<Part>>>,
    /// Held while a document is built, so that it is built only once when many clients request it after the kinds
    /// change.
    build_lock: Mutex<()>,
}

/// The OpenAPI documents that describe a set of kinds.
#[derive(Debug)]
pub struct OpenApi {
    kinds: Vec<ServedKind>,
    /// The parts of the v2 document that come from extension API servers.
    remote: Vec<Arc<RemoteSpec>>,
    cache: Arc<DocumentCache>,
}

impl OpenApi {
    /// Creates the documents for these kinds, except kinds that are not served. Reuses the contents of `cache`.
    pub fn new(kinds: Vec<ServedKind>, cache: Arc<DocumentCache>) -> Self {
        Self { kinds, remote: Vec::new(), cache }
    }

    /// Adds the parts of the v2 document that come from extension API servers.
    pub(crate) fn with_remote(self, remote: Vec<Arc<RemoteSpec>>) -> Self {
        Self { remote, ..self }
    }

    /// Drops cached documents and parts that no longer match the current kinds.
    pub fn drop_outdated(&self) {
        if self.cache.documents.lock().is_empty() && self.cache.parts.lock().is_empty() {
            return;
        }
        let (kinds, current_hashes) = (self.defs(), DocumentHashes::new(&self.kinds, &self.remote));
        let mut current_keys: HashSet<String> = v3_paths(&kinds).into_iter().map(|(path, _)| path).collect();
        current_keys.extend([Format::Json, Format::Protobuf].map(|format| cache_key(format).to_owned()));
        let is_current =
            |key: &str, etag: &str| current_keys.contains(key) && etag == to_etag(&current_hashes.get(key));
        self.cache.documents.lock().retain(|key, document| is_current(key, &document.etag));
        let custom = self.kinds.iter().filter(|kind| kind.def.is_custom());
        let identities: HashSet<String> = custom.map(ServedKind::identity).chain([self.built_in_identity()]).collect();
        self.cache.parts.lock().retain(|(identity, _), _| identities.contains(identity));
    }

    /// Returns the `/openapi/v2` document as JSON, or as an `openapi.v2.Document` if `is_protobuf` is true.
    pub fn v2(&self, is_protobuf: bool) -> Arc<Document> {
        let (format, media) =
            if is_protobuf { (Format::Protobuf, V2_PROTOBUF) } else { (Format::Json, "application/json") };
        self.get_or_build_document(cache_key(format), media, || {
            let mut parts = self.parts(format);
            if !self.remote.is_empty() {
                let local_json = match format {
                    Format::Json => v2::document(&parts, format),
                    Format::Protobuf => v2::document(&self.parts(Format::Json), Format::Json),
                };
                parts.push(Arc::new(Part::for_remote(&decompress(&local_json), &self.remote, format)));
            }
            v2::document(&parts, format)
        })
    }

    /// Returns the parts of the v2 document that describe this server's own kinds.
    fn parts(&self, format: Format) -> Vec<Arc<Part>> {
        let (custom, built_in): (Vec<&ServedKind>, _) = self.kinds.iter().partition(|kind| kind.def.is_custom());
        let [built_in, custom_defs] =
            [&built_in, &custom].map(|kinds| kinds.iter().map(|kind| &*kind.def).collect::<Vec<_>>());
        let mut parts = vec![
            self.get_or_build_part(self.built_in_identity(), format, || Part::for_built_in(&built_in, format)),
            Arc::new(Part::for_custom_groups(&built_in, &custom_defs, format)),
        ];
        let part = |kind: &&ServedKind| {
            self.get_or_build_part(kind.identity(), format, || Part::for_custom(&kind.def, format))
        };
        parts.extend(custom.iter().map(part));
        parts
    }

    /// Returns the identity of the part for the built-in kinds, which change with the feature level.
    fn built_in_identity(&self) -> String {
        self.kinds.iter().filter(|kind| !kind.def.is_custom()).map(ServedKind::identity).collect()
    }

    fn get_or_build_part(&self, identity: String, format: Format, build: impl FnOnce() -> Part) -> Arc<Part> {
        let key = (identity, format);
        if let Some(part) = self.cache.parts.lock().get(&key) {
            return part.clone();
        }
        let part = Arc::new(build());
        self.cache.parts.lock().insert(key, part.clone());
        part
    }

    /// Returns the document at `/openapi/v3`, which lists the other documents.
    pub fn v3_index(&self) -> Value {
        let hashes = DocumentHashes::new(&self.kinds, &self.remote);
        let entry = |(path, _): (String, _)| {
            let url = format!("/openapi/v3/{path}?hash={}", hashes.get(&path));
            (path, json!({"serverRelativeURL": url}))
        };
        let paths: Map = v3_paths(&self.defs()).into_iter().map(entry).collect();
        json!({"paths": paths})
    }

    /// Returns the document at `/openapi/v3/PATH`, or `None` if the path is not served. Paths are `api/v1`,
    /// `apis/GROUP/VERSION`, `apis/GROUP`, `version` and the like. The hash in a client's URL is current if it equals
    /// what [`Self::hash`] returns for the path.
    pub fn v3(&self, path: &str) -> Option<Arc<Document>> {
        let kinds = self.defs();
        let (_, subject) = v3_paths(&kinds).into_iter().find(|(served_path, _)| served_path == path)?;
        Some(self.get_or_build_document(path, "application/json", || {
            let (mut paths, mut custom_definitions) = (Paths::new(SpecVersion::V3), Map::new());
            match subject {
                DocumentSubject::Version(group, version) => {
                    paths.add_version(&kinds, group, version);
                    let custom_defs = kinds.iter().filter(|def| def.is_custom() && def.group == group);
                    let custom_defs = custom_defs.filter(|def| def.version(version).is_some());
                    custom_definitions
                        .extend(custom_defs.flat_map(|def| definitions::custom_resource(def, SpecVersion::V3)));
                }
                DocumentSubject::Discovery(discovery_path, operation) => {
                    paths.add(discovery_path, std::slice::from_ref(&*operation))
                }
            }
            let mut stream = GzipBuilder::new();
            stream.push_text(v3_tree(&kinds, paths, custom_definitions).to_string().as_bytes());
            stream.finish()
        }))
    }

    /// Returns the hash of a document's inputs without building the document.
    pub fn hash(&self, key: &str) -> String {
        DocumentHashes::new(&self.kinds, &self.remote).get(key)
    }

    fn defs(&self) -> Vec<&KindDef> {
        self.kinds.iter().map(|kind| &*kind.def).collect()
    }

    fn get_or_build_document(
        &self,
        key: &str,
        content_type: &'static str,
        build: impl FnOnce() -> Vec<Bytes>,
    ) -> Arc<Document> {
        let etag = to_etag(&self.hash(key));
        let find = || self.cache.documents.lock().get(key).filter(|document| document.etag == etag).cloned();
        if let Some(document) = find() {
            return document;
        }
        let _build_guard = self.cache.build_lock.lock();
        find().unwrap_or_else(|| {
            let document = Arc::new(Document { gzip: build(), content_type, etag: etag.clone() });
            self.cache.documents.lock().insert(key.to_owned(), document.clone());
            document
        })
    }
}

/// Computes the hashes of documents.
struct DocumentHashes<'a> {
    /// The hash of all built-in kinds. Every document depends on it, because shared definitions such as DeleteOptions
    /// list all built-in group versions.
    built_in: Sha256,
    custom: Vec<&'a ServedKind>,
    remote: &'a [Arc<RemoteSpec>],
}

impl<'a> DocumentHashes<'a> {
    fn new(kinds: &'a [ServedKind], remote: &'a [Arc<RemoteSpec>]) -> Self {
        let (custom, built_in): (Vec<&ServedKind>, _) = kinds.iter().partition(|kind| kind.def.is_custom());
        let mut hasher = Sha256::new_with_prefix(env!("KYBERN_OPENAPI_BUILD"));
        built_in.iter().for_each(|kind| hasher.update(kind.identity()));
        Self { built_in: hasher, custom, remote }
    }

    /// Returns the hash of the document with this cache key. A v3 document depends only on the built-in kinds and on
    /// the custom kinds in its own group version.
    fn get(&self, key: &str) -> String {
        let group_version = key.strip_prefix("apis/").and_then(|path| path.split_once('/'));
        let is_in_document = |kind: &&&ServedKind| {
            key.starts_with("v2.") || group_version.is_some_and(|(group, version_name)| kind.is_in(group, version_name))
        };
        let mut hasher = self.built_in.clone();
        hasher.update(key);
        self.custom.iter().filter(is_in_document).for_each(|kind| hasher.update(kind.identity()));
        if key.starts_with("v2.") {
            self.remote.iter().for_each(|spec| hasher.update(&spec.hash));
        }
        hex::encode_upper(hasher.finalize())
    }
}

fn cache_key(format: Format) -> &'static str {
    match format {
        Format::Json => "v2.json",
        Format::Protobuf => "v2.pb",
    }
}

fn to_etag(hash: &str) -> String {
    format!("\"{hash}\"")
}

/// The subject of a v3 document.
enum DocumentSubject<'a> {
    /// A group version.
    Version(&'a str, &'a str),
    /// A discovery path outside any group version, such as `/apis/` or `/version/`, with its operation.
    Discovery(String, Box<Operation>),
}

/// Returns the paths of all v3 documents.
fn v3_paths<'a>(kinds: &[&'a KindDef]) -> Vec<(String, DocumentSubject<'a>)> {
    let versions = group_versions(kinds).into_iter();
    let versions =
        versions.map(|(group, version)| (group_version_path(group, version), DocumentSubject::Version(group, version)));
    let discovery = operations::discovery(&groups(kinds)).into_iter();
    versions
        .chain(discovery.map(|(discovery_path, operation)| {
            (
                discovery_path.trim_matches('/').to_owned(),
                DocumentSubject::Discovery(discovery_path, Box::new(operation)),
            )
        }))
        .collect()
}

fn v3_tree(kinds: &[&KindDef], paths: Paths, custom: Map) -> Value {
    let mut tree = json!({
        "openapi": "3.0.0",
        "info": info(),
        "components": {"securitySchemes": {"BearerToken": bearer_token()}},
        "security": [{"BearerToken": []}],
    });
    tree["paths"] = paths.items.into();
    let definitions = definitions::collect_with_references(
        paths.referenced_definitions,
        SpecVersion::V3,
        &built_in_versions(kinds),
        custom,
    );
    if !definitions.is_empty() {
        tree["components"]["schemas"] = definitions.into();
    }
    tree
}

#[cfg(test)]
mod tests;
