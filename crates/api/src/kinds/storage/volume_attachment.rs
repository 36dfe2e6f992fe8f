//! VolumeAttachment: a volume attached to a node.

use super::validation;
use crate::kind::{CLIENT_WRITABLE_METADATA, Causes, Context, KindDef, Strategy};
use crate::kinds::builder::{KindDefBuilder, age, field, name, text};
use crate::meta::names;
use crate::tree;
use crate::validate::field::IMMUTABLE;
use crate::validate::{Field, GoStruct, GoType};
use kybern_json::Value;

pub(super) fn kind_def() -> KindDef {
    KindDefBuilder::new("storage.k8s.io", "v1", "VolumeAttachment", "volumeattachments")
        .cluster_scoped()
        .status()
        .requires_resource_version()
        .columns([
            name(),
            text("Attacher", "spec.attacher").with_format("name"),
            text("PV", "spec.source.persistentVolumeName"),
            text("Node", "spec.nodeName"),
            field("Attached", "boolean", "status.attached", false),
            age(),
        ])
        .strategy(&VolumeAttachment)
        .build()
}

struct VolumeAttachment;

const SPEC_STRUCT: GoStruct = GoStruct(&[
    ("attacher", "Attacher", GoType::Text),
    ("source", "Source", GoType::Struct(&SOURCE_STRUCT)),
    ("nodeName", "NodeName", GoType::Text),
]);
const SOURCE_STRUCT: GoStruct = GoStruct(&[
    ("persistentVolumeName", "PersistentVolumeName", GoType::Nullable),
    ("inlineVolumeSpec", "InlineVolumeSpec", GoType::Nullable),
]);

impl Strategy for VolumeAttachment {
    fn metadata_kept_by_status(&self) -> &'static [&'static str] {
        &CLIENT_WRITABLE_METADATA
    }
    fn tracks_generation(&self, _def: &KindDef) -> bool {
        false
    }
    fn prepare(&self, _ctx: &Context<'_>, obj: &mut Value, old: Option<&Value>) {
        if old.is_none()
            && let Some(status) = tree::object_or_insert(obj, "status")
        {
            tree::set_if_absent(status, "attached", false);
        }
    }
    fn validate(&self, _ctx: &Context<'_>, obj: &Value, old: Option<&Value>, out: &mut Causes) {
        let root = Field::root(obj);
        let spec = root.field("spec");
        match old {
            Some(old) if tree::at(old, "spec") != Some(spec.value) => spec.invalid_struct(&SPEC_STRUCT, IMMUTABLE, out),
            Some(_) => {}
            None => validate_spec(&spec, out),
        }
    }
    fn returns_deleted_object(&self) -> bool {
        true
    }
}

/// Requires an attacher, a node, and exactly one volume, which is either named or specified inline.
fn validate_spec(spec: &Field<'_, '_>, out: &mut Causes) {
    validation::validate_driver_name(&spec.field("attacher"), out);
    let source = spec.field("source");
    let (inline, name) = (source.field("inlineVolumeSpec"), source.field("persistentVolumeName"));
    let message = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (inline.is_present(), name.is_present()) {
        (false, false) => source.required(message, out),
        (true, true) => source.forbidden(message, out),
        (false, true) if !name.is_set() => name.required("must specify non empty persistentVolumeName", out),
        (false, true) => name.invalid_each(names::subdomain(name.text()), out),
        (true, false) => {}
    }
    let node = spec.field("nodeName");
    for problem in names::subdomain(node.text()) {
        node.invalid_value(&node.text().into(), &problem, out);
    }
}
