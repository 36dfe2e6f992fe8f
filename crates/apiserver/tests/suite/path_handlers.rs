//! Tests the handlers that the `kybern` binary registers for additional paths.

use kybern_api::attributes::UserInfo;
use kybern_api::error::Status;
use kybern_apiserver::{PathHandler, PathResponse};
use kybern_json::Value;
use kybern_testkit::Builder;
use std::sync::Arc;

struct EmptyHandler;

#[async_trait::async_trait]
impl PathHandler for EmptyHandler {
    async fn post(&self, _: &UserInfo, _: bytes::Bytes) -> Result<PathResponse, Status> {
        Ok(b"{}".to_vec().into())
    }
}

#[tokio::test]
async fn a_path_handler_without_an_access_rule_is_refused() {
    let cases = [("/kybern/v1/snapshot", 200), ("/kybern/v1/unlisted", 403)];
    for (path, code) in cases {
        let server = Builder::default().path_handler(path, Arc::new(EmptyHandler)).start().await;
        assert_eq!(server.call("POST", path, &Value::Null).await.code, code, "{path}");
    }
}
