//! Tests webhooks that deny requests or fail.

use super::super::{DEFINITIONS, any_fields_schema, create, create_crd, create_namespace, definition, run, thing};
use super::{hook_settings, register};
use crate::helpers::no_body;
use crate::test_webhook::{Reply, Reviewer};
use crate::three_servers::Reply as Response;
use kybern_json::{Value, json};
use kybern_testkit::objects;
use std::time::Duration;
use tokio::net::TcpListener;

/// Removes the `caBundle` from a webhook.
fn without_ca(mut hook: Value) -> Value {
    hook["clientConfig"].as_object_mut().expect("a client config").remove("caBundle");
    hook
}

fn assert_denied(reply: &Response, message: &str) {
    assert!(reply.code >= 400 && reply.message().contains(message), "{}", reply.json);
}

#[test]
fn discovery_lists_webhook_configurations() {
    run(async |cluster| {
        let group = cluster.get("/apis/admissionregistration.k8s.io").await.json;
        assert_eq!(group["preferredVersion"]["groupVersion"], "admissionregistration.k8s.io/v1");
        let resources = cluster.get("/apis/admissionregistration.k8s.io/v1").await.json;
        let names: Vec<&Value> =
            resources["resources"].as_array().expect("resources").iter().map(|r| &r["name"]).collect();
        for name in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
            assert!(names.contains(&&json!(name)), "{resources}");
        }
    });
}

#[test]
fn webhook_denies_pods_and_config_maps() {
    run(async |cluster| {
        const NAME: &str = "webhook-denies";
        let namespace_path = create_namespace(cluster, NAME).await;
        let reviewer = Reviewer::start(|_, request| {
            let object = &request["object"];
            if object["metadata"]["labels"]["unwanted"] == "yes" {
                return Reply::Deny("the pod contains unwanted label");
            }
            if object["data"]["unwanted"].is_string() {
                Reply::Deny("the configmap contains unwanted key")
            } else {
                Reply::Allow
            }
        });
        let reviewer = reviewer.await;
        // This listener never accepts a connection, so the TLS handshake hangs.
        let silent_listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let settings = hook_settings(NAME, "", &["pods", "configmaps"]);
        let mut hanging_settings = settings.clone();
        hanging_settings["objectSelector"] = json!({"matchLabels": {"hang": "yes"}});
        hanging_settings["timeoutSeconds"] = 1.into();
        hanging_settings["clientConfig"] =
            json!({"url": format!("https://localhost:{}", silent_listener.local_addr().expect("an address").port())});
        let mut fail_open_settings = settings.clone();
        fail_open_settings["failurePolicy"] = "Ignore".into();
        let hooks = vec![
            reviewer.hook("deny", settings),
            reviewer.hook("hang", hanging_settings),
            without_ca(reviewer.hook("ignored", fail_open_settings)),
        ];
        register(cluster, "Validating", NAME, hooks).await;

        let (pods, config_maps) = (format!("{namespace_path}/pods"), format!("{namespace_path}/configmaps"));
        let mut pod = objects::pod("a");
        pod["metadata"]["labels"] = json!({"unwanted": "yes"});
        let message = r#"admission webhook "deny.example.com" denied the request: the pod contains unwanted label"#;
        assert_denied(&cluster.post(&pods, &pod).await, message);
        pod["metadata"]["labels"] = json!({"hang": "yes"});
        let timed_out = cluster.post(&pods, &pod).await;
        assert_denied(&timed_out, "webhook");
        assert_denied(&timed_out, "deadline");

        let unwanted_config_map = json!({"metadata": {"name": "a"}, "data": {"unwanted": "x"}});
        let message = "the configmap contains unwanted key";
        assert_denied(&cluster.post(&config_maps, &unwanted_config_map).await, message);
        create(cluster, &config_maps, &objects::config_map("a", "x")).await;
        assert_denied(&cluster.put(&format!("{config_maps}/a"), &unwanted_config_map).await, message);
        assert_denied(
            &cluster.merge_patch(&format!("{config_maps}/a"), &json!({"data": {"unwanted": "x"}})).await,
            message,
        );
        let other_namespace_path = create_namespace(cluster, "webhook-denies-not").await;
        create(cluster, &format!("{other_namespace_path}/configmaps"), &unwanted_config_map).await;
    });
}

#[test]
fn webhook_denies_attach() {
    run(async |cluster| {
        const NAME: &str = "webhook-attach";
        let namespace_path = create_namespace(cluster, NAME).await;
        create(cluster, "/api/v1/nodes", &objects::node("attached")).await;
        let mut pod = objects::pod("to-be-attached-pod");
        pod["spec"]["nodeName"] = "attached".into();
        create(cluster, &format!("{namespace_path}/pods"), &pod).await;
        let reviewer = Reviewer::start(|_, request| match request["name"].as_str() {
            Some("to-be-attached-pod") => Reply::Deny("attaching to pod 'to-be-attached-pod' is not allowed"),
            _ => Reply::Allow,
        });
        let mut settings = hook_settings(NAME, "", &["pods/attach"]);
        settings["rules"][0]["operations"] = json!(["CONNECT"]);
        register(cluster, "Validating", NAME, vec![reviewer.await.hook("attach", settings)]).await;
        let response =
            cluster.get(&format!("{namespace_path}/pods/to-be-attached-pod/attach?stdin=true&stdout=true")).await;
        assert_denied(&response, "attaching to pod 'to-be-attached-pod' is not allowed");
    });
}

#[test]
fn webhook_denies_writes_to_custom_resources() {
    run(async |cluster| {
        const NAME: &str = "webhook-custom";
        const GROUP: &str = "denied.example.com";
        create_namespace(cluster, NAME).await;
        create_crd(cluster, &definition(GROUP, &[("v1", any_fields_schema())])).await;
        let collection = format!("/apis/{GROUP}/v1/namespaces/{NAME}/test-things");
        create(cluster, &collection, &thing(GROUP, "v1", "kept", json!({"data": {"unwanted": "x"}}))).await;
        let reviewer = Reviewer::start(|_, request| {
            let object = if request["operation"] == "DELETE" { &request["oldObject"] } else { &request["object"] };
            if object["data"]["unwanted"].is_string() {
                Reply::Deny("the custom resource contains unwanted data")
            } else {
                Reply::Allow
            }
        });
        let mut settings = hook_settings(NAME, GROUP, &["test-things"]);
        settings["rules"][0]["operations"] = json!(["CREATE", "UPDATE", "DELETE"]);
        register(cluster, "Validating", NAME, vec![reviewer.await.hook("deny", settings)]).await;

        let (existing_path, message) = (format!("{collection}/kept"), "the custom resource contains unwanted data");
        let unwanted_object = thing(GROUP, "v1", "new", json!({"data": {"unwanted": "x"}}));
        assert_denied(&cluster.post(&collection, &unwanted_object).await, message);
        assert_denied(&cluster.merge_patch(&existing_path, &json!({"data": {"other": "x"}})).await, message);
        assert_denied(&cluster.delete(&existing_path, &no_body()).await, message);
        let corrected = cluster.merge_patch(&existing_path, &json!({"data": {"unwanted": null}})).await;
        assert_eq!(corrected.code, 200, "{}", corrected.json);
        let deleted = cluster.delete(&existing_path, &no_body()).await;
        assert_eq!(deleted.code, 200, "{}", deleted.json);
    });
}

#[test]
fn webhook_with_an_untrusted_certificate_fails_closed() {
    run(async |cluster| {
        const NAME: &str = "webhook-closed";
        let namespace_path = create_namespace(cluster, NAME).await;
        let reviewer = Reviewer::start(|_, _| Reply::Allow).await;
        let hook = without_ca(reviewer.hook("closed", hook_settings(NAME, "", &["configmaps"])));
        register(cluster, "Validating", NAME, vec![hook]).await;
        let response = cluster.post(&format!("{namespace_path}/configmaps"), &objects::config_map("a", "x")).await;
        assert_eq!(response.code_and_reason(), "500 InternalError", "{}", response.json);
    });
}

#[test]
fn webhook_denies_crds_selected_by_label() {
    run(async |cluster| {
        const NAME: &str = "webhook-definitions";
        create_namespace(cluster, NAME).await;
        let reviewer = Reviewer::start(|_, _| Reply::Deny("the crd contains unwanted label")).await;
        let mut settings = hook_settings(NAME, "apiextensions.k8s.io", &["customresourcedefinitions"]);
        settings["objectSelector"] = json!({"matchLabels": {"webhook-test": "unwanted"}});
        register(cluster, "Validating", NAME, vec![reviewer.hook("deny", settings)]).await;
        let mut crd = definition("unwanted.example.com", &[("v1", any_fields_schema())]);
        create(cluster, DEFINITIONS, &crd).await;
        crd["metadata"] = json!({"name": "test-things.unwanted2.example.com", "labels": {"webhook-test": "unwanted"}});
        crd["spec"]["group"] = "unwanted2.example.com".into();
        assert_denied(&cluster.post(DEFINITIONS, &crd).await, "the crd contains unwanted label");
    });
}

#[test]
fn slow_webhooks_are_given_their_configured_timeout() {
    run(async |cluster| {
        let reviewer = Reviewer::start(|_, _| {
            tokio::task::block_in_place(|| std::thread::sleep(Duration::from_secs(3)));
            Reply::Allow
        });
        let reviewer = reviewer.await;
        let create_secret = async |name: &str, fields: Value| {
            let namespace_path = create_namespace(cluster, name).await;
            let mut settings = hook_settings(name, "", &["secrets"]);
            settings.as_object_mut().expect("fields").extend(fields.as_object().expect("fields").clone());
            register(cluster, "Validating", name, vec![reviewer.hook("slow", settings)]).await;
            cluster.post(&format!("{namespace_path}/secrets"), &json!({"metadata": {"name": "a"}})).await
        };
        let (timed_out, ignored, in_time, default_timeout) = tokio::join!(
            create_secret("webhook-slow-fail", json!({"timeoutSeconds": 1})),
            create_secret("webhook-slow-ignore", json!({"timeoutSeconds": 1, "failurePolicy": "Ignore"})),
            create_secret("webhook-slow-long", json!({"timeoutSeconds": 10})),
            create_secret("webhook-slow-default", json!({})),
        );
        assert_denied(&timed_out, "/slow?timeout=1s");
        for reply in [ignored, in_time, default_timeout] {
            assert_eq!(reply.code, 201, "{}", reply.json);
        }
    });
}

#[test]
fn match_conditions_exempt_an_object() {
    run(async |cluster| {
        const NAME: &str = "webhook-condition";
        let namespace_path = create_namespace(cluster, NAME).await;
        let reviewer = Reviewer::start(|_, _| Reply::Deny("all are refused")).await;
        let mut settings = hook_settings(NAME, "", &["configmaps"]);
        settings["matchConditions"] = json!([{"name": "skip", "expression": "object.metadata.name != 'skip-me'"}]);
        register(cluster, "Validating", NAME, vec![reviewer.hook("deny", settings)]).await;
        let config_maps = format!("{namespace_path}/configmaps");
        assert_denied(&cluster.post(&config_maps, &objects::config_map("a", "x")).await, "all are refused");
        create(cluster, &config_maps, &objects::config_map("skip-me", "x")).await;
    });
}
