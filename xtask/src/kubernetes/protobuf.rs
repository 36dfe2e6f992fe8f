//! Generates `kybern-api`'s table of protobuf field numbers for the definitions in the schema table. The numbers come
//! from the struct tags of Kubernetes' Go types.
//!
//! The schema table describes the types; this table only describes their wire encoding. Each message starts with a line
//! `=NAME`, followed by one line per field:
//! - ` NUMBER NAME [w] [z] [a]`: the field NAME of the definition. `w`: a list that is wrapped in a
//!   separate message, as field 1. `z`: a zero value means that the field is absent (it is not a pointer,
//!   and JSON leaves it out when empty). `a`: JSON always has the field, even when it is zero (it is not a
//!   pointer, and its tag or type does not let the encoder leave it out).
//! - ` NUMBER >MESSAGE`: a message whose fields belong to the same object in JSON.
//! - ` NUMBER =TYPE`: the message is a free-form value, and this is one of its representations; `*` is
//!   JSON text, other types are written as in the schema table.

use super::table::{Definition, Table};
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

/// Each repository's directory, and the prefix that the names of its definitions have in the schema table.
const REPOSITORIES: &[(&str, &str)] = &[
    ("api", "io.k8s.api"),
    ("apimachinery", "io.k8s.apimachinery"),
    ("apiextensions-apiserver", "io.k8s.apiextensions-apiserver"),
    ("kube-aggregator", "io.k8s.kube-aggregator"),
];

/// A field of a Go struct with a protobuf tag.
struct TaggedField {
    number: u32,
    /// The field's name in JSON, or `None` if JSON omits the field (`-`, or no tag).
    json_name: Option<String>,
    go_type: String,
    inline: bool,
    omit_empty: bool,
    omit_zero: bool,
}

#[derive(Default)]
struct GoTypes {
    structs: BTreeMap<String, Vec<TaggedField>>,
    /// Named Go slice types that protobuf wraps in a message of their own.
    wrapped_slices: BTreeSet<String>,
}

/// Returns the protobuf table for the Go code in `sources`, which contains the [`REPOSITORIES`].
pub(super) fn generate(sources: &Path, schema: &Table) -> Result<String> {
    let mut go_types = GoTypes::default();
    for (directory, package) in REPOSITORIES {
        go_types.read_directory(&sources.join(directory), package)?;
    }
    let mut table = String::new();
    for (name, message) in messages(schema, &go_types)? {
        writeln!(table, "={name}\n{message}")?;
    }
    Ok(table)
}

impl GoTypes {
    fn read_directory(&mut self, directory: &Path, package: &str) -> Result<()> {
        let entries = std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))?;
        for entry in entries {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if path.is_dir() {
                self.read_directory(&path, &format!("{package}.{name}"))?;
            } else if name.ends_with(".go") && !name.ends_with("_test.go") && !name.starts_with("generated") {
                self.read_file(&std::fs::read_to_string(&path)?, package)?;
            }
        }
        Ok(())
    }

    fn read_file(&mut self, text: &str, package: &str) -> Result<()> {
        let mut current_struct: Option<(String, Vec<TaggedField>)> = None;
        let mut is_nullable = false;
        for line in text.lines() {
            if let Some(declaration) = line.strip_prefix("type ") {
                let mut words = declaration.split_whitespace();
                let name = format!("{package}.{}", words.next().unwrap_or_default());
                let underlying_type = words.next().unwrap_or_default();
                if std::mem::take(&mut is_nullable) && underlying_type.starts_with("[]") {
                    self.wrapped_slices.insert(name);
                } else if underlying_type == "struct" {
                    current_struct = Some((name, Vec::new()));
                }
            } else if line == "}" {
                self.structs.extend(current_struct.take().filter(|(_, fields)| !fields.is_empty()));
            } else if line.contains("+protobuf.nullable=true") {
                is_nullable = true;
            } else if let Some((_, fields)) = &mut current_struct {
                fields.extend(parse_field(line).with_context(|| format!("{package}: {line}"))?);
            }
        }
        Ok(())
    }
}

/// Parses one line in the body of a Go struct. Returns `None` if the line has no protobuf tag.
fn parse_field(line: &str) -> Result<Option<TaggedField>> {
    let Some((declaration, tags)) = line.trim().split_once('`').filter(|(d, _)| !d.starts_with("//")) else {
        return Ok(None);
    };
    let tag = |key: &str| tags.split_once(&format!("{key}:\"")).and_then(|(_, rest)| rest.split('"').next());
    let Some(protobuf) = tag("protobuf").filter(|t| *t != "-") else {
        return Ok(None);
    };
    let number = protobuf.split(',').nth(1).context("the protobuf tag has no field number")?.parse()?;
    let json = tag("json").unwrap_or("-");
    let (name, options) = json.split_once(',').unwrap_or((json, ""));
    Ok(Some(TaggedField {
        number,
        json_name: Some(name).filter(|n| !matches!(*n, "-" | "")).map(str::to_owned),
        go_type: declaration.split_whitespace().last().unwrap_or_default().to_owned(),
        inline: matches!(json, "" | ",inline"),
        omit_empty: options.contains("omitempty"),
        omit_zero: options.contains("omitzero"),
    }))
}

/// Returns the field lines of each protobuf message, by name. There is a message for each definition, and for each
/// struct that is inlined in one.
fn messages(schema: &Table, go_types: &GoTypes) -> Result<BTreeMap<String, String>> {
    let mut messages = BTreeMap::new();
    let mut worklist: Vec<(String, &str)> = schema.0.keys().map(|name| (name.clone(), name.as_str())).collect();
    while let Some((name, definition)) = worklist.pop() {
        if messages.contains_key(&name) {
            continue;
        }
        if let Some(fields) = go_types.structs.get(&name) {
            let package = name.rsplit_once('.').map_or("", |(package, _)| package);
            let mut lines = BTreeMap::new();
            for field in fields {
                if field.inline {
                    let inlined_type = format!("{package}.{}", field.go_type);
                    lines.insert(field.number, format!(">{inlined_type}"));
                    worklist.push((inlined_type, definition));
                } else if let Some(line) = field_line(field, package, &schema.0[definition], go_types)? {
                    lines.insert(field.number, line);
                }
            }
            let text: Vec<String> = lines.iter().map(|(number, line)| format!(" {number} {line}")).collect();
            messages.insert(name, text.join("\n"));
        }
    }
    Ok(messages)
}

/// Returns the part of a field's line that follows its number, or `None` if the definition does not have the field.
fn field_line(
    field: &TaggedField,
    package: &str,
    definition: &Definition,
    go_types: &GoTypes,
) -> Result<Option<String>> {
    let Some(name) = &field.json_name else {
        return free_form_field(&field.go_type, package).map(Some);
    };
    let Some(type_code) = definition.field_type(name) else {
        return Ok(None);
    };
    let mut line = name.clone();
    let element = field.go_type.trim_start_matches("map[string]").trim_start_matches('*');
    if go_types.wrapped_slices.contains(&format!("{package}.{element}")) {
        line.push_str(" w");
    } else if !field.go_type.starts_with('*') {
        // `omitempty` never omits a struct. These type codes from the schema table are structs in Go: another
        // definition, a quantity, an int-or-string, a time and a micro time.
        let is_struct = type_code.starts_with(['@', 'q', 'x', 't', 'u']);
        let is_always_in_json = if is_struct { !field.omit_zero } else { !field.omit_empty };
        if is_always_in_json {
            line.push_str(" a");
        } else if field.omit_empty && matches!(type_code, "s" | "i" | "l" | "n" | "b" | "y") {
            line.push_str(" z");
        }
    }
    Ok(Some(line))
}

/// Returns the line for a field of a union type, whose JSON is the value of whichever field is set.
fn free_form_field(go_type: &str, package: &str) -> Result<String> {
    Ok(match go_type {
        "[]byte" => "=*".to_owned(),
        "bool" => "=b".to_owned(),
        "[]string" => "=[s".to_owned(),
        _ => match (go_type.strip_prefix('*'), go_type.strip_prefix("[]")) {
            (Some(name), _) => format!("=@{package}.{name}"),
            (_, Some(name)) => format!("=[@{package}.{name}"),
            _ => bail!("{package}: {go_type} cannot represent a free-form value"),
        },
    })
}
