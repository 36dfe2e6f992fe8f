//! Tests the warnings about fields of features that Kybern lacks.

use kybern_json::json;
use kybern_testkit::TestServer;

#[tokio::test]
async fn an_unsupported_field_is_dropped_with_a_warning_even_under_strict_validation() {
    let server = TestServer::start().await;
    let volumes = json!([{"name": "v", "emptyDir": {"mode": 448}}]);
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "volumes": volumes});
    let body = json!({"metadata": {"name": "a"}, "template": {"spec": spec}});
    let warning = "299 - \"template.spec.volumes[0].emptyDir.mode: the field was dropped, because Kybern does not \
        support the feature EmptyDirVolumeMode\"";
    for (method, name) in [("POST", ""), ("PUT", "/a"), ("PATCH", "/a")] {
        let path = format!("/api/v1/namespaces/default/podtemplates{name}?fieldValidation=Strict");
        let response = server.call(method, &path, &body).await;
        assert_eq!(response.json()["template"]["spec"]["volumes"][0]["emptyDir"], json!({}), "{}", response.text());
        assert_eq!(response.headers["warning"], warning, "{method}");
    }
}
