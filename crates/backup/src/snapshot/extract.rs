//! Extracts a single object from a snapshot.

use super::objects::{ObjectId, find_object};
use super::restore::open_verified;
use super::secret::SnapshotSecret;
use anyhow::{Context, Result};
use std::path::Path;

/// Metadata fields that the server sets. They are removed so that the object can be created or applied again.
const SYSTEM_FIELDS: [&str; 5] = ["resourceVersion", "uid", "creationTimestamp", "generation", "managedFields"];

/// Returns an object as YAML, ready for `kubectl apply`.
///
/// # Errors
/// Fails if the snapshot cannot be read, cannot be decrypted with `secret`, or does not contain the object.
pub fn extract(file: &Path, secret: Option<&SnapshotSecret>, id: ObjectId<'_>) -> Result<String> {
    let object_in_snapshot = find_object(&mut open_verified(file, secret)?, id)?.object;
    let ObjectId { plural, namespace, name, .. } = id;
    let mut object =
        object_in_snapshot.with_context(|| format!("it has no {plural}/{name} in the namespace {namespace}"))?;
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| !SYSTEM_FIELDS.contains(&field.as_str()));
    }
    kybern_support::yaml::to_printable_yaml(&object)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Sample, cluster_keys, passphrase, put_json};
    use super::*;
    use kybern_json::{Value, json};
    use kybern_raftstore::Retention;
    use kybern_raftstore::memory::MemoryStore;
    use kybern_testkit::Builder;
    use std::sync::Arc;

    #[tokio::test]
    async fn extracted_objects_can_be_applied_again() {
        let keys = cluster_keys();
        let store = MemoryStore::with_retention(Retention::default());
        let server = Builder::default().store(store.clone()).encryptor(Arc::new(keys.sealing.clone())).start().await;
        let secret = json!({"metadata": {"name": "login", "labels": {"a": "b"}}, "data": {"password": "eHl6enk="}});
        assert_eq!(server.call("POST", "/api/v1/namespaces/default/secrets", &secret).await.code, 201);
        put_json(
            &store,
            "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.org",
            &json!({
                "metadata": {"name": "widgets.example.org"},
                "spec": {
                    "group": "example.org", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                    "versions": [{
                        "name": "v1", "served": true, "storage": true,
                        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                    }],
                },
                "status": {
                    "storedVersions": ["v1"], "conditions": [{"type": "Established", "status": "True"}],
                    "acceptedNames": {"plural": "widgets", "kind": "Widget"},
                },
            }),
        )
        .await;
        let widget = json!({"metadata": {"name": "w", "namespace": "default", "uid": "1"}, "spec": {"size": 3}});
        put_json(&store, "/registry/example.org/widgets/default/w", &widget).await;
        let sample = Sample::of(&store, &keys);
        let get = |group, plural, name| {
            let id = ObjectId { group, plural, namespace: "default", name };
            extract(&sample.path, Some(&passphrase()), id)
        };
        let parse = |yaml: String| serde_saphyr::from_str::<Value>(&yaml).unwrap();
        let login = parse(get("", "secrets", "login").unwrap());
        let metadata = json!({"name": "login", "namespace": "default", "labels": {"a": "b"}});
        let expected = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": {"password": "eHl6enk="},
        });
        assert_eq!(login, expected);
        let widget = parse(get("example.org", "widgets", "w").unwrap());
        assert_eq!((&widget["apiVersion"], &widget["kind"]), (&json!("example.org/v1"), &json!("Widget")));
        assert_eq!((&widget["spec"]["size"], widget["metadata"].get("uid")), (&json!(3), None));
        assert_eq!(
            parse(get("", "namespaces", "kube-system").unwrap())["kind"],
            "Namespace",
            "a cluster-scoped object"
        );
        assert!(format!("{:#}", get("", "secrets", "other").unwrap_err()).contains("secrets/other"));
    }
}
