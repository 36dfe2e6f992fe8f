//! Tests watches as browsers use them: over WebSocket, with the token in a subprotocol.

use crate::helpers::{CONFIG_MAPS, create_config_maps};
use crate::sockets::{TestListener, serve};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http_body_util::Empty;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kybern_json::Value;
use kybern_stream::Role;
use kybern_stream::websocket::{self, Message};
use kybern_testkit::TestServer;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;

/// Requests a WebSocket. Returns the response's code and subprotocol, and the WebSocket if the upgrade succeeded.
pub async fn open(
    listener: &TestListener,
    path: &str,
    headers: &[(&str, &str)],
) -> (u16, String, Option<WebSocketStream<TokioIo<Upgraded>>>) {
    let tcp = TcpStream::connect(listener.address).await.expect("connected");
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tcp)).await.expect("a client");
    tokio::spawn(connection.with_upgrades());
    let mut request = http::Request::get(path).header("host", "kybern");
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    for (name, value) in upgrade.iter().chain(headers) {
        request = request.header(*name, *value);
    }
    let response = sender.send_request(request.body(Empty::<Bytes>::new()).expect("a request")).await;
    let response = response.expect("a response");
    let code = response.status().as_u16();
    let selected_protocol =
        response.headers().get("sec-websocket-protocol").map_or("", |v| v.to_str().expect("text")).to_owned();
    if code != 101 {
        return (code, selected_protocol, None);
    }
    let io = TokioIo::new(hyper::upgrade::on(response).await.expect("upgraded"));
    (code, selected_protocol, Some(websocket::open(io, Role::Client).await))
}

fn token_protocol(token: &str) -> String {
    format!("base64url.bearer.authorization.k8s.io.{}", URL_SAFE_NO_PAD.encode(token))
}

async fn next_event(socket: &mut WebSocketStream<TokioIo<Upgraded>>) -> (String, String) {
    let message = socket.next().await.expect("open").expect("a message");
    let Message::Text(text) = message else { panic!("expected text, got {message:?}") };
    let event: Value = kybern_json::from_str(&text).expect("one event");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    (text(&event["type"]), text(&event["object"]["metadata"]["name"]))
}

#[tokio::test]
async fn a_watch_sends_each_event_as_a_message() {
    let server = TestServer::start().await;
    create_config_maps(&server, &["a", "b"]).await;
    let listener = serve(&server).await;
    let protocol = format!("base64.binary.k8s.io, {}", token_protocol("admin"));
    let (code, selected_protocol, socket) =
        open(&listener, &format!("{CONFIG_MAPS}?watch=1"), &[("sec-websocket-protocol", &protocol)]).await;
    assert_eq!((code, selected_protocol.as_str()), (101, "base64.binary.k8s.io"), "the token is not sent back");
    let mut socket = socket.expect("a WebSocket");
    let added = |name: &str| ("ADDED".to_owned(), name.to_owned());
    assert_eq!(next_event(&mut socket).await, added("a"));
    assert_eq!(next_event(&mut socket).await, added("b"));
    socket.send(Message::text("ignored")).await.expect("sent");
    create_config_maps(&server, &["c"]).await;
    assert_eq!(next_event(&mut socket).await, added("c"));
    let shutdown = tokio::spawn(listener.shut_down());
    assert!(socket.next().await.expect("a close message").expect("a message").is_close());
    assert!(socket.next().await.is_none());
    shutdown.await.expect("a clean shutdown");
}

#[tokio::test]
async fn protobuf_events_are_binary_messages_without_a_length_prefix() {
    let server = TestServer::start().await;
    create_config_maps(&server, &["a"]).await;
    let listener = serve(&server).await;
    let headers = [("authorization", "Bearer admin"), ("accept", "application/vnd.kubernetes.protobuf")];
    let (_, selected_protocol, socket) = open(&listener, &format!("{CONFIG_MAPS}?watch=1"), &headers).await;
    assert_eq!(selected_protocol, "");
    let message = socket.expect("a WebSocket").next().await.expect("open").expect("a message");
    let Message::Binary(bytes) = message else { panic!("expected bytes, got {message:?}") };
    assert!(bytes.starts_with(b"\x0a\x05ADDED"), "{bytes:?}");
}

#[tokio::test]
async fn websocket_needs_one_valid_token_and_another_subprotocol() {
    let server = TestServer::start().await;
    let listener = serve(&server).await;
    let (token_only, two_tokens) =
        (token_protocol("admin"), format!("a, {}, {}", token_protocol("admin"), token_protocol("admin")));
    let invalid_base64 = "a, base64url.bearer.authorization.k8s.io.%%";
    for protocol in ["a", &token_only, &two_tokens, invalid_base64] {
        let (code, selected_protocol, _) =
            open(&listener, &format!("{CONFIG_MAPS}?watch=1"), &[("sec-websocket-protocol", protocol)]).await;
        assert_eq!((code, selected_protocol.as_str()), (401, ""), "{protocol}");
    }
}
