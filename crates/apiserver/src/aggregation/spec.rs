//! Extracts one group version from an extension API server's OpenAPI v2 document. The result can be merged into this
//! server's v2 document, or converted to v3.

use kybern_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

const V2_PREFIX: &str = "#/definitions/";
const V3_PREFIX: &str = "#/components/schemas/";

/// The part of an extension API server's OpenAPI v2 document that describes one group version.
#[derive(Debug)]
pub(crate) struct RemoteSpec {
    /// Hash of the content.
    pub(crate) hash: String,
    paths: Map,
    definitions: Map,
}

impl RemoteSpec {
    /// Reads the paths below `path`, which is `/apis/GROUP/VERSION`, and the definitions that they use.
    ///
    /// # Errors
    /// If the document is not a JSON object.
    pub(super) fn read(document: &[u8], path: &str) -> Result<Self, kybern_json::Error> {
        let mut document: Map = kybern_json::from_slice(document)?;
        let mut take = |key: &str| match document.remove(key) {
            Some(Value::Object(map)) => map,
            _ => Map::new(),
        };
        let (mut paths, mut all_definitions) = (take("paths"), take("definitions"));
        let prefix = format!("{path}/");
        paths.retain(|path, _| path.starts_with(&prefix));
        let (mut definitions, mut pending_names) = (Map::new(), referenced_definitions(&Value::Object(paths.clone())));
        while let Some(name) = pending_names.pop_first() {
            let Some(definition) = all_definitions.remove(&name) else { continue };
            pending_names.extend(referenced_definitions(&definition));
            definitions.insert(name, definition);
        }
        let content = json!([paths, definitions]).to_string();
        Ok(Self { hash: hex::encode_upper(Sha256::digest(content)), paths, definitions })
    }

    /// Adds the paths and definitions to this server's own OpenAPI v2 document. Renames a definition if a different one
    /// already has its name.
    pub(crate) fn merge_into(&self, document: &mut Value) {
        if let Some(existing) = document["definitions"].as_object_mut() {
            let renames = self.new_names(existing);
            for (name, definition) in &self.definitions {
                let mut definition = definition.clone();
                rename_references(&mut definition, &renames);
                existing.entry(renames.get(name).unwrap_or(name)).or_insert(definition);
            }
            let mut paths = Value::Object(self.paths.clone());
            rename_references(&mut paths, &renames);
            if let (Some(all_paths), Value::Object(paths)) = (document["paths"].as_object_mut(), paths) {
                all_paths.extend(paths);
            }
        }
    }

    /// Returns new names for the definitions that conflict with an existing definition of the same name. A definition
    /// also conflicts if it is identical but refers to a renamed definition.
    fn new_names(&self, existing: &Map) -> BTreeMap<String, String> {
        let mut renames = BTreeMap::new();
        loop {
            let is_conflicting = |(name, definition): &(&String, &Value)| {
                let uses_renamed = || referenced_definitions(definition).iter().any(|used| renames.contains_key(used));
                let existing_definition = existing.get(name);
                !renames.contains_key(*name)
                    && existing_definition.is_some_and(|other| other != *definition || uses_renamed())
            };
            let conflicts: Vec<&String> =
                self.definitions.iter().filter(is_conflicting).map(|(name, _)| name).collect();
            if conflicts.is_empty() {
                return renames;
            }
            for name in conflicts {
                let is_free =
                    |new_name: &String| !existing.contains_key(new_name) && !self.definitions.contains_key(new_name);
                let new_name = (2..).map(|number: u32| format!("{name}_v{number}")).find(is_free);
                renames.insert(name.clone(), new_name.unwrap_or_default());
            }
        }
    }

    /// Converts the document to OpenAPI v3.
    pub(crate) fn to_v3(&self) -> Value {
        let convert = |value: &Value| {
            let mut value = value.clone();
            for_each_reference(&mut value, &mut |reference| {
                if let Some(name) = reference.strip_prefix(V2_PREFIX) {
                    *reference = format!("{V3_PREFIX}{name}");
                }
            });
            value
        };
        let mut paths = convert(&Value::Object(self.paths.clone()));
        for item in paths.as_object_mut().into_iter().flat_map(|paths| paths.values_mut()) {
            item.as_object_mut().into_iter().for_each(convert_path_item);
        }
        let info = json!({"title": "Kubernetes", "version": "unversioned"});
        let schemas = convert(&Value::Object(self.definitions.clone()));
        json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}})
    }
}

fn convert_path_item(item: &mut Map) {
    for (key, value) in item.iter_mut() {
        match value {
            Value::Array(parameters) if key == "parameters" => parameters.iter_mut().for_each(convert_parameter),
            Value::Object(operation) => convert_operation(operation),
            _ => {}
        }
    }
}

fn convert_operation(operation: &mut Map) {
    operation.remove("schemes");
    let (consumes, produces) = (media_types(operation.remove("consumes")), media_types(operation.remove("produces")));
    let content = |media_types: &[String], schema: &Value| -> Value {
        media_types.iter().map(|media| (media.clone(), json!({"schema": schema}))).collect::<Map>().into()
    };
    if let Some(Value::Array(parameters)) = operation.get_mut("parameters") {
        let (bodies, mut others): (Vec<_>, Vec<_>) = mem::take(parameters).into_iter().partition(|p| p["in"] == "body");
        others.iter_mut().for_each(convert_parameter);
        *parameters = others;
        if let Some(body) = bodies.first() {
            let required = body["required"] == true;
            let body = json!({"content": content(&consumes, &body["schema"]), "required": required});
            operation.insert("requestBody".into(), body);
        }
    }
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flat_map(|responses| responses.values_mut()) {
        if let Some(schema) = response.as_object_mut().and_then(|response| response.remove("schema")) {
            response["content"] = content(&produces, &schema);
        }
    }
}

fn media_types(types: Option<Value>) -> Vec<String> {
    let types: Vec<String> = types.and_then(|types| kybern_json::from_value(types).ok()).unwrap_or_default();
    if types.is_empty() { vec!["*/*".into()] } else { types }
}

/// Converts a parameter to OpenAPI v3, where the keys that describe its value are nested under `schema`.
fn convert_parameter(parameter: &mut Value) {
    let Some(parameter) = parameter.as_object_mut() else { return };
    let is_parameter_key =
        |key: &str| matches!(key, "name" | "in" | "description" | "required" | "allowEmptyValue" | "$ref");
    let keys: Vec<String> = parameter.keys().filter(|key| !is_parameter_key(key)).cloned().collect();
    let schema: Map = keys.into_iter().filter_map(|key| parameter.remove_entry(&key)).collect();
    if !schema.is_empty() {
        parameter.insert("schema".into(), schema.into());
    }
}

/// Returns the names of the definitions that a part of a document uses.
fn referenced_definitions(part: &Value) -> BTreeSet<String> {
    let definition_name = |text: &str| text.strip_prefix(V2_PREFIX).map(str::to_owned);
    match part {
        Value::Object(map) => {
            let direct = map.get("$ref").and_then(Value::as_str).and_then(definition_name);
            direct.into_iter().chain(map.values().flat_map(referenced_definitions)).collect()
        }
        Value::Array(items) => items.iter().flat_map(referenced_definitions).collect(),
        _ => BTreeSet::new(),
    }
}

fn for_each_reference(part: &mut Value, update: &mut impl FnMut(&mut String)) {
    match part {
        Value::Object(map) => {
            if let Some(Value::String(reference)) = map.get_mut("$ref") {
                update(reference);
            }
            map.values_mut().for_each(|value| for_each_reference(value, update));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_reference(item, update)),
        _ => {}
    }
}

fn rename_references(part: &mut Value, renames: &BTreeMap<String, String>) {
    if renames.is_empty() {
        return;
    }
    for_each_reference(part, &mut |reference| {
        if let Some(new_name) = reference.strip_prefix(V2_PREFIX).and_then(|name| renames.get(name)) {
            *reference = format!("{V2_PREFIX}{new_name}");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "/apis/a.b/v1/things";

    fn spec() -> RemoteSpec {
        let reference = |name: &str| json!({"$ref": format!("#/definitions/{name}")});
        let operation = json!({"consumes": ["application/json"], "parameters": [
                {"name": "body", "in": "body", "required": true, "schema": reference("Thing")},
                {"name": "dryRun", "in": "query", "type": "string"}],
            "responses": {"201": {"description": "Created", "schema": reference("Thing")}}});
        let document = json!({
            "paths": {PATH: {"post": operation}, "/apis/a.b/v10/things": {}, "/healthz": {}},
            "definitions": {
                "Thing": {"properties": {"metadata": reference("Meta"), "part": reference("Part")}},
                "Part": {"properties": {"metadata": reference("Meta")}},
                "Meta": {"type": "object"}, "Unused": {}},
        });
        RemoteSpec::read(document.to_string().as_bytes(), "/apis/a.b/v1").unwrap()
    }

    #[test]
    fn only_paths_and_definitions_of_the_group_version_are_merged() {
        let mut document = json!({"paths": {"/x": {}}, "definitions": {"Meta": {"type": "object"}}});
        spec().merge_into(&mut document);
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(&document["paths"]), [PATH, "/x"]);
        assert_eq!(keys(&document["definitions"]), ["Meta", "Part", "Thing"]);
    }

    #[test]
    fn conflicting_definitions_and_their_referrers_are_renamed() {
        let part = json!({"properties": {"metadata": {"$ref": "#/definitions/Meta"}}});
        let mut document = json!({"paths": {}, "definitions": {"Meta": {"type": "string"}, "Part": part}});
        spec().merge_into(&mut document);
        let definitions = &document["definitions"];
        assert_eq!(
            (&definitions["Meta"]["type"], &definitions["Meta_v2"]["type"]),
            (&json!("string"), &json!("object"))
        );
        assert_eq!(definitions["Thing"]["properties"]["part"]["$ref"], "#/definitions/Part_v2");
        assert_eq!(definitions["Part_v2"]["properties"]["metadata"]["$ref"], "#/definitions/Meta_v2");
    }

    #[test]
    fn openapi_v2_is_converted_to_v3() {
        let document = spec().to_v3();
        let post = &document["paths"][PATH]["post"];
        let thing = json!({"schema": {"$ref": "#/components/schemas/Thing"}});
        assert_eq!(post["requestBody"], json!({"required": true, "content": {"application/json": thing}}));
        assert_eq!(post["parameters"], json!([{"name": "dryRun", "in": "query", "schema": {"type": "string"}}]));
        assert_eq!(post["responses"]["201"]["content"], json!({"*/*": thing}));
        assert!(document["components"]["schemas"]["Part"].is_object());
    }
}
