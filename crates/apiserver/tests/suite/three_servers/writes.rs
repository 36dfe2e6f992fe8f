//! Tests writes on three servers: conflicts, preconditions, dry runs, deletion and generated names.

use super::{CONFIG_MAPS, TestCluster, names, no_body};
use kybern_json::{Value, json};
use kybern_testkit::objects;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const PODS: &str = "/api/v1/namespaces/default/pods";
const APPLY_PATCH: &str = "application/apply-patch+yaml";

#[tokio::test]
async fn writes_without_changes_are_skipped() {
    for cluster in TestCluster::start_on_each_store().await {
        let path = format!("{CONFIG_MAPS}/a");
        let revision = cluster.create_config_maps(&["a"]).await;
        let mut lines = cluster.watch(&format!("{CONFIG_MAPS}?watch=1&resourceVersion={revision}")).await;
        let stored = cluster.get(&path).await.json;
        assert_eq!(cluster.put(&path, &stored).await.revision(), revision);
        let mut without_system_metadata = stored.clone();
        without_system_metadata["metadata"] = json!({"name": "a"});
        assert_eq!(
            cluster.put(&path, &without_system_metadata).await.revision(),
            revision,
            "system metadata need not be sent"
        );
        assert_eq!(cluster.merge_patch(&path, &json!({"data": {"key": "x"}})).await.revision(), revision);
        assert_eq!(cluster.merge_patch(&path, &json!({})).await.revision(), revision);
        let patch = r#"[{"op":"replace","path":"/data/key","value":"x"}]"#;
        assert_eq!(cluster.request("PATCH", &path, "application/json-patch+json", patch).await.revision(), revision);
        let strategic =
            cluster.request("PATCH", &path, "application/strategic-merge-patch+json", r#"{"data":{"key":"x"}}"#).await;
        assert_eq!(strategic.revision(), revision);
        let apply = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {key: x}}";
        let applied_revision =
            cluster.request("PATCH", &format!("{path}?fieldManager=me"), APPLY_PATCH, apply).await.revision();
        assert!(applied_revision > revision, "an apply adds a field manager");
        let again = cluster.request("PATCH", &format!("{path}?fieldManager=me"), APPLY_PATCH, apply).await;
        assert_eq!(again.revision(), applied_revision, "the same apply again is a no-op");
        let changed_revision = cluster.merge_patch(&path, &json!({"data": {"key": "y"}})).await.revision();
        for expected in [applied_revision, changed_revision] {
            let event = lines.next().await.expect("an event");
            assert_eq!(event["object"]["metadata"]["resourceVersion"], expected.to_string(), "no other events");
        }
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn stale_update_conflicts_and_unconditional_update_does_not() {
    for cluster in TestCluster::start_on_each_store().await {
        let path = format!("{CONFIG_MAPS}/a");
        let old_revision = cluster.create_config_maps(&["a"]).await;
        cluster.merge_patch(&path, &json!({"data": {"key": "2"}})).await;
        let mut stale = objects::config_map("a", "3");
        stale["metadata"]["resourceVersion"] = old_revision.to_string().into();
        for response in [cluster.put(&path, &stale).await, cluster.merge_patch(&path, &stale).await] {
            assert_eq!(response.code_and_reason(), "409 Conflict");
            let text = "Operation cannot be fulfilled on configmaps \"a\": the object has been modified; please apply your changes to the latest version and try again";
            assert_eq!(response.message(), text);
        }
        assert_eq!(cluster.put(&path, &objects::config_map("a", "4")).await.code, 200);
        let mut wrong_uid = objects::config_map("a", "5");
        wrong_uid["metadata"]["uid"] = "other".into();
        let response = cluster.put(&path, &wrong_uid).await;
        assert_eq!(response.code_and_reason(), "409 Conflict");
        assert!(response.message().contains("Precondition failed: UID in precondition: other, UID in object meta: "));
        let mut with_revision = objects::config_map("b", "1");
        with_revision["metadata"]["resourceVersion"] = "5".into();
        let response = cluster.post(CONFIG_MAPS, &with_revision).await;
        assert_eq!(
            (response.code, response.message()),
            (500, "resourceVersion should not be set on objects to be created")
        );
        let lease = json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "h"}});
        let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
        assert_eq!(cluster.post(leases, &lease).await.code, 201);
        let unconditional = cluster.put(&format!("{leases}/l"), &lease).await;
        assert_eq!(unconditional.code_and_reason(), "422 Invalid");
        assert!(
            unconditional.message().contains("metadata.resourceVersion: Invalid value"),
            "{}",
            unconditional.message()
        );
        assert!(unconditional.message().contains("must be specified for an update"), "{}", unconditional.message());
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn delete_checks_its_preconditions() {
    for cluster in TestCluster::start_on_each_store().await {
        let path = format!("{CONFIG_MAPS}/a");
        let old_revision = cluster.create_config_maps(&["a"]).await;
        let uid = cluster.get(&path).await.json["metadata"]["uid"].clone();
        cluster.merge_patch(&path, &json!({"data": {"key": "2"}})).await;
        for (preconditions, message_part) in [
            (json!({"uid": "other"}), "ConfigMap \"a\": the UID in the precondition (other) does not match"),
            (json!({"resourceVersion": old_revision.to_string()}), "the ResourceVersion in the precondition ("),
        ] {
            let response = cluster.delete(&path, &json!({"preconditions": preconditions})).await;
            assert_eq!(response.code_and_reason(), "409 Conflict");
            assert!(response.message().contains(message_part), "{}", response.message());
        }
        let revision = cluster.get(&path).await.revision().to_string();
        let deleted = cluster.delete(&path, &json!({"preconditions": {"uid": uid, "resourceVersion": revision}})).await;
        assert_eq!((deleted.code, &deleted.json["status"]), (200, &json!("Success")));
        assert_eq!(deleted.json["details"], json!({"name": "a", "kind": "configmaps", "uid": uid}));
        assert_eq!(cluster.get(&path).await.code_and_reason(), "404 NotFound");
        assert_eq!(cluster.delete(&path, &no_body()).await.code_and_reason(), "404 NotFound");
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn dry_run_returns_the_result_and_stores_nothing() {
    for cluster in TestCluster::start_on_each_store().await {
        let created = cluster.post(&format!("{CONFIG_MAPS}?dryRun=All"), &objects::config_map("dry", "1")).await;
        assert_eq!(created.code, 201);
        let metadata = &created.json["metadata"];
        assert!(metadata["uid"].is_string() && metadata["creationTimestamp"].is_string(), "{metadata}");
        assert!(metadata["resourceVersion"].is_null());
        for _ in 0..3 {
            assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/dry")).await.code_and_reason(), "404 NotFound");
        }
        let revision = cluster.create_config_maps(&["kept"]).await;
        let path = format!("{CONFIG_MAPS}/kept");
        let dry_run_path = format!("{path}?dryRun=All");
        assert_eq!(cluster.put(&dry_run_path, &objects::config_map("kept", "2")).await.json["data"]["key"], "2");
        assert_eq!(cluster.merge_patch(&dry_run_path, &json!({"data": {"key": "3"}})).await.json["data"]["key"], "3");
        let apply = "{apiVersion: v1, kind: ConfigMap, metadata: {name: new}, data: {key: x}}";
        assert_eq!(
            cluster
                .request("PATCH", &format!("{CONFIG_MAPS}/new?dryRun=All&fieldManager=me"), APPLY_PATCH, apply)
                .await
                .code,
            201
        );
        assert_eq!(cluster.delete(&dry_run_path, &no_body()).await.code, 200);
        assert_eq!(cluster.delete(&path, &json!({"dryRun": ["All"]})).await.code, 200);
        assert_eq!(cluster.delete(&format!("{CONFIG_MAPS}?dryRun=All"), &no_body()).await.code, 200);
        let list = cluster.get(CONFIG_MAPS).await;
        assert_eq!(names(&list.json), ["kept"]);
        assert_eq!(list.json["items"][0]["metadata"]["resourceVersion"], revision.to_string());
        for invalid_query in ["dryRun=Some", "dryRun=All&dryRun=None"] {
            assert_eq!(
                cluster
                    .post(&format!("{CONFIG_MAPS}?{invalid_query}"), &objects::config_map("x", "1"))
                    .await
                    .code_and_reason(),
                "422 Invalid"
            );
        }
        // A dry run does not reserve addresses, ports or quota.
        let mut service = objects::service("s");
        service["spec"]["clusterIP"] = "10.43.7.7".into();
        assert_eq!(cluster.post(&format!("{SERVICES}?dryRun=All"), &service).await.code, 201);
        service["metadata"]["name"] = "t".into();
        assert_eq!(cluster.post(SERVICES, &service).await.code, 201, "the address is free");
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn unknown_fields_follow_the_field_validation_parameter() {
    let cluster = TestCluster::start().await;
    let body =
        |name: &str| format!(r#"{{"metadata":{{"name":"{name}"}},"data":{{"a":"1","a":"2"}},"dta":{{}},"spec":1}}"#);
    let json = "application/json";
    let ignored = cluster.request("POST", &format!("{CONFIG_MAPS}?fieldValidation=Ignore"), json, body("quiet")).await;
    assert_eq!((ignored.code, ignored.warnings()), (201, vec![]));
    assert_eq!((&ignored.json["data"], &ignored.json["dta"]), (&json!({"a": "2"}), &Value::Null));
    for (name, query) in [("default", ""), ("warned", "?fieldValidation=Warn")] {
        let warned = cluster.request("POST", &format!("{CONFIG_MAPS}{query}"), json, body(name)).await;
        assert_eq!(warned.code, 201);
        let mut warnings = warned.warnings();
        warnings.sort_unstable();
        let expected = [
            r#"299 - "duplicate field \"data.a\"""#,
            r#"299 - "unknown field \"dta\"""#,
            r#"299 - "unknown field \"spec\"""#,
        ];
        assert_eq!(warnings, expected, "{query}");
    }
    let strict = cluster.request("POST", &format!("{CONFIG_MAPS}?fieldValidation=Strict"), json, body("strict")).await;
    assert_eq!(strict.code_and_reason(), "400 BadRequest");
    for part in [r#"strict decoding error: "#, r#"unknown field "dta""#, r#"duplicate field "data.a""#] {
        assert!(strict.message().contains(part), "{}", strict.message());
    }
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/strict")).await.code, 404);
    let path = format!("{CONFIG_MAPS}/quiet?fieldValidation=Strict");
    let put = cluster.request("PUT", &path, json, body("quiet")).await;
    assert_eq!(put.code_and_reason(), "400 BadRequest");
    let patched = cluster.merge_patch(&path, &json!({"dta": {}})).await;
    assert_eq!(patched.code_and_reason(), "422 Invalid");
    assert_eq!(patched.json["details"]["causes"][0]["field"], "patch");
    let apply = "{apiVersion: v1, kind: ConfigMap, metadata: {name: quiet}, dta: {}}";
    let applied = cluster.request("PATCH", &format!("{path}&fieldManager=me"), APPLY_PATCH, apply).await;
    assert_eq!(applied.code, 500);
    assert!(applied.message().ends_with(".dta: field not declared in schema"), "{}", applied.message());
    let apply = "{apiVersion: v1, kind: ConfigMap, metadata: {name: quiet}, data: {a: one, a: two}}";
    let applied = cluster.request("PATCH", &format!("{path}&fieldManager=me"), APPLY_PATCH, apply).await;
    assert_eq!(applied.code_and_reason(), "400 BadRequest");
    assert!(applied.message().contains("error strict decoding"), "{}", applied.message());
    assert_eq!(
        cluster
            .request("POST", &format!("{CONFIG_MAPS}?fieldValidation=Harsh"), json, body("x"))
            .await
            .code_and_reason(),
        "422 Invalid"
    );
    cluster.shut_down().await;
}

#[tokio::test]
async fn deletion_waits_for_finalizers_and_the_grace_period() {
    for cluster in TestCluster::start_on_each_store().await {
        let mut map = objects::config_map("held", "1");
        map["metadata"]["finalizers"] = json!(["example.com/hold"]);
        assert_eq!(cluster.post(CONFIG_MAPS, &map).await.code, 201);
        let path = format!("{CONFIG_MAPS}/held");
        let terminating = cluster.delete(&path, &no_body()).await;
        assert_eq!((terminating.code, &terminating.json["metadata"]["deletionGracePeriodSeconds"]), (200, &json!(0)));
        let finalizer_added = cluster
            .merge_patch(&path, &json!({"metadata": {"finalizers": ["example.com/hold", "example.com/more"]}}))
            .await;
        assert_eq!(finalizer_added.code_and_reason(), "422 Invalid", "no finalizer can be added now");
        assert_eq!(cluster.merge_patch(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await.code, 200);
        assert_eq!(cluster.merge_patch(&path, &json!({"metadata": {"finalizers": null}})).await.code, 200);
        assert_eq!(cluster.get(&path).await.code, 404);

        let mut pod = objects::pod("slow");
        pod["spec"]["nodeName"] = "n".into();
        pod["spec"]["terminationGracePeriodSeconds"] = 20.into();
        assert_eq!(cluster.post(PODS, &pod).await.code, 201);
        let path = format!("{PODS}/slow");
        let first_delete = cluster.delete(&path, &no_body()).await;
        let metadata = &first_delete.json["metadata"];
        assert_eq!((&metadata["deletionGracePeriodSeconds"], &metadata["generation"]), (&json!(20), &json!(2)));
        let longer = cluster.delete(&path, &json!({"gracePeriodSeconds": 60})).await;
        assert_eq!(longer.json["metadata"]["deletionGracePeriodSeconds"], 20, "the period can only be shortened");
        let shorter = cluster.delete(&path, &json!({"gracePeriodSeconds": 5})).await;
        assert_eq!(shorter.json["metadata"]["deletionGracePeriodSeconds"], 5);
        assert_eq!(cluster.delete(&path, &json!({"gracePeriodSeconds": 0})).await.code, 200);
        assert_eq!(cluster.get(&path).await.code, 404);
        cluster.shut_down().await;
    }
}

#[tokio::test]
async fn collection_delete_applies_the_selector() {
    let cluster = TestCluster::start().await;
    cluster.create_config_maps(&["a", "b", "c"]).await;
    cluster.merge_patch(&format!("{CONFIG_MAPS}/b"), &json!({"metadata": {"labels": {"app": "web"}}})).await;
    let deleted = cluster.delete(&format!("{CONFIG_MAPS}?labelSelector=app%3Dweb"), &no_body()).await;
    assert_eq!((deleted.code, names(&deleted.json)), (200, vec!["b".to_owned()]));
    assert_eq!(names(&cluster.get(CONFIG_MAPS).await.json), ["a", "c"]);
    assert_eq!(cluster.delete("/api/v1/namespaces", &no_body()).await.code_and_reason(), "405 MethodNotAllowed");
    cluster.shut_down().await;
}

#[tokio::test]
async fn names_are_generated_and_put_creates_objects_only_for_some_kinds() {
    let cluster = TestCluster::start().await;
    let with_generate_name = json!({"metadata": {"generateName": "web-"}});
    let mut generated_names = std::collections::BTreeSet::new();
    for _ in 0..6 {
        let created = cluster.post(CONFIG_MAPS, &with_generate_name).await;
        let name = created.json["metadata"]["name"].as_str().expect("a name").to_owned();
        let suffix = name.strip_prefix("web-").expect("its prefix");
        assert!(suffix.len() == 5 && suffix.chars().all(|c| "bcdfghjklmnpqrstvwxz2456789".contains(c)), "{name}");
        assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/{name}")).await.code, 200);
        generated_names.insert(name);
    }
    assert_eq!(generated_names.len(), 6);
    let duplicate = cluster.post(CONFIG_MAPS, &json!({"metadata": {"name": generated_names.first()}})).await;
    assert_eq!(duplicate.code_and_reason(), "409 AlreadyExists");
    assert!(duplicate.message().ends_with("already exists"), "{}", duplicate.message());
    assert_eq!(cluster.put(&format!("{CONFIG_MAPS}/new"), &objects::config_map("new", "1")).await.code, 404);
    let limit_range = json!({"metadata": {"name": "l"}, "spec": {"limits": [{"type": "Pod", "max": {"cpu": "1"}}]}});
    let limit_ranges = "/api/v1/namespaces/default/limitranges";
    assert_eq!(cluster.put(&format!("{limit_ranges}/l"), &limit_range).await.code, 201);
    assert_eq!(cluster.put(&format!("{limit_ranges}/l"), &limit_range).await.code, 200);
    cluster.shut_down().await;
}
