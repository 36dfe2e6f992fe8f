//! Tests for the DeviceAdminAccess plugin.

use crate::support::{FakeLister, TestRequest};
use kybern_admission::Operation;
use kybern_json::{Value, json};

fn claim(admin_access: bool) -> Value {
    let exactly = json!({"deviceClassName": "gpu", "adminAccess": admin_access});
    json!({"spec": {"devices": {"requests": [{"name": "a", "exactly": exactly}]}}})
}

#[test]
fn claims_with_admin_access_require_a_labeled_namespace() {
    let mut lister = FakeLister::new();
    let label = json!({"resource.kubernetes.io/admin-access": "true"});
    lister.put("", "namespaces", "", "admins", json!({"metadata": {"labels": label}}));
    let send = |resource, namespace, object| {
        let call = TestRequest { group: "resource.k8s.io", resource, namespace, ..TestRequest::default() };
        call.send(&lister, object).map(drop).map_err(|status| status.message)
    };
    let error = send("resourceclaims", "ns", claim(true)).expect_err("no label");
    assert!(error.contains("spec.devices.requests[0].exactly.adminAccess: Forbidden: admin access"), "{error}");
    let template = json!({"spec": claim(true)});
    assert!(send("resourceclaimtemplates", "ns", template.clone()).is_err());
    assert_eq!(send("resourceclaimtemplates", "admins", template), Ok(()));
    assert_eq!(send("resourceclaims", "admins", claim(true)), Ok(()));
    assert_eq!(send("resourceclaims", "ns", claim(false)), Ok(()));
}

#[test]
fn an_allocation_grants_admin_access_in_labeled_namespaces_only() {
    let mut allocated_claim = claim(false);
    allocated_claim["status"] = json!({"allocation": {"devices": {"results": [{"device": "d", "adminAccess": true}]}}});
    let is_admitted_after = |old: Value| {
        let call = TestRequest {
            group: "resource.k8s.io",
            resource: "resourceclaims",
            subresource: "status",
            operation: Operation::Update,
            old: Some(old),
            ..TestRequest::default()
        };
        call.send(&FakeLister::new(), allocated_claim.clone()).is_ok()
    };
    assert!(!is_admitted_after(claim(false)));
    assert!(is_admitted_after(allocated_claim.clone()), "access that was already granted is not checked again");
}
