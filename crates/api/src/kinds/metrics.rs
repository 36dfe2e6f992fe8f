//! Kinds in the metrics API, which report the current resource usage of nodes and pods. They are served only if metrics
//! are enabled, and they are never stored, so they are not in the table of built-in kinds.

use crate::kind::KindDef;
use crate::kinds::builder::{KindDefBuilder, age, name};
use crate::schema::{self, Definition, DefinitionRef, Field, GroupVersionKind, SchemaNode, Type};
use std::sync::Arc;

/// The API group.
pub const GROUP: &str = "metrics.k8s.io";
const VERSION: &str = "v1beta1";
const VERBS: [&str; 2] = ["get", "list"];

/// Returns the definitions of NodeMetrics and PodMetrics.
pub fn defs() -> Vec<KindDef> {
    let nodes = KindDefBuilder::new(GROUP, VERSION, "NodeMetrics", "nodes").cluster_scoped();
    let pods = KindDefBuilder::new(GROUP, VERSION, "PodMetrics", "pods");
    [nodes, pods].map(|def| def.verbs(&VERBS).columns([name(), age()]).build()).into()
}

const PACKAGE: &str = "io.k8s.api.metrics.v1beta1.";
const OBJECT_META: &str = "@io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "@io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

/// The fields of a schema definition as (name, type), sorted by name. Types use the notation of the built-in schema
/// table: `s` is a string, `t` a timestamp, `{q` a map of quantities, and `@NAME` another definition. A type that names
/// an entry in `DEFINITIONS`, such as `NodeMetrics`, means a list of those objects.
type FieldTypes = &'static [(&'static str, &'static str)];

const DEFINITIONS: [(&str, FieldTypes); 5] = [
    ("ContainerMetrics", &[("name", "s"), ("usage", "{q")]),
    (
        "NodeMetrics",
        &[
            ("apiVersion", "s"),
            ("kind", "s"),
            ("metadata", OBJECT_META),
            ("timestamp", "t"),
            ("usage", "{q"),
            ("window", "s"),
        ],
    ),
    ("NodeMetricsList", &[("apiVersion", "s"), ("items", "NodeMetrics"), ("kind", "s"), ("metadata", LIST_META)]),
    (
        "PodMetrics",
        &[
            ("apiVersion", "s"),
            ("containers", "ContainerMetrics"),
            ("kind", "s"),
            ("metadata", OBJECT_META),
            ("timestamp", "t"),
            ("window", "s"),
        ],
    ),
    ("PodMetricsList", &[("apiVersion", "s"), ("items", "PodMetrics"), ("kind", "s"), ("metadata", LIST_META)]),
];

/// Returns the schema definition with this full name if it belongs to the metrics group. The built-in schema table does
/// not contain these definitions.
pub fn definition(name: &str) -> Option<Definition> {
    let kind = name.strip_prefix(PACKAGE)?;
    let (_, field_types) = DEFINITIONS.iter().find(|(short_name, _)| *short_name == kind)?;
    let field = |(name, notation): &(&str, &str)| Field {
        name: (*name).into(),
        node: SchemaNode::from_type(parse_type(notation)),
        required: false,
    };
    let gvk = || GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.into() };
    Some(Definition {
        name: name.into(),
        fields: field_types.iter().map(field).collect(),
        atomic: false,
        free_form: false,
        omit_empty: true,
        gvk: field_types.iter().any(|(name, _)| *name == "kind").then(gvk),
    })
}

fn parse_type(notation: &str) -> Type {
    match definition(&format!("{PACKAGE}{notation}")) {
        Some(item) => Type::List(Box::new(SchemaNode::from_type(Type::Object(DefinitionRef::Custom(Arc::new(item)))))),
        None => schema::parse_type(notation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_kinds_are_read_only_and_not_in_the_built_in_table() {
        for def in defs() {
            assert_eq!(def.verbs, VERBS, "{}", def.kind);
            assert!(crate::kinds::find(GROUP, &def.plural).is_none(), "{}", def.kind);
        }
    }
}
