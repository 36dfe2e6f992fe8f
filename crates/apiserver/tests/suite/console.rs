//! Tests the web console, and requests that browsers send on behalf of other sites.

use crate::helpers::{CONFIG_MAPS, no_body};
use bytes::Bytes;
use kybern_api::attributes::UserInfo;
use kybern_api::environment::Lister;
use kybern_apiserver::listeners::peer::PeerCertificates;
use kybern_authn::{AuthOutcome, Authenticator, Credentials};
use kybern_console::Console;
use kybern_testkit::{Builder, TestResponse, TestServer, objects};
use std::sync::Arc;

/// Sends a request without credentials.
async fn get(server: &TestServer, path: &str) -> TestResponse {
    server.http(http::Request::get(path).body(Bytes::new()).expect("a request")).await
}

#[tokio::test]
async fn the_console_needs_no_credentials_and_can_be_turned_off() {
    let server = Builder::default().configure(|c| c.console = Some(Console::new(None))).start().await;
    let page = get(&server, "/console").await;
    assert_eq!(page.code, 200);
    assert_eq!(page.headers["content-type"], "text/html; charset=utf-8");
    assert!(page.text().contains("/console/main.js"), "{}", page.text());
    assert_eq!(get(&server, "/console/none").await.code, 404);
    for path in ["/", "/api", "/consoles", CONFIG_MAPS] {
        assert_eq!(get(&server, path).await.code, 401, "{path}");
    }
    let without_console = TestServer::start().await;
    assert_eq!(get(&without_console, "/console").await.code, 401);
    assert_eq!(without_console.call("GET", "/console", &no_body()).await.code, 404);
}

/// Authenticates any client that presents a certificate. The user name is always `ann`.
pub struct ByCertificate;

impl Authenticator for ByCertificate {
    fn authenticate(&self, credentials: &Credentials<'_>, _: &dyn Lister) -> AuthOutcome {
        if credentials.chain.is_empty() {
            return AuthOutcome::NoOpinion;
        }
        AuthOutcome::Authenticated(Arc::new(UserInfo { name: "ann".into(), ..UserInfo::default() }))
    }
}

#[tokio::test]
async fn cross_site_requests_cannot_use_the_client_certificate() {
    let server = Builder::default().authenticator(Arc::new(ByCertificate)).start().await;
    let create = async |name: &str, site: &str| {
        let object = Bytes::from(objects::config_map(name, "x").to_string());
        let request = http::Request::post(CONFIG_MAPS).header("content-type", "application/json");
        let request = request.header("sec-fetch-site", site).version(http::Version::HTTP_2);
        let mut request = request.body(object).expect("a request");
        request.extensions_mut().insert(PeerCertificates(Arc::new(vec![vec![1]])));
        server.http(request).await.code
    };
    assert_eq!(create("same-origin", "same-origin").await, 201);
    assert_eq!(create("cross-site", "cross-site").await, 401);
    assert_eq!(create("same-site", "same-site").await, 401);
}
