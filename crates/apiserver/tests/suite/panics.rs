//! Tests that a panic in the request pipeline fails only its own request.

use crate::helpers::{CONFIG_MAPS, code_and_reason, no_body};
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::environment::Lister;
use kybern_json::Value;
use kybern_rbac::{Authorizer, Decision};
use kybern_testkit::Builder;
use std::sync::Arc;

/// Panics when a collection is deleted, and allows everything else.
struct PanickingAuthorizer;

impl Authorizer for PanickingAuthorizer {
    fn authorize(&self, attributes: &Attributes, _: &dyn Lister) -> Decision {
        assert!(attributes.verb != "deletecollection", "injected");
        Decision::Allow(String::new())
    }
    fn rules_for(&self, _: &UserInfo, _: &str, _: &dyn Lister) -> Value {
        Value::Null
    }
}

#[tokio::test]
async fn a_request_that_panics_is_counted_and_answered_with_an_internal_error() {
    let server = Builder::default().authorizer(Arc::new(PanickingAuthorizer)).start().await;
    let response = server.call("DELETE", CONFIG_MAPS, &no_body()).await;
    assert_eq!(code_and_reason(&response), "500 InternalError");
    assert!(kybern_supervise::panic_counts().contains_key("request"));
    assert_eq!(server.call("GET", CONFIG_MAPS, &no_body()).await.code, 200);
}
