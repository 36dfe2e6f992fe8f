//! Validates resources that are embedded in other resources (`x-kubernetes-embedded-resource`).

use crate::path::Path;
use crate::schema::{AdditionalProperties, Schema};
use crate::validation::ValidationErrors;
use kybern_api::json::Json;

/// Reports embedded resources that lack `apiVersion` or `kind`. The top-level object is validated elsewhere.
pub fn check(schema: &Schema, value: Json<'_>, path: &Path<'_>, errors: &mut ValidationErrors) {
    if errors.is_full() {
        return;
    }
    match value {
        Json::Object(object) => {
            if schema.embedded_resource {
                for name in ["apiVersion", "kind"] {
                    if object.field(name).and_then(Json::as_str).unwrap_or_default().is_empty() {
                        let blocks_rules = false;
                        errors.add(path.field(name).required("must not be empty"), blocks_rules);
                    }
                }
            }
            for (name, field) in object.fields() {
                match (schema.property(name), &schema.additional_properties) {
                    (Some(schema), _) => check(schema, field, &path.field(name), errors),
                    (None, AdditionalProperties::Schema(schema)) => check(schema, field, &path.key(name), errors),
                    _ => {}
                }
            }
        }
        Json::List(list) => {
            let Some(items) = &schema.items else { return };
            for (index, item) in (0..list.len()).filter_map(|index| Some((index, list.item(index)?))) {
                check(items, item, &path.index(index), errors);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn embedded_resource_requires_api_version_and_kind() {
        let schema = Schema::parse(&json!({"type": "object", "properties": {"list": {"type": "array", "items": {
            "type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}}}}));
        let object = json!({"list": [{"apiVersion": "v1", "kind": "Pod"}, {"apiVersion": "v1"}]});
        let mut errors = ValidationErrors::default();
        check(&schema, Json::from(&object), &Path::ROOT, &mut errors);
        let causes: Vec<_> = errors.causes.iter().map(|cause| (&*cause.field, &*cause.message)).collect();
        assert_eq!(causes, [("list[1].kind", "Required value: must not be empty")]);
    }
}
