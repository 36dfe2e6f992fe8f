//! Drops the fields that an older server would lose on its next update, while the feature level holds them back.
//!
//! This follows Kubernetes' rule for a disabled feature gate: a field is dropped unless the stored object already uses
//! it. A manifest that the older release accepted therefore still applies. In addition, the client gets a warning.

use crate::registry::writer::{ObjectWriter, StoredObject};
use crate::storage::api_gate::held_back_reason;
use kybern_api::error::Status;
use kybern_api::kind::{Causes, KindDef};
use kybern_api::schema::{self, SchemaNode};
use kybern_api::tree;
use kybern_api::validate::Field;
use kybern_json::{Map, Value};
use std::collections::HashSet;
use std::sync::LazyLock;

/// The name of a definition, and the name of one of its fields.
type FieldId<'a> = (&'a str, &'a str);

/// The fields of v1.36 that servers at level 1 drop, because their feature gates were off by default.
const NEWLY_ENABLED: &[FieldId<'static>] = &[
    ("io.k8s.api.apps.v1.RollingUpdateStatefulSetStrategy", "maxUnavailable"),
    ("io.k8s.api.core.v1.VolumeProjection", "clusterTrustBundle"),
    ("io.k8s.api.core.v1.VolumeProjection", "podCertificate"),
    ("io.k8s.api.storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing"),
];

static GATED_FIELDS: LazyLock<Vec<FieldId<'static>>> = LazyLock::new(|| {
    let added = schema::additions().filter_map(|new| Some((new.definition, new.field?)));
    added.chain(NEWLY_ENABLED.iter().copied()).collect()
});

/// A gated field in an object.
struct Occurrence {
    field: FieldId<'static>,
    /// The field's JSON pointer.
    pointer: String,
    /// The field's path for messages, with a leading dot.
    path: String,
}

impl Occurrence {
    fn in_member(self, name: &str) -> Self {
        let pointer = format!("/{}{}", name.replace('~', "~0").replace('/', "~1"), self.pointer);
        Self { field: self.field, pointer, path: format!(".{name}{}", self.path) }
    }

    fn in_item(self, index: usize) -> Self {
        Self {
            field: self.field,
            pointer: format!("/{index}{}", self.pointer),
            path: format!("[{index}]{}", self.path),
        }
    }

    fn remove_from(&self, obj: &mut Value) -> Option<Value> {
        let (parent, name) = self.pointer.rsplit_once('/')?;
        tree::remove(obj.pointer_mut(parent)?, name)
    }
}

impl ObjectWriter<'_> {
    /// Drops the gated fields from `obj`, unless the feature level allows them.
    ///
    /// # Errors
    /// 422 for a value that an older server rejects; 500 if the level or the stored object cannot be read.
    pub(super) async fn drop_gated_fields(
        &self,
        obj: &mut Value,
        old: Option<&mut StoredObject>,
    ) -> Result<(), Status> {
        let (storage, def) = (&self.server.storage, self.resource.def());
        if storage.serves_new_apis() || def.is_custom() {
            return Ok(());
        }
        let Some(node) = def.stored_version().node() else { return Ok(()) };
        let mut found = find(&node, obj);
        let gated_values = gated_values(def, obj);
        if (found.is_empty() && gated_values.is_empty()) || storage.serves_new_apis_after_barrier().await? {
            return Ok(());
        }
        if !gated_values.is_empty() {
            return Err(Status::invalid(&def.group, &def.kind, tree::text(obj, "metadata.name"), gated_values));
        }
        if let Some(old) = old {
            let stored = old.object.tree().map_err(|error| Status::internal(error.to_string()))?;
            let in_use: HashSet<_> = find(&node, &stored).into_iter().map(|occurrence| occurrence.field).collect();
            found.retain(|occurrence| !in_use.contains(&occurrence.field));
            // Decoding has added defaults to the old tree. Their removal must not count as a change.
            for default in find(&node, &old.tree).iter().filter(|occurrence| !in_use.contains(&occurrence.field)) {
                default.remove_from(&mut old.tree);
            }
        }
        self.auth.warn(remove_all(def, obj, &found));
        Ok(())
    }
}

/// Returns the values with which a server at level 1 would reject every update of the object.
fn gated_values(def: &KindDef, obj: &Value) -> Causes {
    let mut causes = Causes::new();
    if def.kind == "HorizontalPodAutoscaler" && tree::int(obj, "spec.minReplicas") == Some(0) {
        Field::root(obj).field("spec").field("minReplicas").invalid(&held_back_reason(), &mut causes);
    }
    causes
}

/// Returns the gated fields in `value`.
fn find(node: &SchemaNode, value: &Value) -> Vec<Occurrence> {
    let mut found = Vec::new();
    if let (Some(items), Some(item_node)) = (value.as_array(), node.element()) {
        for (index, item) in items.iter().enumerate() {
            found.extend(find(item_node, item).into_iter().map(|occurrence| occurrence.in_item(index)));
        }
    }
    let definition = node.definition().map_or("", |definition| definition.name.as_str());
    for (name, member) in value.as_object().into_iter().flatten() {
        let inner = match GATED_FIELDS.iter().find(|field| field.1 == name.as_str() && field.0 == definition) {
            Some(&field) => vec![Occurrence { field, pointer: String::new(), path: String::new() }],
            None => node.member(name).map(|member_node| find(member_node, member)).unwrap_or_default(),
        };
        found.extend(inner.into_iter().map(|occurrence| occurrence.in_member(name)));
    }
    found
}

/// Removes fields, and returns a warning for each one that was neither empty nor at its default.
fn remove_all(def: &KindDef, obj: &mut Value, fields: &[Occurrence]) -> Vec<String> {
    let mut removed: Vec<(&Occurrence, Value)> =
        fields.iter().filter_map(|field| Some((field, field.remove_from(obj)?))).collect();
    let mut defaulted = obj.clone();
    def.strategy.set_defaults(&mut defaulted);
    removed.retain(|(field, value)| {
        !value.as_object().is_some_and(Map::is_empty) && defaulted.pointer(&field.pointer) != Some(value)
    });
    let paths = removed.iter().map(|(field, _)| field.path.trim_start_matches('.'));
    paths.map(|path| format!("{path}: the field was dropped, because {}", held_back_reason())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gated_fields_are_in_the_schema() {
        for (definition, field) in GATED_FIELDS.iter() {
            assert!(schema::node(definition).is_some_and(|node| node.declares(field)), "{definition}.{field}");
        }
    }
}
