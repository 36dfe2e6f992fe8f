//! The annotation in which `kubectl apply` stores the configuration that it last applied client-side. The server uses
//! it to migrate objects to server-side apply.
//!
//! kubectl merges its client-side and server-side field managers only after its first server-side apply. Until then it
//! would conflict with itself, so that first apply may take over the fields that kubectl applied client-side, unless
//! another manager has changed them since.

use crate::managed_fields::{self, FieldSet, FieldTree, OwnershipScope, WriterInfo};
use kybern_api::codec::{self, FieldValidation};
use kybern_api::kind::KindDef;
use kybern_api::meta::ANNOTATIONS_BYTES_MAX;
use kybern_api::schema::SchemaNode;
use kybern_json::Value;

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns true if the writer is kubectl's default field manager. Any other manager name opts out of the migration to
/// server-side apply.
pub(super) fn is_kubectl_apply(writer: &WriterInfo<'_>) -> bool {
    writer.manager == "kubectl" && writer.subresource.is_empty()
}

/// Returns the fields that kubectl applied client-side and that have not changed since. Returns None if there was no
/// client-side apply, or if it used another API version.
pub(super) fn unchanged_fields(
    def: &KindDef,
    node: &SchemaNode,
    live: Option<&Value>,
    writer: &WriterInfo<'_>,
) -> Option<FieldSet> {
    let live = live.filter(|_| is_kubectl_apply(writer))?;
    let text = live["metadata"]["annotations"][ANNOTATION].as_str()?;
    let served = def.served.iter().find(|s| def.api_version(s) == writer.api_version)?;
    let last_applied = codec::decode_apply_config(text.as_bytes(), def, served, FieldValidation::Ignore).ok()?.tree;
    let scope = OwnershipScope::of(def, writer.subresource);
    let mut fields = managed_fields::claimed_fields(node, &last_applied, scope);
    let later_changes = managed_fields::changes(node, Some(&last_applied), live, scope);
    fields.subtract(&FieldTree::of(&later_changes.all_fields()));
    Some(fields)
}

/// Updates the annotation if it exists, so that the next client-side apply removes the right fields. Removes the
/// annotation if the update would exceed the size limit for annotations.
pub(super) fn update_annotation(def: &KindDef, writer: &WriterInfo<'_>, mut config: Value, merged: &mut Value) {
    let annotations = merged.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let Some(annotations) = annotations.filter(|a| a.get(ANNOTATION).is_some_and(|text| text != "")) else { return };
    if let Some(Value::Object(config_annotations)) = config.pointer_mut("/metadata/annotations") {
        config_annotations.remove(ANNOTATION);
    }
    config["kind"] = def.kind.as_str().into();
    config["apiVersion"] = writer.api_version.into();
    annotations.insert(ANNOTATION.to_owned(), format!("{config}\n").into());
    let size: usize = annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if size > ANNOTATIONS_BYTES_MAX {
        annotations.remove(ANNOTATION);
    }
}
