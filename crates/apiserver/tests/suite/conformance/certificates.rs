//! ClusterTrustBundles and PodCertificateRequests.

use super::devices::check_verbs;
use super::{create, create_namespace, run};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kybern_authn::pki::PodKey;
use kybern_json::json;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

const API_PATH: &str = "/apis/certificates.k8s.io/v1";

#[test]
fn cluster_trust_bundles_support_all_verbs() {
    run(async |cluster| {
        // The conformance tests' CAs have Go's zero values for the serial number and the validity period.
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(0_u64.into());
        params.not_before = rcgen::date_time_ymd(1, 1, 1);
        params.not_after = params.not_before;
        let pem = params.self_signed(&KeyPair::generate().expect("a key")).expect("a CA").pem();
        let bundles = format!("{API_PATH}/clustertrustbundles");
        check_verbs(cluster, &bundles, &json!({"trustBundle": pem})).await;

        for (name, signer) in [("example.com:a:1", "example.com/a"), ("plain", "")] {
            let bundle = json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": pem}});
            create(cluster, &bundles, &bundle).await;
        }
        let selected = cluster.get(&format!("{bundles}?fieldSelector=spec.signerName%3Dexample.com/a")).await.json;
        assert_eq!(selected["items"].as_array().map(Vec::len), Some(1), "{selected}");
        let patch = json!({"spec": {"trustBundle": pem.repeat(2)}});
        assert_eq!(cluster.merge_patch(&format!("{bundles}/plain"), &patch).await.code, 422);
    });
}

#[test]
fn pod_certificate_requests_support_all_verbs_and_the_status_subresource() {
    run(async |cluster| {
        create_namespace(cluster, "pod-certificates").await;
        let requests = format!("{API_PATH}/namespaces/pod-certificates/podcertificaterequests");
        let stub = BASE64.encode(PodKey::generate("ED25519").expect("a key").stub_request);
        let mut spec = json!({"signerName": "example.com/a", "podName": "p", "podUID": "u", "nodeName": "n",
            "nodeUID": "u", "serviceAccountName": "s", "serviceAccountUID": "u", "stubPKCS10Request": stub});
        check_verbs(cluster, &requests, &spec).await;

        create(cluster, &requests, &json!({"metadata": {"name": "a"}, "spec": spec})).await;
        // The first answer lacks its certificate, and the last comes too late.
        for (outcome, code) in [("Issued", 422), ("Denied", 200), ("Denied", 200), ("Failed", 422)] {
            let condition = json!({"type": outcome, "status": "True", "reason": "Test", "lastTransitionTime": "2030-01-01T00:00:00Z"});
            let patch = json!({"status": {"conditions": [condition]}});
            let response = cluster.merge_patch(&format!("{requests}/a/status"), &patch).await;
            assert_eq!(response.code, code, "{outcome}: {}", response.json);
        }
        spec["stubPKCS10Request"] = "eA==".into();
        assert_eq!(cluster.post(&requests, &json!({"metadata": {"name": "b"}, "spec": spec})).await.code, 422);
    });
}
