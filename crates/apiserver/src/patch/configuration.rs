//! Merges the ApplyConfiguration from a MutatingAdmissionPolicy into an object. It is merged as in server-side apply,
//! but without field ownership.

use super::apply::merge;
use kybern_api::schema::{SchemaNode, Type};
use kybern_json::Value;

/// Merges a configuration into an object. Both have the schema `node`.
///
/// # Errors
/// If the configuration contains an atomic list, map or struct. Merging it would replace the existing value and
/// silently discard its other contents.
pub fn merge_configuration(node: &SchemaNode, live: Value, config: Value) -> Result<Value, String> {
    let mut atomic_paths = Vec::new();
    find_atomic_paths(node, &config, "", &mut atomic_paths);
    if !atomic_paths.is_empty() {
        let paths = atomic_paths.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {paths}"));
    }
    Ok(merge(node, Some(live), config))
}

fn find_atomic_paths(node: &SchemaNode, value: &Value, path: &str, atomic_paths: &mut Vec<String>) {
    if (value.is_object() || value.is_array()) && node.is_atomic_for(value) {
        atomic_paths.push(path.to_owned());
    }
    match (value, &node.ty) {
        (Value::Object(fields), Type::Object(object_type)) => {
            for (name, value) in fields {
                if let Some(field) = object_type.definition().field(name) {
                    find_atomic_paths(&field.node, value, &format!("{path}.{name}"), atomic_paths);
                }
            }
        }
        (Value::Array(items), Type::List(item_schema)) => {
            for (index, value) in items.iter().enumerate() {
                find_atomic_paths(item_schema, value, &format!("{path}[{index}]"), atomic_paths);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::schema;
    use kybern_json::json;

    #[test]
    fn keyed_lists_merge_and_atomic_values_are_rejected() {
        let node = schema::node("io.k8s.api.core.v1.Pod").expect("a schema");
        let live = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "a", "image": "i"}]}});
        let config = json!({"metadata": {"labels": {"b": "2"}},
            "spec": {"containers": [{"name": "a", "tty": true}, {"name": "b"}]}});
        let merged = json!({"metadata": {"labels": {"a": "1", "b": "2"}},
            "spec": {"containers": [{"name": "a", "image": "i", "tty": true}, {"name": "b"}]}});
        assert_eq!(merge_configuration(&node, live.clone(), config), Ok(merged));
        let atomic_config = json!({"spec": {"containers": [{"name": "a", "args": ["x"]}],
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {}}}}});
        let message = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: \
                   .spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution, .spec.containers[0].args";
        assert_eq!(merge_configuration(&node, live, atomic_config), Err(message.into()));
    }
}
