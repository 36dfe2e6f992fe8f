//! Compares the kinds and fields that Kubernetes added after 1.36 with `fields.txt`, which describes its own format.

use super::table::{SINCE, Table};
use super::{FIELDS, rows};
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};

/// A new kind, or a new field of an older definition.
struct Addition<'a> {
    noun: &'static str,
    /// The name in `fields.txt`.
    name: String,
    /// The definition of the kind, or of the objects in the field.
    definition: Option<&'a str>,
}

/// Reports the additions that are not listed, and the implemented ones that their tests do not mention.
pub(super) fn open_tasks(
    schema: &Table,
    list: &str,
    read_test: &dyn Fn(&str) -> Result<String>,
) -> Result<Vec<String>> {
    let listed: BTreeMap<&str, Vec<&str>> = rows(list).map(|row| (row[0], row)).collect();
    let mut tasks = Vec::new();
    for Addition { noun, name, definition } in additions(schema) {
        match listed.get(name.as_str()).map(Vec::as_slice) {
            Some([_, "dropped" | "ignored" | "unserved", ..]) => {}
            Some([_, "implemented", files @ ..]) => {
                let tests = files.iter().copied().map(read_test).collect::<Result<Vec<_>>>()?.join("\n");
                let words: BTreeSet<&str> = tests.split(|c: char| !c.is_alphanumeric()).collect();
                let mut names = inner_fields(schema, definition, &|field| listed.contains_key(field));
                names.insert(name.clone());
                names.retain(|name| !words.contains(name.rsplit('.').next().unwrap_or_default()));
                tasks.extend(names.iter().map(|untested| format!("{noun} {name}: no listed test mentions {untested}")));
            }
            _ => tasks.push(format!("{noun} {name}: list it as implemented or unsupported in {FIELDS}")),
        }
    }
    Ok(tasks)
}

fn additions(schema: &Table) -> Vec<Addition<'_>> {
    let mut found = Vec::new();
    for (name, definition) in &schema.0 {
        let is_kind = definition.header.contains(" gvk:") && !name.ends_with("List");
        if is_kind && definition.header.contains(SINCE) {
            found.push(Addition { noun: "kind", name: short_name(name).to_owned(), definition: Some(name.as_str()) });
        }
        for (field, line) in definition.fields.iter().filter(|(_, line)| line.contains(SINCE)) {
            let name = format!("{}.{field}", short_name(name));
            found.push(Addition { noun: "field", name, definition: referenced_definition(line) });
        }
    }
    found
}

/// Returns the fields of a new definition and of the new definitions inside it, except for those that are listed.
fn inner_fields<'a>(schema: &'a Table, root: Option<&'a str>, is_listed: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
    let (mut worklist, mut found) = (Vec::from_iter(root), BTreeSet::new());
    while let Some(name) = worklist.pop() {
        let Some(definition) = schema.0.get(name).filter(|d| d.header.contains(SINCE)) else { continue };
        for (field, line) in &definition.fields {
            let full_name = format!("{}.{field}", short_name(name));
            let is_type_meta = matches!(field.as_str(), "apiVersion" | "kind");
            if !is_type_meta && !is_listed(&full_name) && found.insert(full_name) {
                worklist.extend(referenced_definition(line));
            }
        }
    }
    found
}

fn referenced_definition(field_line: &str) -> Option<&str> {
    field_line.split_once('@')?.1.split(' ').next()
}

fn short_name(definition: &str) -> &str {
    definition.trim_start_matches("io.k8s.api.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(list: &str, test: &str) -> Vec<String> {
        let schema = "=v1.Gizmo gvk:/v1/Gizmo since:38\n kind s\n spec @v1.Spec\n=v1.Spec since:38\n size i\n\
            =v1.Pod gvk:/v1/Pod\n new s since:38\n old s\n";
        open_tasks(&Table::parse(schema), list, &|_| Ok(test.to_owned())).unwrap()
    }

    #[test]
    fn unlisted_kinds_and_fields_are_reported() {
        let found = tasks("", "");
        let subjects: Vec<_> = found.iter().filter_map(|task| task.split(':').next()).collect();
        assert_eq!(subjects, ["kind v1.Gizmo", "field v1.Pod.new"]);
    }

    #[test]
    fn each_field_of_an_implemented_kind_needs_a_test_or_a_line_of_its_own() {
        let list = "v1.Gizmo implemented test.rs\nv1.Pod.new dropped Gate\n";
        assert_eq!(tasks(list, "Gizmo spec.sizes"), ["kind v1.Gizmo: no listed test mentions v1.Spec.size"]);
        assert!(tasks(list, "Gizmo spec.size").is_empty());
        assert!(tasks(&format!("{list}v1.Spec.size dropped Gate\n"), "Gizmo spec").is_empty());
    }
}
