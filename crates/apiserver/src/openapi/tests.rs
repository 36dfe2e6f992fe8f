use super::*;

/// The values for the `is_protobuf` argument of [`OpenApi::v2`].
const AS_JSON: bool = false;
const AS_PROTOBUF: bool = true;

fn served(def: KindDef) -> ServedKind {
    ServedKind { def: Arc::new(def), crd_identity: SmolStr::default() }
}

fn built_in_kinds() -> impl Iterator<Item = ServedKind> {
    kybern_api::kinds::table().iter().cloned().map(served)
}

fn openapi() -> OpenApi {
    OpenApi::new(built_in_kinds().collect(), Arc::default())
}

/// Returns the kind that a CustomResourceDefinition declares.
fn custom_served_kind(plural: &str, crd_identity: &str) -> ServedKind {
    let kind = plural.trim_end_matches('s');
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "pods": {"type": "array", "items": {"type": "object", "x-kubernetes-embedded-resource": true, "required": [],
            "properties": {"spec": {"type": "object", "properties": {}, "enum": []}}}},
        "size": {"type": "integer", "description": format!("The size of a {kind}.")}}}}});
    let definition = json!({"spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": kind, "listKind": format!("Many{kind}")},
        "versions": [{"name": "v1", "served": true, "storage": true, "selectableFields": [{"jsonPath": ".spec.size"}],
            "subresources": {"status": {},
                "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}},
            "schema": {"openAPIV3Schema": schema}}]},
        "status": {"conditions": [{"type": "Established", "status": "True"}]}});
    let kind = kybern_extensions::kind::custom_kind(&definition.to_string().into()).unwrap().unwrap();
    ServedKind { crd_identity: crd_identity.into(), def: kind.defs[0].clone() }
}

fn json_of(document: &Document) -> Value {
    kybern_json::from_slice(&document.uncompressed()).unwrap()
}

/// Checks that every `$ref` in `value` points to something in `document`.
fn check_references(document: &Value, value: &Value) {
    match value {
        Value::Object(map) => {
            if let Some(Value::String(target)) = map.get("$ref") {
                assert!(document.pointer(target.trim_start_matches('#')).is_some(), "{target}");
            }
            map.values().for_each(|v| check_references(document, v));
        }
        Value::Array(items) => items.iter().for_each(|v| check_references(document, v)),
        _ => {}
    }
}

#[test]
fn v3_references_resolve_and_patches_are_described() {
    let openapi = openapi();
    let index = openapi.v3_index();
    for path in index["paths"].as_object().unwrap().keys() {
        let document = json_of(&openapi.v3(path).unwrap());
        check_references(&document, &document);
    }
    assert!(openapi.v3("apis/nonsense/v1").is_none());
    let apps = json_of(&openapi.v3("apis/apps/v1").unwrap());
    let patch = &apps["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
    assert_eq!(
        patch["x-kubernetes-group-version-kind"],
        json!({"group": "apps", "version": "v1", "kind": "Deployment"})
    );
    let names: Vec<_> = patch["parameters"].as_array().unwrap().iter().filter_map(|p| p["name"].as_str()).collect();
    assert_eq!(names, ["dryRun", "fieldManager", "fieldValidation", "force"]);
    let schemas = &apps["components"]["schemas"];
    let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert!(containers["description"].as_str().unwrap().len() > 20, "descriptions were collected");
    assert!(schemas["io.k8s.api.apps.v1.DeploymentList"].is_object());
    for path in ["api", "apis", "apis/apps", "version", "openid/v1/jwks", ".well-known/openid-configuration"] {
        assert!(index["paths"][path].is_object(), "{path}");
        let document = json_of(&openapi.v3(path).unwrap());
        assert!(document["paths"][format!("/{path}/")]["get"].is_object(), "{path}");
    }
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
    assert!(url.ends_with(&openapi.hash("apis/apps/v1")));
}

#[test]
fn fields_have_descriptions_defaults_and_enums() {
    let openapi = openapi();
    let (v2, v3) = (json_of(&openapi.v2(AS_JSON)), json_of(&openapi.v3("api/v1").unwrap()));
    let core = |name: &str| format!("io.k8s.api.core.v1.{name}");
    let field = |name: &str, field: &str| {
        let mut found = v3["components"]["schemas"][core(name)]["properties"][field].clone();
        let text = found.as_object_mut().unwrap().remove("description");
        assert!(text.is_some_and(|t| t.as_str().is_some_and(|t| t.len() > 10)), "{name}.{field} has a description");
        found
    };
    let metadata =
        json!({"allOf": [SpecVersion::V3.reference("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")], "default": {}});
    let cases = [
        ("Pod", "metadata", metadata),
        ("Pod", "kind", json!({"type": "string"})),
        ("Container", "name", json!({"type": "string", "default": ""})),
        ("Container", "imagePullPolicy", json!({"type": "string", "enum": ["Always", "IfNotPresent", "Never"]})),
        ("ContainerPort", "protocol", json!({"type": "string", "enum": ["SCTP", "TCP", "UDP"], "default": "TCP"})),
        ("ContainerPort", "containerPort", json!({"type": "integer", "format": "int32", "default": 0})),
        ("PodList", "items", json!({"type": "array", "items": SpecVersion::V3.reference(&core("Pod"))})),
    ];
    for (name, field_name, expected) in cases {
        assert_eq!(field(name, field_name), expected, "{name}.{field_name}");
    }
    assert_eq!(field("PersistentVolumeSpec", "accessModes")["items"]["enum"][0], "ReadOnlyMany");
    for definitions in [&v3["components"]["schemas"], &v2["definitions"]] {
        let union =
            json!([{"discriminator": "type", "fields-to-discriminateBy": {"localhostProfile": "LocalhostProfile"}}]);
        assert_eq!(definitions[core("SeccompProfile")]["x-kubernetes-unions"], union);
    }
    let v2_protocol = &v2["definitions"][core("ContainerPort")]["properties"]["protocol"];
    assert_eq!((&v2_protocol["enum"][1], v2_protocol.get("default")), (&json!("TCP"), None));
}

/// Checks that every field named in `values.txt` exists in the schemas.
#[test]
fn values_file_lists_only_existing_fields() {
    let mut fields: Vec<String> = Vec::new();
    for line in include_str!("values.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix('=') {
            let definition = kybern_api::schema::find(name).unwrap_or_else(|| panic!("{name}"));
            fields = definition.fields.iter().map(|f| f.name.to_string()).collect();
            continue;
        }
        let name = line.split('\t').next().unwrap().trim();
        assert!(name.is_empty() || fields.iter().any(|f| f == name), "{line}");
    }
}

#[test]
fn metrics_kinds_have_definitions() {
    let kinds = kybern_api::kinds::metrics::defs().into_iter().map(served).collect();
    let document = json_of(&OpenApi::new(kinds, Arc::default()).v3("apis/metrics.k8s.io/v1beta1").unwrap());
    check_references(&document, &document);
    let schemas = &document["components"]["schemas"];
    for (kind, field) in [("NodeMetrics", "usage"), ("PodMetrics", "containers"), ("PodMetricsList", "items")] {
        let schema = &schemas[format!("io.k8s.api.metrics.v1beta1.{kind}")];
        let gvk = json!([{"group": "metrics.k8s.io", "version": "v1beta1", "kind": kind}]);
        assert_eq!(schema["x-kubernetes-group-version-kind"], gvk);
        assert!(schema["properties"][field].is_object(), "{schema}");
    }
}

#[test]
fn v2_has_valid_references_and_unique_operation_ids() {
    let document = json_of(&openapi().v2(AS_JSON));
    check_references(&document, &document);
    let mut ids: Vec<&str> = Vec::new();
    for path in document["paths"].as_object().unwrap().values() {
        ids.extend(path.as_object().unwrap().values().filter_map(|o| o["operationId"].as_str()));
    }
    let total = ids.len();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), total);
    assert!(document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"].is_object());
    let options = &document["definitions"]["io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions"];
    assert!(options["x-kubernetes-group-version-kind"].as_array().unwrap().len() > 10);
}

/// Client generators derive function names from the operation IDs.
#[test]
fn operation_ids_match_kubernetes() {
    let document = json_of(&openapi().v2(AS_JSON));
    let paths = document["paths"].as_object().unwrap();
    let format_line = |(path, item): (&String, &Value)| {
        let methods = item.as_object().unwrap().iter().filter(|(method, _)| *method != "parameters");
        let ids =
            methods.map(|(method, operation)| format!(" {method}:{}", operation["operationId"].as_str().unwrap()));
        path.clone() + &ids.collect::<String>()
    };
    let expected: Vec<&str> = include_str!("ids.txt").lines().filter(|l| !l.starts_with('#')).collect();
    let actual: Vec<String> = paths.iter().map(format_line).collect();
    let unexpected: Vec<&str> = actual.iter().map(String::as_str).filter(|line| !expected.contains(line)).collect();
    assert!(unexpected.is_empty(), "not in ids.txt: {unexpected:?}");
    let missing: Vec<&&str> =
        expected.iter().filter(|line| !actual.iter().any(|actual_line| actual_line == *line)).collect();
    assert!(missing.is_empty(), "only in ids.txt: {missing:?}");
}

/// Decodes a message without its schema, into field numbers and payloads.
fn decode_fields(mut message: &[u8]) -> Vec<(u32, Vec<u8>)> {
    use prost::encoding::{WireType, decode_key, decode_varint};
    let mut found = Vec::new();
    while !message.is_empty() {
        let (number, wire) = decode_key(&mut message).unwrap();
        let length = decode_varint(&mut message).unwrap() as usize;
        match wire {
            WireType::LengthDelimited => {
                found.push((number, message[..length].to_vec()));
                message = &message[length..];
            }
            _ => found.push((number, vec![length as u8])),
        }
    }
    found
}

fn field_payload(message: &[u8], number: u32) -> Vec<u8> {
    decode_fields(message).into_iter().find(|(n, _)| *n == number).unwrap().1
}

/// Returns the value of the entry called `name` in the repeated field `number`, which holds `{name, value}` messages.
fn entry(message: &[u8], number: u32, name: &str) -> Vec<u8> {
    let has_name = |field: &&(u32, Vec<u8>)| field.0 == number && field_payload(&field.1, 1) == name.as_bytes();
    field_payload(&decode_fields(message).iter().find(has_name).unwrap().1, 2)
}

/// The field numbers in this test are those in the tables in `protobuf.rs`.
#[test]
fn the_protobuf_document_has_the_patch_parameters_and_merge_keys() {
    let document = openapi().v2(AS_PROTOBUF);
    assert_eq!(document.content_type, V2_PROTOBUF);
    assert!(wants_protobuf("application/com.github.proto-openapi.spec.v2@v1.0+protobuf"));
    assert!(!wants_protobuf("application/json"));
    let document = document.uncompressed();
    assert_eq!(field_payload(&document, 1), b"2.0");
    let item = entry(&field_payload(&document, 8), 2, "/api/v1/namespaces/{namespace}/pods/{name}");
    let patch = field_payload(&item, 8);
    let gvk = entry(&patch, 13, "x-kubernetes-group-version-kind");
    assert_eq!(field_payload(&gvk, 2), br#"{"group":"","kind":"Pod","version":"v1"}"#);
    // ParametersItem.parameter.non_body_parameter.query_parameter_sub_schema.name
    let first_parameter_name =
        field_payload(&field_payload(&field_payload(&field_payload(&field_payload(&patch, 8), 1), 2), 3), 4);
    assert_eq!(first_parameter_name, b"dryRun");
    let spec = entry(&field_payload(&document, 9), 1, "io.k8s.api.core.v1.PodSpec");
    let containers = entry(&field_payload(&spec, 25), 1, "containers");
    assert_eq!(field_payload(&entry(&containers, 31, "x-kubernetes-patch-merge-key"), 2), br#""name""#);
    assert_eq!(field_payload(&field_payload(&containers, 22), 1), b"array");
    let policy = entry(&field_payload(&spec, 25), 1, "restartPolicy");
    assert_eq!(field_payload(&field_payload(&policy, 20), 2), br#""Always""#);
}

#[test]
fn a_custom_resource_is_in_all_documents() {
    let kinds = built_in_kinds().chain([custom_served_kind("foos", "1"), custom_served_kind("bars", "1")]).collect();
    let openapi = OpenApi::new(kinds, Arc::default());
    let (v2, v3) = (json_of(&openapi.v2(AS_JSON)), json_of(&openapi.v3("apis/example.com/v1").unwrap()));
    for (document, definitions) in [(&v2, &v2["definitions"]), (&v3, &v3["components"]["schemas"])] {
        check_references(document, document);
        assert_eq!(definitions["com.example.v1.foo"]["properties"]["spec"]["properties"]["size"]["type"], "integer");
        assert!(definitions["com.example.v1.Manyfoo"].is_object());
        assert!(document["paths"]["/apis/example.com/v1/bars/{name}/status"]["put"].is_object());
        assert!(document["paths"]["/apis/example.com/v1/"]["get"].is_object());
    }
    assert!(v2["paths"]["/apis/example.com/"]["get"].is_object());
    let protobuf = openapi.v2(AS_PROTOBUF).uncompressed();
    let numbers: Vec<u32> = decode_fields(&protobuf).into_iter().map(|(number, _)| number).collect();
    assert_eq!(numbers.iter().filter(|number| [8, 9].contains(number)).count(), 2, "{numbers:?}");
    entry(&field_payload(&protobuf, 8), 2, "/apis/example.com/v1/foos/{name}");
    let spec = entry(&field_payload(&entry(&field_payload(&protobuf, 9), 1, "com.example.v1.bar"), 25), 1, "spec");
    assert_eq!(field_payload(&field_payload(&spec, 22), 1), b"object");
}

#[test]
fn a_custom_resource_is_described_as_in_kubernetes() {
    let openapi = OpenApi::new(built_in_kinds().chain([custom_served_kind("foos", "1")]).collect(), Arc::default());
    let (v2, v3) = (json_of(&openapi.v2(AS_JSON)), json_of(&openapi.v3("apis/example.com/v1").unwrap()));
    for (document, definitions) in [(&v2, &v2["definitions"]), (&v3, &v3["components"]["schemas"])] {
        let (object, list) = (&definitions["com.example.v1.foo"], &definitions["com.example.v1.Manyfoo"]);
        let embedded = &object["properties"]["spec"]["properties"]["pods"]["items"];
        for (schema, metadata) in [(object, "object's"), (embedded, "object's"), (list, "list")] {
            let description = |field: &str| schema["properties"][field]["description"].as_str().unwrap_or_default();
            assert!(description("apiVersion").starts_with("APIVersion defines"), "{schema}");
            assert!(description("kind").starts_with("Kind is a string"), "{schema}");
            assert!(description("metadata").starts_with(&format!("Standard {metadata} metadata")), "{schema}");
        }
        for schema in [object, list] {
            assert_eq!(schema["x-kubernetes-selectable-fields"], json!([{"fieldPath": "spec.size"}]));
        }
        let scale = &document["paths"]["/apis/example.com/v1/foos/{name}/scale"]["put"];
        assert_eq!(scale["x-kubernetes-group-version-kind"]["kind"], "foo");
    }
    let consumes = &v2["paths"]["/apis/example.com/v1/foos"]["post"]["consumes"];
    assert_eq!(*consumes, json!(["application/json", "application/yaml"]));
}

/// Go's types drop empty lists and maps when they encode a document, and clients expect it to survive a round trip.
#[test]
fn v3_documents_have_no_empty_lists_or_maps() {
    fn check(path: &str, value: &Value) {
        let is_empty = value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
        assert!(!is_empty && !value.is_null(), "{path}");
        value.as_array().into_iter().flatten().for_each(|item| check(path, item));
        for (key, field) in value.as_object().into_iter().flatten() {
            // These are kept: any default, the scopes of a security requirement, and a schema that allows anything.
            let is_free_form_schema = path.ends_with("/schemas");
            if key != "default" && key != "security" && !(is_free_form_schema && *field == json!({})) {
                check(&format!("{path}/{key}"), field);
            }
        }
    }
    let openapi = OpenApi::new(built_in_kinds().chain([custom_served_kind("foos", "1")]).collect(), Arc::default());
    for path in openapi.v3_index()["paths"].as_object().unwrap().keys() {
        check(path, &json_of(&openapi.v3(path).unwrap()));
    }
}

#[test]
fn only_documents_of_changed_kinds_are_rebuilt() {
    let cache = Arc::<DocumentCache>::default();
    let openapi_with = |custom: Vec<ServedKind>| OpenApi::new(built_in_kinds().chain(custom).collect(), cache.clone());
    let paths = ["api", "apis", "apis/example.com", "apis/example.com/v1", "apis/apps/v1", "version"];
    let documents = |openapi: &OpenApi| paths.map(|path| openapi.v3(path).unwrap());
    let before = openapi_with(vec![custom_served_kind("foos", "1")]);
    let (old, v2) = (documents(&before), before.v2(AS_JSON));
    let after = openapi_with(vec![custom_served_kind("foos", "2")]);
    after.drop_outdated();
    let new = documents(&after);
    let reused_paths: Vec<&str> =
        (0..paths.len()).filter(|i| Arc::ptr_eq(&old[*i], &new[*i])).map(|i| paths[i]).collect();
    assert_eq!(reused_paths, ["api", "apis", "apis/example.com", "apis/apps/v1", "version"]);
    assert_ne!(after.v2(AS_JSON).etag, v2.etag);
    assert_eq!(cache.parts.lock().len(), 2, "the built-in kinds and the custom resource");
    openapi_with(Vec::new()).drop_outdated();
    assert_eq!((cache.parts.lock().len(), cache.documents.lock().len()), (1, 4));
}

#[test]
fn hash_changes_with_the_content_of_the_document() {
    let hash = |change: fn(&mut KindDef)| {
        let mut kind = custom_served_kind("foos", "1");
        change(Arc::get_mut(&mut kind.def).unwrap());
        OpenApi::new(vec![kind], Arc::default()).hash("apis/example.com/v1")
    };
    let original_hash = hash(|_| {});
    assert_eq!(original_hash, hash(|_| {}));
    assert_ne!(original_hash, hash(|def| def.list_kind = "Others".into()));
    assert_ne!(original_hash, hash(|def| def.subresources[0].name = "scale".into()));
}
