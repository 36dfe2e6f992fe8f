//! Port forwarding into pods.

use crate::audit::RecordSlot;
use crate::nodes::Nodes;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::query::Query;
use crate::response::body::Body;
use crate::response::websocket::{not_upgradable, switching_protocols};
use crate::state::ServerState;
use crate::subresource::target_pod::TargetPod;
use bytes::Bytes;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use kybern_api::error::Status;
use kybern_stream::forward::{ForwardedConnection, Forwarder, Sender};
use kybern_stream::negotiate::{self, Framing, Upgrade};
use kybern_stream::{Error, Role, mux};
use kybern_wire::node as pb;
use kybern_wire::node::open::StreamTarget;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The two streams that each forwarded connection has in the protocol between the server and the node.
const DATA_STREAM: u32 = 0;
const ERROR_STREAM: u32 = 1;

/// Forwards the client's connections into a pod.
pub(crate) async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: &AuthorizedRequest,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let pod = TargetPod::find(server, resource, auth).await?;
    pod.node_name()?; // Fails if the pod is not scheduled.
    let Upgrade { framing, headers } = negotiate::port_forward(request.headers()).map_err(not_upgradable)?;
    let ports = validated_ports(&auth.query, framing)?;
    let upgrade = hyper::upgrade::on(&mut request);
    let (nodes, drain) = (server.connections.nodes.clone(), server.tasks.drain.clone());
    let audit_record = RecordSlot::default();
    let response = switching_protocols(headers, &audit_record);
    server.tasks.spawn(async move {
        let _audit_record = audit_record;
        let forwarding = async {
            let io = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
            let forwarder = match framing {
                Framing::Channels(protocol) => Forwarder::for_ports(io, protocol, &ports).await?,
                framing => Forwarder::new(io, framing, Role::Server).await?,
            };
            serve(forwarder, nodes, Arc::new(pod)).await
        };
        tokio::select! {
            result = forwarding => if let Err(error) = result {
                tracing::debug!(%error, "port-forward ended");
            },
            () = drain.cancelled() => {}
        }
    });
    Ok(response)
}

/// Parses the query parameter `ports`. It may occur several times, and each value may be a comma-separated list.
pub(super) fn requested_ports(query: &Query) -> Result<Vec<u16>, Status> {
    let parse_port = |text: &str| {
        let port = text.parse().ok().filter(|port| *port > 0);
        port.ok_or_else(|| Status::bad_request(format!("unable to parse \"{text}\" as a port")))
    };
    query.values("ports").flat_map(|value| value.split(',')).map(parse_port).collect()
}

/// Returns the requested ports, and checks that `framing` can carry them. With WebSocket channels, at least one port is
/// required, and each port uses two channels.
fn validated_ports(query: &Query, framing: Framing) -> Result<Vec<u16>, Status> {
    let ports = requested_ports(query)?;
    let Framing::Channels(protocol) = framing else { return Ok(ports) };
    if ports.is_empty() {
        return Err(Status::bad_request("query parameter \"ports\" is required"));
    }
    let max_ports = protocol.max_channels() / 2;
    if ports.len() > max_ports {
        return Err(Status::bad_request(format!("too many ports: {} can forward {max_ports}", protocol.name())));
    }
    Ok(ports)
}

/// Serves forwarded connections until the client disconnects, which aborts all of them.
async fn serve(mut forwarder: Forwarder, nodes: Arc<Nodes>, pod: Arc<TargetPod>) -> Result<(), Error> {
    let mut connections = JoinSet::new();
    while let Some(connection) = forwarder.accept().await? {
        // Remove the tasks that have finished.
        while connections.try_join_next().is_some() {}
        connections.spawn(forward_connection(connection, nodes.clone(), pod.clone()));
    }
    Ok(())
}

async fn forward_connection(mut connection: ForwardedConnection, nodes: Arc<Nodes>, pod: Arc<TargetPod>) {
    let request = StreamTarget::PortForward(pb::PortForward {
        namespace: pod.namespace.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        port: connection.port.into(),
    });
    match nodes.open(&pod.node, request).await {
        Ok(node_channel) => relay_streams(connection, node_channel.channel).await,
        Err(status) => {
            let text = format!("error forwarding port {} to pod {}: {}", connection.port, pod.name, status.message);
            connection.error.send.send(text.into()).await.ok();
            end_streams([&mut connection.error.send, &mut connection.data.send]).await;
        }
    }
}

async fn end_streams(streams: [&mut Sender; 2]) {
    for stream in streams {
        stream.end().await.ok();
    }
}

/// Relays bytes in both directions until the pod has finished sending.
async fn relay_streams(connection: ForwardedConnection, channel: mux::Channel) {
    let ForwardedConnection { data, mut error, .. } = connection;
    let (mut to_client, mut from_client) = (data.send, data.recv);
    let mux::Channel { sender, mut receiver } = channel;
    let client_to_pod = async {
        while let Ok(Some(bytes)) = from_client.recv().await {
            if sender.send(DATA_STREAM, bytes).await.is_err() {
                return;
            }
        }
        sender.end(DATA_STREAM).ok();
    };
    let pod_to_client = async {
        loop {
            let data = match receiver.recv().await {
                Ok(Some(data)) => data,
                Ok(None) => break,
                Err(channel_error) => {
                    error.send.send(channel_error.to_string().into()).await.ok();
                    break;
                }
            };
            let sent = if data.stream == ERROR_STREAM {
                error.send.send(data.bytes).await
            } else {
                send_data(&mut to_client, data.bytes, data.end).await
            };
            if sent.is_err() {
                break;
            }
        }
        end_streams([&mut error.send, &mut to_client]).await;
    };
    tokio::pin!(client_to_pod, pod_to_client);
    // The pod may respond long after the client has finished sending.
    tokio::select! {
        () = &mut client_to_pod => pod_to_client.await,
        () = &mut pod_to_client => {}
    }
    sender.close(""); // An empty message means that there was no error.
}

async fn send_data(sender: &mut Sender, bytes: Bytes, end: bool) -> Result<(), Error> {
    sender.send(bytes).await?;
    if end { sender.end().await } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_stream::websocket::channels::Subprotocol;

    #[test]
    fn websocket_requests_need_valid_ports() {
        let many_ports = ["80"; 40].join(",");
        let cases = [
            ("ports=80,81", Some(vec![80, 81])),
            ("ports=80&ports=81", Some(vec![80, 81])),
            ("", None),
            ("ports=", None),
            ("ports=0", None),
            ("ports=65536", None),
            ("ports=http", None),
            (&format!("ports={many_ports}"), None),
        ];
        for (query, expected) in cases {
            let query = Query::parse(Some(query));
            assert_eq!(validated_ports(&query, Framing::Channels(Subprotocol::V4Base64)).ok(), expected, "{query:?}");
        }
        assert_eq!(validated_ports(&Query::default(), Framing::Spdy), Ok(Vec::new()));
    }
}
