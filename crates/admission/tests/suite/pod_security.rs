//! Tests for the PodSecurity plugin: its checks (with the cases in `cases/pod-security.yaml`), labels and settings.

use crate::support::{FakeLister, TestRequest};
use kybern_admission::{ChainOptions, Operation};
use kybern_json::{Value, json};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Case {
    why: String,
    #[serde(default)]
    spec: Value,
    #[serde(default)]
    container: Value,
    #[serde(default)]
    metadata: Value,
    #[serde(default)]
    baseline: String,
    #[serde(default)]
    restricted: String,
    /// The expected findings for older versions, keyed by `level:version`. The fields `baseline` and `restricted` hold
    /// the findings for the latest version.
    #[serde(default)]
    at: BTreeMap<String, String>,
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        if !patch.is_null() {
            *target = patch.clone();
        }
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in patch {
        match value {
            Value::Null => _ = target.as_object_mut().expect("an object").remove(key),
            _ => merge(&mut target[key], value),
        }
    }
}

/// A pod that passes all checks.
fn hardened_pod() -> Value {
    json!({"metadata": {"name": "x"}, "spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "a", "image": "i", "securityContext":
            {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
    }})
}

fn pod(case: &Case) -> Value {
    let mut pod = hardened_pod();
    merge(&mut pod["metadata"], &case.metadata);
    merge(&mut pod["spec"], &case.spec);
    merge(&mut pod["spec"]["containers"][0], &case.container);
    pod
}

/// Returns a lister whose namespace `ns` has these labels, each prefixed with `pod-security.kubernetes.io/`.
fn lister_with_labels(labels: &Value) -> FakeLister {
    let mut lister = FakeLister::new();
    let labels: kybern_json::Map = labels
        .as_object()
        .expect("labels")
        .iter()
        .map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), value.clone()))
        .collect();
    lister.put("", "namespaces", "", "ns", json!({"metadata": {"labels": labels}}));
    lister
}

fn lister_enforcing(standard: &str) -> FakeLister {
    let (level, version) = standard.split_once(':').expect("level:version");
    lister_with_labels(&json!({"enforce": level, "enforce-version": version}))
}

#[test]
fn each_check_reports_the_expected_findings_at_each_level_and_version() {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("../../cases/pod-security.yaml")).expect("cases");
    let mut check_count = 0;
    for case in &cases {
        let at_latest_version =
            [("privileged:latest", ""), ("baseline:latest", &case.baseline), ("restricted:latest", &case.restricted)];
        let at_older_versions = case.at.iter().map(|(standard, findings)| (standard.as_str(), findings.as_str()));
        for (standard, findings) in at_latest_version.into_iter().chain(at_older_versions) {
            let outcome = TestRequest::default().send(&lister_enforcing(standard), pod(case));
            let message = outcome.err().map(|error| error.message).unwrap_or_default();
            let expected = match findings {
                "" => String::new(),
                _ => format!("pods \"x\" is forbidden: violates PodSecurity \"{standard}\": {findings}"),
            };
            assert_eq!(message, expected, "{} at {standard}", case.why);
            check_count += 1;
        }
    }
    assert!(check_count >= 200, "{check_count} checks");
}

fn privileged_pod() -> Value {
    let mut pod = hardened_pod();
    merge(&mut pod["spec"]["containers"][0], &json!({"securityContext": {"privileged": true}}));
    pod
}

#[test]
fn warn_mode_admits_the_pod_with_a_warning() {
    let call = TestRequest::default();
    call.send(&lister_with_labels(&json!({"warn": "baseline"})), privileged_pod()).expect("admitted");
    let warnings = call.warnings.into_inner().expect("warnings");
    assert_eq!(
        warnings,
        [
            "would violate PodSecurity \"baseline:latest\": privileged (container \"a\" must not set securityContext.privileged=true)"
        ]
    );
}

#[test]
fn workloads_get_warnings_and_are_never_rejected() {
    let kinds = [
        ("", "podtemplates", "/template"),
        ("", "replicationcontrollers", "/spec/template"),
        ("apps", "deployments", "/spec/template"),
        ("apps", "statefulsets", "/spec/template"),
        ("apps", "daemonsets", "/spec/template"),
        ("apps", "replicasets", "/spec/template"),
        ("batch", "jobs", "/spec/template"),
        ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
    ];
    for (group, resource, pointer) in kinds {
        let object =
            pointer.rsplit('/').filter(|p| !p.is_empty()).fold(privileged_pod(), |inner, key| json!({key: inner}));
        let call = TestRequest { group, resource, ..TestRequest::default() };
        call.send(&lister_with_labels(&json!({"enforce": "baseline", "warn": "baseline"})), object).expect("admitted");
        assert_eq!(call.warnings.into_inner().expect("warnings").len(), 1, "{resource}");
    }
}

#[test]
fn updates_are_checked_if_they_change_relevant_fields() {
    let lister = lister_enforcing("baseline:latest");
    let update = |old: Value, subresource| TestRequest {
        operation: Operation::Update,
        old: Some(old),
        subresource,
        ..TestRequest::default()
    };
    let mut harmless_update = privileged_pod();
    harmless_update["metadata"]["labels"] = json!({"a": "b"});
    harmless_update["spec"]["activeDeadlineSeconds"] = json!(60);
    update(privileged_pod(), "").send(&lister, harmless_update).expect("labels and the deadline are not checked");
    for containers in ["containers", "initContainers"] {
        let mut old = privileged_pod();
        old["spec"]["initContainers"] = json!([{"name": "first", "image": "i"}]);
        let mut other_image = old.clone();
        other_image["spec"][containers][0]["image"] = json!("j");
        update(old, "").send(&lister, other_image).expect_err("a new image is checked again");
    }
    update(hardened_pod(), "status").send(&lister, privileged_pod()).expect("the status is not checked");
    update(hardened_pod(), "").send(&lister, privileged_pod()).expect_err("a privileged container is rejected");
    update(hardened_pod(), "ephemeralcontainers")
        .send(&lister, privileged_pod())
        .expect_err("a privileged ephemeral container is rejected");
}

fn namespace(labels: &Value) -> Value {
    json!({"metadata": {"name": "ns", "labels": labels}})
}

#[test]
fn namespace_labels_must_have_valid_levels_and_versions() {
    let create = || TestRequest { resource: "namespaces", namespace: "", name: "ns", ..TestRequest::default() };
    let key = |k: &str| format!("pod-security.kubernetes.io/{k}");
    let invalid = namespace(&json!({key("enforce"): "strict", key("warn-version"): "1.30", key("audit"): "baseline"}));
    let error = create().send(&FakeLister::new(), invalid.clone()).expect_err("refused");
    assert_eq!(error.code, 422);
    for part in [
        "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"strict\": must be one of privileged, baseline, restricted",
        "metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: \"1.30\": must be \"latest\" or \"v1.x\"",
    ] {
        assert!(error.message.contains(part), "{}", error.message);
    }
    let update = TestRequest { operation: Operation::Update, old: Some(invalid.clone()), ..create() };
    update.send(&FakeLister::new(), invalid).expect("labels that were already invalid do not block an update");
    for valid_version in ["latest", "v1.0", "v1.36", "v1.99"] {
        let labels = json!({key("enforce"): "restricted", key("enforce-version"): valid_version});
        create().send(&FakeLister::new(), namespace(&labels)).expect(valid_version);
    }
    for invalid_version in ["v1", "v1.01", "v2.0", "v1.x", "v1.", ""] {
        let labels = json!({key("enforce"): "restricted", key("enforce-version"): invalid_version});
        create().send(&FakeLister::new(), namespace(&labels)).expect_err(invalid_version);
    }
}

#[test]
fn invalid_enforce_level_counts_as_restricted() {
    let mut pod = hardened_pod();
    pod["spec"]["securityContext"] = json!({});
    TestRequest::default().send(&lister_with_labels(&json!({"enforce": "restrictde"})), pod).expect_err("refused");
}

#[test]
fn stricter_enforce_level_warns_about_existing_pods() {
    let mut lister = FakeLister::new();
    for (name, body) in [("b", privileged_pod()), ("a", privileged_pod()), ("c", hardened_pod())] {
        lister.put("", "pods", "ns", name, body);
    }
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let call = TestRequest {
        resource: "namespaces",
        namespace: "",
        name: "ns",
        operation: Operation::Update,
        old: Some(namespace(&json!({}))),
        ..TestRequest::default()
    };
    call.send(&lister, namespace(&labels)).expect("admitted");
    assert_eq!(
        call.warnings.into_inner().expect("warnings"),
        [
            "existing pods in namespace \"ns\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 1 other pod): privileged",
        ]
    );
}

/// Returns options with these defaults and exemptions.
fn options_with(defaults: &Value, exemptions: &Value) -> Result<ChainOptions, String> {
    let configuration = json!({
        "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
        "defaults": defaults, "exemptions": exemptions,
    });
    let pod_security = kybern_admission::parse_pod_security_settings(&configuration)?;
    Ok(ChainOptions { pod_security, ..ChainOptions::default() })
}

#[test]
fn namespace_without_labels_uses_the_cluster_defaults() {
    let baseline_options =
        options_with(&json!({"enforce": "baseline", "enforce-version": "v1.30"}), &json!({})).expect("settings");
    let send =
        |lister: &FakeLister| TestRequest::default().send_with_options(&baseline_options, lister, privileged_pod());
    let error = send(&FakeLister::new()).expect_err("refused");
    assert!(error.message.contains("violates PodSecurity \"baseline:v1.30\""), "{}", error.message);
    send(&lister_with_labels(&json!({"enforce": "privileged"}))).expect("the namespace's label takes precedence");
    for invalid in [json!({"enforce": "strict"}), json!({"enforced": "baseline"}), json!({"warn-version": "1.30"})] {
        options_with(&invalid, &json!({})).expect_err("invalid level, mode or version");
    }
}

#[test]
fn exempt_pods_are_not_checked() {
    let mut lister = FakeLister::new();
    lister.put("node.k8s.io", "runtimeclasses", "", "kata", json!({"handler": "kata"}));
    let mut sandboxed_pod = privileged_pod();
    sandboxed_pod["spec"]["runtimeClassName"] = json!("kata");
    for (exemptions, reason) in [
        (json!({}), None),
        (json!({"namespaces": ["other"], "usernames": ["other"], "runtimeClasses": ["other"]}), None),
        (json!({"namespaces": ["ns"]}), Some("namespace")),
        (json!({"usernames": ["jane"]}), Some("user")),
        (json!({"runtimeClasses": ["kata"]}), Some("runtimeClass")),
    ] {
        let (call, options) = (TestRequest::default(), options_with(&json!({"enforce": "baseline"}), &exemptions));
        let result = call.send_with_options(&options.expect("settings"), &lister, sandboxed_pod.clone());
        assert_eq!(result.is_ok(), reason.is_some(), "{exemptions}");
        let annotations = call.annotations.into_inner().expect("annotations");
        assert_eq!(annotations.get("pod-security.kubernetes.io/exempt").map(String::as_str), reason);
    }
}

#[test]
fn enforce_level_also_warns_about_workloads() {
    let call = TestRequest { group: "apps", resource: "deployments", ..TestRequest::default() };
    let workload = json!({"spec": {"template": privileged_pod()}});
    call.send(&lister_with_labels(&json!({"enforce": "baseline"})), workload).expect("a workload is never rejected");
    assert_eq!(call.warnings.into_inner().expect("warnings").len(), 1);
}
