//! Tests the history of the nodes' usage, with fake nodes and a paused clock.

use crate::helpers::no_body;
use kybern_console::Console;
use kybern_json::{Value, json};
use kybern_testkit::{Builder, TestServer};
use kybern_wire::node::{Close, Data, FromNode, Opened, ToNode, from_node, to_node};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const NODE_METRICS: &str = "/apis/metrics.k8s.io/v1beta1/nodes";

/// Connects a node that uses a quarter of a core and 1,000 bytes.
fn connect_node(server: &TestServer, name: &str) {
    let (stream, mut frames) = server.server.nodes().attach(name);
    tokio::spawn(async move {
        let summary = json!({"node": {"cpu": {"usageNanoCores": 250_000_000}, "memory": {"workingSetBytes": 1_000}}});
        while let Some(ToNode { channel, frame }) = frames.recv().await {
            if matches!(frame, Some(to_node::Frame::Open(_))) {
                let send = |frame| stream.deliver(FromNode { channel, frame: Some(frame) });
                send(from_node::Frame::Opened(Opened { code: 200, ..Opened::default() }));
                send(from_node::Frame::Data(Data { stream: 0, bytes: summary.to_string().into(), end: false }));
                send(from_node::Frame::Close(Close::default()));
            }
        }
    });
}

/// Returns a server with two nodes, which has run for one and a half intervals.
async fn run_server(console: Option<Console>) -> TestServer {
    let test_server = Builder::default().configure(|config| config.console = console).start().await;
    let (server, listener) = (test_server.server.clone(), TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    tokio::spawn(async move { server.serve(listener, None, CancellationToken::new()).await });
    connect_node(&test_server, "n1");
    connect_node(&test_server, "n2");
    tokio::time::sleep(Duration::from_secs(90)).await;
    test_server
}

/// Returns the cores and bytes of each sample.
async fn usage(server: &TestServer, path: &str) -> Value {
    let history = server.call("GET", &format!("{path}?history=true"), &no_body()).await.json();
    assert_eq!((&history["kind"], &history["intervalSeconds"]), (&json!("UsageHistory"), &json!(60)));
    history["samples"].as_array().expect("samples").iter().map(|sample| json!([sample[1], sample[2]])).collect()
}

#[tokio::test(start_paused = true)]
async fn nodes_are_sampled_before_anyone_asks() {
    let server = run_server(Some(Console::new(None))).await;
    assert_eq!(usage(&server, NODE_METRICS).await, json!([[0.5, 2_000]]));
    assert_eq!(usage(&server, &format!("{NODE_METRICS}/n1")).await, json!([[0.25, 1_000]]));
    assert_eq!(usage(&server, &format!("{NODE_METRICS}/unknown")).await, json!([]));
    // A user may be allowed to list only the nodes that a selector matches.
    for selector in ["fieldSelector=metadata.name%3Dn1", "labelSelector=team%3Dshop"] {
        let response = server.call("GET", &format!("{NODE_METRICS}?history=true&{selector}"), &no_body()).await;
        assert_eq!(response.code, 400, "{selector}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sampled_without_the_console() {
    assert_eq!(usage(&run_server(None).await, NODE_METRICS).await, json!([]));
}
