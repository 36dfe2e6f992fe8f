//! Tests the dynamic resource allocation API: ResourceClaims and ResourceSlices.

use crate::helpers::{code_and_reason, names, no_body};
use kybern_json::{Value, json};
use kybern_testkit::TestServer;

const API_PATH: &str = "/apis/resource.k8s.io/v1";
const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";

fn claim(name: &str, request_fields: &Value) -> Value {
    let mut exactly = json!({"deviceClassName": "gpu"});
    exactly.as_object_mut().expect("an object").extend(request_fields.as_object().expect("an object").clone());
    json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [{"name": "r", "exactly": exactly}]}}})
}

#[tokio::test]
async fn claims_are_validated_defaulted_and_allocated() {
    let server = TestServer::start().await;
    let selectors = |expression: &str| json!({"selectors": [{"cel": {"expression": expression}}]});
    let created = server.call("POST", CLAIMS, &claim("a", &selectors("device.driver == 'gpu.example.com'"))).await;
    assert_eq!(created.code, 201, "{}", created.text());
    assert_eq!(created.json()["spec"]["devices"]["requests"][0]["exactly"]["count"], 1);
    let rejected = server.call("POST", CLAIMS, &claim("b", &selectors("device.name"))).await;
    assert_eq!(code_and_reason(&rejected), "422 Invalid");
    assert!(rejected.text().contains("undefined field 'name'"), "{}", rejected.text());
    let rejected = server.call("POST", CLAIMS, &claim("b", &json!({"adminAccess": true}))).await;
    assert_eq!(code_and_reason(&rejected), "422 Invalid");

    let path = format!("{CLAIMS}/a");
    let mut changed = created.json();
    changed["spec"]["devices"]["requests"][0]["exactly"]["count"] = 2.into();
    assert_eq!(code_and_reason(&server.call("PUT", &path, &changed).await), "422 Invalid");
    let mut allocated = created.json();
    let result = json!({"request": "r", "driver": "gpu.example.com", "pool": "n1", "device": "d0"});
    allocated["status"] = json!({"allocation": {"devices": {"results": [result]}},
        "reservedFor": [{"resource": "pods", "name": "p", "uid": "p"}]});
    let updated = server.call("PUT", &format!("{path}/status"), &allocated).await;
    assert_eq!(updated.code, 200, "{}", updated.text());
    assert_eq!(updated.json()["status"]["allocation"]["devices"]["results"][0]["device"], "d0");
}

#[tokio::test]
async fn slices_are_found_by_node_and_driver() {
    let server = TestServer::start().await;
    let path = format!("{API_PATH}/resourceslices");
    for (name, node, driver) in
        [("a", "n1", "gpu.example.com"), ("b", "n2", "gpu.example.com"), ("c", "n1", "nic.example.com")]
    {
        let pool = json!({"name": node, "resourceSliceCount": 1});
        let spec = json!({"driver": driver, "nodeName": node, "pool": pool, "devices": [{"name": "d0"}]});
        let created = server.call("POST", &path, &json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!((created.code, &created.json()["metadata"]["generation"]), (201, &json!(1)), "{}", created.text());
    }
    for (selector, expected) in [("spec.nodeName=n1", vec!["a", "c"]), ("spec.driver=gpu.example.com", vec!["a", "b"])]
    {
        let found = server.call("GET", &format!("{path}?fieldSelector={selector}"), &no_body()).await;
        assert_eq!(names(&found.json()), expected, "{selector}");
    }
}
