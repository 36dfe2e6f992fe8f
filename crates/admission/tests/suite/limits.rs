//! Tests for the LimitRanger and ResourceQuota plugins.

use crate::support::{FakeLister, TestRequest};
use kybern_admission::Operation;
use kybern_json::{Value, json};

fn lister(limits: Value) -> FakeLister {
    let mut lister = FakeLister::new();
    lister.put("", "limitranges", "ns", "bounds", json!({ "spec": { "limits": limits } }));
    lister
}

fn pod(containers: Value) -> Value {
    json!({ "metadata": { "name": "x" }, "spec": { "automountServiceAccountToken": false, "containers": containers } })
}

#[test]
fn defaults_fill_in_missing_requests_and_limits() {
    let lister = lister(json!([{
        "type": "Container", "default": { "cpu": "300m", "memory": "200Mi" }, "defaultRequest": { "cpu": "100m" },
    }]));
    let explicit_container =
        json!({ "name": "b", "resources": { "limits": { "cpu": "1" }, "requests": { "cpu": "500m" } } });
    let stored =
        TestRequest::default().send(&lister, pod(json!([{ "name": "a" }, explicit_container]))).expect("admitted");
    let resources = |index: usize| stored["spec"]["containers"][index]["resources"].clone();
    assert_eq!(resources(0), json!({ "requests": { "cpu": "100m" }, "limits": { "cpu": "300m", "memory": "200Mi" } }));
    assert_eq!(resources(1), json!({ "requests": { "cpu": "500m" }, "limits": { "cpu": "1", "memory": "200Mi" } }));
    assert_eq!(
        stored["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; memory limit for container b"
    );
    let other_namespace = TestRequest { namespace: "default", ..TestRequest::default() };
    let stored = other_namespace.send(&lister, pod(json!([{ "name": "a" }]))).expect("admitted");
    assert!(stored["metadata"]["annotations"].is_null() && stored["spec"]["containers"][0]["resources"].is_null());
}

/// Each case has a LimitRange item, the CPU amounts for two containers as `REQUEST/LIMIT` (`-` means unset), and the
/// expected error.
#[test]
fn resources_outside_the_limit_range_are_rejected() {
    let cases = [
        (json!({ "type": "Container", "max": { "cpu": "1" } }), ["500m/1", "1/1"], None),
        (
            json!({ "type": "Container", "max": { "cpu": "1" } }),
            ["1/1", "1/1001m"],
            Some("maximum cpu usage per Container is 1, but limit is 1001m"),
        ),
        (
            json!({ "type": "Container", "max": { "cpu": "1" } }),
            ["1/1", "-/-"],
            Some("maximum cpu usage per Container is 1.  No limit is specified"),
        ),
        (json!({ "type": "Container", "min": { "cpu": "100m" } }), ["100m/1", "0.1/-"], None),
        (
            json!({ "type": "Container", "min": { "cpu": "100m" } }),
            ["100m/1", "50m/1"],
            Some("minimum cpu usage per Container is 100m, but request is 50m"),
        ),
        (json!({ "type": "Container", "min": { "cpu": "100m" } }), ["100m/1", "-/1"], Some("No request is specified")),
        (json!({ "type": "Container", "maxLimitRequestRatio": { "cpu": "2" } }), ["500m/1", "1/2"], None),
        (
            json!({ "type": "Container", "maxLimitRequestRatio": { "cpu": "2" } }),
            ["500m/1", "100m/1"],
            Some("cpu max limit to request ratio per Container is 2, but provided ratio is 10.000000"),
        ),
        (
            json!({ "type": "Container", "maxLimitRequestRatio": { "cpu": "2" } }),
            ["500m/1", "100m/-"],
            Some("cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0"),
        ),
        (json!({ "type": "Pod", "max": { "cpu": "2" } }), ["1/1", "1/1"], None),
        (
            json!({ "type": "Pod", "max": { "cpu": "2" } }),
            ["1/1", "1/1500m"],
            Some("maximum cpu usage per Pod is 2, but limit is 2500m"),
        ),
        (json!({ "type": "PersistentVolumeClaim", "max": { "cpu": "1" } }), ["1/9", "1/9"], None),
    ];
    for (limit, amounts, expected_error) in cases {
        let container = |text: &str| {
            let (request, cpu_limit) = text.split_once('/').expect("REQUEST/LIMIT");
            let amount = |text: &str| if text == "-" { json!({}) } else { json!({ "cpu": text }) };
            json!({ "name": "c", "resources": { "requests": amount(request), "limits": amount(cpu_limit) } })
        };
        let lister = lister(json!([limit]));
        let outcome = TestRequest::default().send(&lister, pod(json!([container(amounts[0]), container(amounts[1])])));
        match (outcome, expected_error) {
            (Ok(_), None) => {}
            (Err(status), Some(text)) => {
                assert!(status.code == 403 && status.message.contains(text), "{}", status.message)
            }
            (outcome, _) => panic!("{limit} {amounts:?}: {outcome:?}"),
        }
    }
}

/// Returns a lister with two LimitRanges, each of which has one item.
fn lister_with_two_ranges(first: Value, second: Value) -> FakeLister {
    let mut lister = lister(json!([first]));
    lister.put("", "limitranges", "ns", "more-bounds", json!({ "spec": { "limits": [second] } }));
    lister
}

#[test]
fn only_the_first_violated_limit_range_is_reported_and_no_message_is_repeated() {
    let maximum = |cpu: &str| json!({ "type": "Container", "max": { "cpu": cpu } });
    let lister = lister_with_two_ranges(maximum("1"), maximum("2"));
    let container = |name: &str| json!({ "name": name, "resources": { "limits": { "cpu": "3" } } });
    let status =
        TestRequest::default().send(&lister, pod(json!([container("a"), container("b")]))).expect_err("rejected");
    let expected = "forbidden: maximum cpu usage per Container is 1, but limit is 3";
    assert!(status.message.ends_with(expected), "{}", status.message);
}

#[test]
fn the_annotation_lists_only_the_defaults_of_the_last_limit_range() {
    let item = |defaults: Value| json!({ "type": "Container", "default": defaults });
    let lister = lister_with_two_ranges(item(json!({ "cpu": "1" })), item(json!({ "memory": "1Gi" })));
    let stored = TestRequest::default().send(&lister, pod(json!([{ "name": "a" }]))).expect("admitted");
    assert_eq!(stored["spec"]["containers"][0]["resources"]["limits"], json!({ "cpu": "1", "memory": "1Gi" }));
    assert_eq!(
        stored["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: memory limit for container a"
    );
}

#[test]
fn an_init_container_counts_together_with_the_sidecars_that_start_before_it() {
    let lister = lister(json!([{ "type": "Pod", "max": { "cpu": "2" } }]));
    let init = json!({ "name": "init", "resources": { "limits": { "cpu": "2" } } });
    let sidecar = json!({ "name": "sidecar", "restartPolicy": "Always", "resources": { "limits": { "cpu": "1" } } });
    let create_pod = |init_containers: Value| {
        let mut new_pod = pod(json!([{ "name": "c", "resources": { "limits": { "cpu": "1" } } }]));
        new_pod["spec"]["initContainers"] = init_containers;
        TestRequest::default().send(&lister, new_pod)
    };
    assert!(create_pod(json!([init, sidecar])).is_ok());
    let error = create_pod(json!([sidecar, init])).expect_err("the sidecar runs alongside the init container");
    assert!(error.message.ends_with("maximum cpu usage per Pod is 2, but limit is 3"), "{}", error.message);
}

#[test]
fn pod_level_resources_take_precedence_over_those_of_the_containers() {
    let lister = lister(json!([{ "type": "Pod", "min": { "cpu": "1" }, "max": { "cpu": "2" } }]));
    let create_pod = |cpu_limit: &str| {
        let resources = json!({ "requests": { "cpu": "100m" }, "limits": { "cpu": "1" } });
        let mut new_pod = pod(json!([{ "name": "c", "resources": resources }]));
        new_pod["spec"]["resources"] = json!({ "requests": { "cpu": "1" }, "limits": { "cpu": cpu_limit } });
        TestRequest::default().send(&lister, new_pod)
    };
    assert!(create_pod("2").is_ok());
    let error = create_pod("3").expect_err("the pod-level limit is too high");
    assert!(error.message.ends_with("maximum cpu usage per Pod is 2, but limit is 3"), "{}", error.message);
}

#[test]
fn claim_size_must_be_within_the_limit_range() {
    let lister =
        lister(json!([{ "type": "PersistentVolumeClaim", "min": { "storage": "1Gi" }, "max": { "storage": "2Gi" } }]));
    let create_claim = |size: &str| {
        let call = TestRequest { resource: "persistentvolumeclaims", ..TestRequest::default() };
        call.send(&lister, json!({ "spec": { "resources": { "requests": { "storage": size } } } })).map(|_| ())
    };
    assert_eq!(create_claim("1Gi"), Ok(()));
    assert_eq!(create_claim("2048Mi"), Ok(()));
    assert!(
        create_claim("1023Mi")
            .expect_err("too small")
            .message
            .contains("minimum storage usage per PersistentVolumeClaim is 1Gi")
    );
    assert!(
        create_claim("3Gi")
            .expect_err("too large")
            .message
            .contains("maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi")
    );
}

#[test]
fn a_claim_that_is_being_deleted_is_not_checked() {
    let lister = lister(json!([{ "type": "PersistentVolumeClaim", "max": { "storage": "2Gi" } }]));
    let update_claim = |metadata: Value| {
        let claim = json!({ "metadata": metadata, "spec": { "resources": { "requests": { "storage": "3Gi" } } } });
        let old = Some(claim.clone());
        let call = TestRequest {
            operation: Operation::Update,
            resource: "persistentvolumeclaims",
            old,
            ..TestRequest::default()
        };
        call.send(&lister, claim).map(|_| ())
    };
    assert!(update_claim(json!({ "name": "x" })).is_err());
    assert_eq!(update_claim(json!({ "name": "x", "deletionTimestamp": "2026-01-01T00:00:00Z" })), Ok(()));
}

#[test]
fn resources_limited_by_a_quota_must_be_specified() {
    let mut lister = FakeLister::new();
    lister.put(
        "",
        "resourcequotas",
        "ns",
        "q",
        json!({ "metadata": { "name": "q" }, "spec": { "hard": { "limits.cpu": "1", "pods": "5" } } }),
    );
    let error = TestRequest::default().send(&lister, pod(json!([{ "name": "c" }]))).expect_err("the pod has no limit");
    assert_eq!(
        (error.code, error.message.as_str()),
        (403, "pods \"x\" is forbidden: failed quota: q: must specify limits.cpu for: c")
    );
    let with_limit = json!([{ "name": "c", "resources": { "limits": { "cpu": "9" } } }]);
    assert!(TestRequest::default().send(&lister, pod(with_limit)).is_ok(), "usage is only checked later, on write");
    assert!(
        TestRequest { namespace: "default", ..TestRequest::default() }
            .send(&lister, pod(json!([{ "name": "c" }])))
            .is_ok()
    );
}
