//! Turns an OpenAPI v2 document into the compact schema table of `kybern-api`.
//!
//! The table keeps only the structure: field names, types, formats, list and map types, patch strategies, and the
//! defaults of fields that serve as list keys. It includes only the definitions that are reachable from generally
//! available versions.
//!
//! Each definition starts with a line `=NAME [atomic] [open] [gvk:GROUP/VERSION/KIND]`, where `open` means that it can
//! hold any JSON. One line per field follows:
//! ` NAME TYPE [!] [la|ls|lm:KEY,KEY] [ma|mg] [ps:STRATEGY,..] [pk:KEY] [d:DEFAULT]`.
//! `!` marks a required field. `la`, `ls` and `lm` are the list types atomic, set and map; `ma` and `mg` are the map
//! types atomic and granular; `ps` is the patch strategy and `pk` the patch merge key.
//! TYPE is `s` string, `i` int32, `l` int64, `n` number, `b` boolean, `y` bytes, `q` quantity, `t` time,
//! `u` micro time, `x` int or string, `*` anything, `@NAME` a definition, `[T` a list, `{T` a map.
//! The line of a definition or field that Kubernetes added after 1.36 ends with `since:MINOR`.

use anyhow::{Context, Result};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// Definitions that the schema table treats as scalars (or free-form values).
const SCALARS: &[(&str, &str)] = &[
    ("io.k8s.apimachinery.pkg.api.resource.Quantity", "q"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.Time", "t"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime", "u"),
    ("io.k8s.apimachinery.pkg.util.intstr.IntOrString", "x"),
];

/// Defaults for fields that are keys in a list of type `map`, as (definition, field, default). If an item lacks the
/// field, the default serves as its key.
const KEY_DEFAULTS: &[(&str, &str, &str)] = &[
    ("io.k8s.api.apps.v1.DaemonSetCondition", "type", ""),
    ("io.k8s.api.apps.v1.DeploymentCondition", "type", ""),
    ("io.k8s.api.apps.v1.ReplicaSetCondition", "type", ""),
    ("io.k8s.api.apps.v1.StatefulSetCondition", "type", ""),
    ("io.k8s.api.core.v1.ContainerPort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.ServicePort", "protocol", "TCP"),
    ("io.k8s.api.core.v1.LocalObjectReference", "name", ""),
];

/// Returns the table for an OpenAPI document.
pub(super) fn generate(openapi: &str) -> Result<String> {
    let document: Value = serde_json::from_str(openapi).context("parsing the OpenAPI document")?;
    let definitions = document["definitions"].as_object().context("the OpenAPI document has no definitions")?;
    let mut text = String::new();
    for name in reachable_definitions(definitions) {
        if SCALARS.iter().all(|(n, _)| *n != name) {
            write_definition(&mut text, &name, &definitions[&name])?;
        }
    }
    Ok(text)
}

/// Returns the generally available definitions, and all definitions that they refer to, directly or indirectly.
fn reachable_definitions(definitions: &Map<String, Value>) -> BTreeSet<String> {
    let is_stable = |name: &str| {
        let version = name.rsplit('.').nth(1).unwrap_or_default();
        !version.contains("alpha") && !version.contains("beta")
    };
    let mut visited = BTreeSet::new();
    let mut worklist: Vec<String> = definitions.keys().filter(|n| is_stable(n)).cloned().collect();
    while let Some(name) = worklist.pop() {
        if let Some(schema) = definitions.get(&name).filter(|_| !visited.contains(&name)) {
            collect_refs(schema, &mut worklist);
            visited.insert(name);
        }
    }
    visited
}

fn collect_refs(schema: &Value, references: &mut Vec<String>) {
    match schema {
        Value::Object(map) => {
            if let Some(Value::String(target)) = map.get("$ref") {
                references.push(target.trim_start_matches("#/definitions/").to_owned());
            }
            map.values().for_each(|v| collect_refs(v, references));
        }
        Value::Array(items) => items.iter().for_each(|v| collect_refs(v, references)),
        _ => {}
    }
}

fn write_definition(text: &mut String, name: &str, schema: &Value) -> Result<()> {
    write!(text, "={name}")?;
    if schema["x-kubernetes-map-type"] == "atomic" {
        text.push_str(" atomic");
    }
    let no_fields = Map::new();
    let fields = schema["properties"].as_object().unwrap_or(&no_fields);
    // Most definitions without fields are empty objects (`allNamespaces: {}`); a few are free-form.
    if fields.is_empty() && is_free_form(name) {
        text.push_str(" open");
    }
    if let Some([gvk]) = schema["x-kubernetes-group-version-kind"].as_array().map(Vec::as_slice) {
        let part = |k: &str| gvk[k].as_str().unwrap_or_default();
        write!(text, " gvk:{}/{}/{}", part("group"), part("version"), part("kind"))?;
    }
    text.push('\n');
    let required: BTreeSet<&str> =
        schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let sorted_fields: BTreeMap<_, _> = fields.iter().collect();
    for (field, schema) in sorted_fields {
        write!(text, " {field} {}", type_code(schema))?;
        if required.contains(field.as_str()) {
            text.push_str(" !");
        }
        write_merge_rules(text, schema)?;
        if let Some((.., default)) =
            KEY_DEFAULTS.iter().find(|(definition, key_field, _)| *definition == name && key_field == field)
        {
            write!(text, " d:{default}")?;
        }
        text.push('\n');
    }
    Ok(())
}

fn is_free_form(name: &str) -> bool {
    const FREE_FORM_TYPES: &[&str] = &[
        "FieldsV1",
        "RawExtension",
        "JSON",
        "JSONSchemaPropsOrArray",
        "JSONSchemaPropsOrBool",
        "JSONSchemaPropsOrStringArray",
        "Patch",
    ];
    name.rsplit('.').next().is_some_and(|last| FREE_FORM_TYPES.contains(&last))
}

fn type_code(schema: &Value) -> String {
    if let Some(target) = schema["$ref"].as_str() {
        let target = target.trim_start_matches("#/definitions/");
        return match SCALARS.iter().find(|(n, _)| *n == target) {
            Some((_, letter)) => (*letter).to_owned(),
            None => format!("@{target}"),
        };
    }
    match (schema["type"].as_str(), schema["format"].as_str()) {
        (Some("string"), Some("byte")) => "y".into(),
        (Some("string"), Some("date-time")) => "t".into(),
        (Some("string"), Some("int-or-string")) => "x".into(),
        (Some("string"), _) => "s".into(),
        (Some("integer"), Some("int32")) => "i".into(),
        (Some("integer"), _) => "l".into(),
        (Some("number"), _) => "n".into(),
        (Some("boolean"), _) => "b".into(),
        (Some("array"), _) => format!("[{}", type_code(&schema["items"])),
        (Some("object"), _) if schema["additionalProperties"].is_object() => {
            format!("{{{}", type_code(&schema["additionalProperties"]))
        }
        _ => "*".into(),
    }
}

fn write_merge_rules(text: &mut String, schema: &Value) -> Result<()> {
    match schema["x-kubernetes-list-type"].as_str() {
        Some("atomic") => text.push_str(" la"),
        Some("set") => text.push_str(" ls"),
        Some("map") => {
            let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten().filter_map(Value::as_str);
            write!(text, " lm:{}", keys.collect::<Vec<_>>().join(","))?;
        }
        _ => {}
    }
    match schema["x-kubernetes-map-type"].as_str() {
        Some("atomic") => text.push_str(" ma"),
        Some("granular") => text.push_str(" mg"),
        _ => {}
    }
    if let Some(strategy) = schema["x-kubernetes-patch-strategy"].as_str() {
        write!(text, " ps:{strategy}")?;
    }
    if let Some(key) = schema["x-kubernetes-patch-merge-key"].as_str() {
        write!(text, " pk:{key}")?;
    }
    Ok(())
}
