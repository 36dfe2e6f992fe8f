//! Tests of the admission of ClusterTrustBundles and PodCertificateRequests.

use crate::support::{FakeLister, TestRequest};
use kybern_admission::Operation;
use kybern_json::{Value, json};

const GROUP: &str = "certificates.k8s.io";

#[test]
fn writing_a_signers_bundle_requires_attest() {
    let is_admitted = |permissions: &[&str], old: Option<Value>, bundle: Value| {
        let operation = if old.is_some() { Operation::Update } else { Operation::Create };
        let base = TestRequest { group: GROUP, resource: "clustertrustbundles", namespace: "", ..Default::default() };
        TestRequest { operation, permissions, old, ..base }.send(&FakeLister::new(), bundle).is_ok()
    };
    let bundle = |metadata: Value| json!({"metadata": metadata, "spec": {"signerName": "example.com/a"}});
    let plain = || bundle(json!({}));
    assert!(is_admitted(&["attest example.com/a"], None, plain()));
    assert!(is_admitted(&["attest example.com/*"], None, plain()));
    assert!(!is_admitted(&["attest example.com/b", "sign example.com/a"], None, plain()));
    assert!(is_admitted(&[], None, json!({"spec": {}})));
    assert!(!is_admitted(&[], Some(plain()), bundle(json!({"labels": {"live": "true"}}))));
    assert!(is_admitted(&[], Some(bundle(json!({"finalizers": ["orphan"]}))), plain()));
}

#[test]
fn a_node_may_only_request_the_certificates_of_its_own_pods() {
    let mut lister = FakeLister::new();
    for (resource, namespace, name) in
        [("nodes", "", "n1"), ("nodes", "", "n2"), ("serviceaccounts", "ns", "web"), ("serviceaccounts", "ns", "admin")]
    {
        lister.put("", resource, namespace, name, json!({"metadata": {"uid": "u"}}));
    }
    let mirror = json!({"kubernetes.io/config.mirror": "hash"});
    for (name, node, annotations) in [("own", "n1", json!({})), ("foreign", "n2", json!({})), ("mirror", "n1", mirror)]
    {
        let volume = json!({"projected": {"sources": [{"podCertificate": {"signerName": "example.com/a"}}]}});
        let spec = json!({"nodeName": node, "serviceAccountName": "web", "volumes": [volume]});
        lister.put("", "pods", "ns", name, json!({"metadata": {"uid": "u", "annotations": annotations}, "spec": spec}));
    }
    let error_code = |field: &str, value: &str, permissions: &[&str]| {
        let mut spec = json!({"signerName": "example.com/a", "podName": "own", "podUID": "u", "nodeName": "n1",
            "nodeUID": "u", "serviceAccountName": "web", "serviceAccountUID": "u"});
        spec[field] = value.into();
        let (user, resource) = ("system:node:n1,system:nodes", "podcertificaterequests");
        let request = TestRequest { user, group: GROUP, resource, permissions, ..Default::default() };
        request.send(&lister, json!({"spec": spec})).err().map(|status| status.code)
    };
    for (field, value, expected) in [
        ("podName", "own", None),
        ("podName", "foreign", Some(403)),
        ("podName", "mirror", Some(403)),
        ("nodeName", "n2", Some(403)),
        ("serviceAccountName", "admin", Some(403)),
        ("signerName", "example.com/b", Some(403)),
        ("podName", "missing", Some(500)),
        ("podUID", "other", Some(500)),
        ("nodeUID", "other", Some(500)),
        ("serviceAccountUID", "other", Some(500)),
    ] {
        assert_eq!(error_code(field, value, &[]), expected, "{field}: {value}");
    }
    assert_eq!(error_code("signerName", "example.com/b", &["request-serviceaccounts-podcertificate-signer web"]), None);
}
