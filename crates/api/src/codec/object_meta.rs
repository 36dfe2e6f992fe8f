//! Extracts an object's `ObjectMeta` from its JSON tree or from its stored bytes.

use super::json_reader::{JsonReader, ParseError};
use super::paths::PathSelection;
use crate::error::Status;
use crate::kind::KindDef;
use crate::meta::time;
use crate::object::{ObjectMeta, OwnerRef};
use crate::table_cells::CachedRow;
use serde_json::{Map, Value};
use smol_str::SmolStr;
use std::sync::Arc;

/// Extracts the metadata from an object's JSON tree.
pub fn object_meta(def: &KindDef, tree: &Value) -> ObjectMeta {
    let empty = Map::new();
    let meta = tree.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    ObjectMeta {
        name: text(meta.get("name")),
        namespace: text(meta.get("namespace")),
        uid: text(meta.get("uid")),
        generation: meta.get("generation").and_then(Value::as_i64).unwrap_or_default(),
        creation_timestamp: time::parse_value(meta.get("creationTimestamp")).unwrap_or_default(),
        deletion_timestamp: time::parse_value(meta.get("deletionTimestamp")),
        labels: meta.get("labels").and_then(Value::as_object).map(label_pairs).unwrap_or_default(),
        owner_references: items(meta.get("ownerReferences")).iter().map(owner_ref).collect(),
        finalizers: items(meta.get("finalizers")).iter().map(|v| text(Some(v))).collect(),
        selectable_fields: def.selectable_fields.iter().map(|s| s.value(tree)).collect(),
        table_row: CachedRow::default(),
    }
}

/// Reads the metadata from an object's stored bytes, with the same result that [`object_meta`] gives for a JSON tree.
/// Each reader is for one kind. Every server reads the metadata of every changed object, so the reader builds a tree
/// only for the fields that field selectors can use, and skips managedFields, which make up half of an object.
#[derive(Debug)]
pub struct ObjectMetaReader {
    def: Arc<KindDef>,
    selectable_paths: PathSelection,
}

impl ObjectMetaReader {
    /// Creates a reader for a kind.
    pub fn new(def: Arc<KindDef>) -> Self {
        let sources = def.selectable_fields.iter().flat_map(|s| [Some(&s.source), s.fallback.as_ref()]);
        let selectable_paths = PathSelection::new(sources.flatten().map(SmolStr::as_str));
        Self { def, selectable_paths }
    }

    /// The kind whose objects this reader parses.
    pub fn def(&self) -> &KindDef {
        &self.def
    }

    /// Parses the metadata from an object's stored bytes.
    ///
    /// # Errors
    /// 500 when the bytes are not JSON, which indicates a bug in the store.
    pub fn read(&self, bytes: &[u8]) -> Result<ObjectMeta, Status> {
        let result = JsonReader::new(bytes).and_then(|mut reader| self.parse(&mut reader));
        result.map_err(|e| Status::internal(format!("stored {}: {e}", self.def.kind)))
    }

    fn parse(&self, reader: &mut JsonReader<'_>) -> Result<ObjectMeta, ParseError> {
        let (mut meta, mut selected_values) = (ObjectMeta::default(), Map::new());
        reader.begin_object()?;
        while let Some(name) = reader.next_key()? {
            let is_metadata = name == "metadata";
            match self.selectable_paths.child(&name) {
                // `read_metadata` reads the same value below, so a copy of the reader is used here.
                Some(paths) if is_metadata => {
                    drop(selected_values.insert(name.into(), paths.read_value(&mut reader.clone())?))
                }
                Some(paths) => drop(selected_values.insert(name.into(), paths.read_value(reader)?)),
                None if is_metadata => {}
                None => drop(reader.raw_value()?),
            }
            if is_metadata {
                meta = read_metadata(reader)?;
            }
        }
        let selected_values = Value::Object(selected_values);
        meta.selectable_fields = self.def.selectable_fields.iter().map(|s| s.value(&selected_values)).collect();
        Ok(meta)
    }
}

fn read_metadata(reader: &mut JsonReader<'_>) -> Result<ObjectMeta, ParseError> {
    let mut meta = ObjectMeta::default();
    if reader.peek() != Some(b'{') {
        return reader.raw_value().map(|_| meta);
    }
    reader.begin_object()?;
    while let Some(name) = reader.next_key()? {
        match &*name {
            "name" => meta.name = read_text(reader)?,
            "namespace" => meta.namespace = read_text(reader)?,
            "uid" => meta.uid = read_text(reader)?,
            "generation" => meta.generation = reader.raw_value()?.parse().unwrap_or_default(),
            "creationTimestamp" => meta.creation_timestamp = read_time(reader)?.unwrap_or_default(),
            "deletionTimestamp" => meta.deletion_timestamp = read_time(reader)?,
            "labels" => meta.labels = read_labels(reader)?,
            "ownerReferences" => meta.owner_references = read_items(reader, owner_ref)?,
            "finalizers" => meta.finalizers = read_items(reader, |v| self::text(Some(v)))?,
            _ => drop(reader.raw_value()?),
        }
    }
    Ok(meta)
}

/// Reads a string. Any other value counts as an empty string.
fn read_text(reader: &mut JsonReader<'_>) -> Result<SmolStr, ParseError> {
    if reader.peek() == Some(b'"') {
        reader.string().map(SmolStr::new)
    } else {
        reader.raw_value().map(|_| SmolStr::default())
    }
}

fn read_time(reader: &mut JsonReader<'_>) -> Result<Option<i64>, ParseError> {
    Ok(time::parse(&read_text(reader)?).map(jiff::Timestamp::as_second))
}

fn read_labels(reader: &mut JsonReader<'_>) -> Result<Vec<(SmolStr, SmolStr)>, ParseError> {
    let mut labels = Vec::new();
    if reader.peek() != Some(b'{') {
        return reader.raw_value().map(|_| labels);
    }
    reader.begin_object()?;
    while let Some(key) = reader.next_key()? {
        labels.push((SmolStr::new(key), read_text(reader)?));
    }
    labels.sort_by(|(a, _), (b, _)| a.cmp(b));
    // The labels stay in memory for as long as the object does, so spare capacity would be wasted.
    labels.shrink_to_fit();
    Ok(labels)
}

/// Reads the items of a list. Any other value counts as an empty list.
fn read_items<T>(reader: &mut JsonReader<'_>, parse_item: impl Fn(&Value) -> T) -> Result<Vec<T>, ParseError> {
    let list: Value = serde_json::from_str(reader.raw_value()?).map_err(|_| reader.error("a list"))?;
    Ok(items(Some(&list)).iter().map(parse_item).collect())
}

fn text(value: Option<&Value>) -> SmolStr {
    value.and_then(Value::as_str).map(SmolStr::new).unwrap_or_default()
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Returns a map's keys and values. A JSON map iterates in key order, which is the order that [`ObjectMeta::labels`]
/// requires.
fn label_pairs(map: &Map<String, Value>) -> Vec<(SmolStr, SmolStr)> {
    map.iter().map(|(k, v)| (SmolStr::new(k), text(Some(v)))).collect()
}

fn owner_ref(value: &Value) -> OwnerRef {
    let flag = |key: &str| value.get(key).and_then(Value::as_bool).unwrap_or_default();
    OwnerRef {
        api_version: text(value.get("apiVersion")),
        kind: text(value.get("kind")),
        name: text(value.get("name")),
        uid: text(value.get("uid")),
        controller: flag("controller"),
        block_owner_deletion: flag("blockOwnerDeletion"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::kind::SelectableField;
    use crate::kinds;
    use serde_json::json;

    #[test]
    fn bytes_and_trees_have_the_same_metadata() {
        let mut def = kinds::find("", "pods").expect("pods are in the table").clone();
        let text = |text: &str| SmolStr::new(text);
        let (path, source) = (text("metadata.labels.a"), text("metadata.labels.a"));
        def.selectable_fields.push(SelectableField { path, alias: None, source, fallback: None, missing: text("") });
        let values = [
            json!(null),
            json!(true),
            json!(-7),
            json!(1.5),
            json!("2026-01-02T03:04:05Z"),
            json!("a \"text\" of more than twenty-three bytes"),
            json!(["f", 1, null]),
            json!([{"apiVersion": "v1", "kind": "K", "name": "o", "uid": "x", "controller": true}, {"name": 1}, 2]),
            json!({"b": "2", "a": "1", "": "", "c": 3, "d": {"a": []}}),
        ];
        let field_names =
            ["name", "uid", "generation", "creationTimestamp", "deletionTimestamp", "labels", "ownerReferences"];
        let reader = ObjectMetaReader::new(Arc::new(def.clone()));
        for rotation in 0..values.len() {
            // The values rotate through the fields, so that every field gets every value once.
            let value = |index: usize| values[(rotation + index) % values.len()].clone();
            let mut metadata: Map<String, Value> =
                field_names.iter().enumerate().map(|(index, name)| ((*name).to_owned(), value(index))).collect();
            metadata.insert("finalizers".to_owned(), value(field_names.len()));
            metadata.insert("managedFields".to_owned(), json!([{"name": "other"}]));
            let tree = json!({"metadata": metadata, "spec": {"nodeName": "n", "name": "x"}, "status": value(0)});
            let parsed = reader.read(&encode(&def, &tree).bytes).expect("metadata");
            assert_eq!(parsed, object_meta(&def, &tree), "{tree}");
        }
        let malformed_tree = json!({"metadata": 1});
        assert_eq!(
            reader.read(malformed_tree.to_string().as_bytes()).expect("metadata"),
            object_meta(&def, &malformed_tree)
        );
        assert!(reader.read(br#"{"metadata":{"name":"a""#).is_err());
    }
}
