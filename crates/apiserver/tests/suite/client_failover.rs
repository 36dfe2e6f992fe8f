//! Tests that the HTTPS client switches to another server when its current server is unavailable.

use crate::https_server::HttpsServer;
use bytes::Bytes;
use kybern_client::http::{HttpConfig, HttpTransport, tls_config};
use std::time::Duration;
use tokio::net::TcpListener;

/// Returns a client whose first server responds with 503, and whose second server works.
async fn client_with_unavailable_server() -> HttpTransport {
    let unavailable = HttpsServer::start(|_, _| (503, String::new())).await;
    let healthy = HttpsServer::start(|_, _| (200, "ok".to_owned())).await;
    let tls = tls_config(format!("{}\n{}", unavailable.ca, healthy.ca).as_bytes(), None).expect("two CAs");
    HttpTransport::new(HttpConfig::new(vec![unavailable.url, healthy.url], tls)).expect("a client")
}

#[tokio::test]
async fn a_read_is_retried_on_the_next_server_after_503() {
    let client = client_with_unavailable_server().await;
    assert_eq!(client.get_raw("/version").await.expect("the second server responds"), "ok");
}

#[tokio::test]
async fn a_write_is_not_retried_after_503_but_the_next_write_uses_another_server() {
    let client = client_with_unavailable_server().await;
    assert_eq!(client.post_raw("/write", Bytes::new()).await.expect_err("the first server fails").code, 503);
    assert_eq!(client.post_raw("/write", Bytes::new()).await.expect("the second server responds"), "ok");
}

#[tokio::test]
async fn requests_use_another_server_after_a_timeout() {
    let stalled_listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let healthy = HttpsServer::start(|_, _| (200, "ok".to_owned())).await;
    let tls = tls_config(healthy.ca.as_bytes(), None).expect("a CA");
    let servers = vec![format!("https://{}", stalled_listener.local_addr().expect("an address")), healthy.url];
    // The request times out before the connection attempt does.
    let config = HttpConfig { timeout: Duration::from_secs(1), ..HttpConfig::new(servers, tls) };
    let client = HttpTransport::new(config).expect("a client");
    // On a busy machine, the healthy server may time out too.
    for _ in 0..60 {
        if client.get_raw("/version").await.is_ok() {
            return;
        }
    }
    panic!("the client never switched to the healthy server");
}
