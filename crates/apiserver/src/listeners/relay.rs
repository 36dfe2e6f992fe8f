//! The listener for other servers: opens channels to the nodes that are connected to this server.

use crate::listeners::caller::StreamCaller;
use crate::nodes::message_from_node;
use crate::state::ServerState;
use futures::StreamExt;
use futures::stream::BoxStream;
use kybern_stream::mux::{Data, FrameBody, Link, splice};
use kybern_wire::node::relay_server::Relay;
use kybern_wire::node::{FromNode, RelayFrame, ToNode, from_node, to_node};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Streaming};

/// The relay service, which gives other servers access to the nodes that are connected to this server.
#[derive(Debug, Clone)]
pub struct RelayService(pub(super) Arc<ServerState>);

#[tonic::async_trait]
impl Relay for RelayService {
    type OpenStream = BoxStream<'static, Result<FromNode, tonic::Status>>;

    async fn open(&self, request: Request<Streaming<RelayFrame>>) -> Result<Response<Self::OpenStream>, tonic::Status> {
        let caller = StreamCaller::of(&request)?;
        let mut frames = request.into_inner();
        let first_frame = frames.message().await?.ok_or_else(|| tonic::Status::invalid_argument("no frame"))?;
        let (channel_id, target) = match first_frame.frame {
            Some(ToNode { channel, frame: Some(to_node::Frame::Open(open)) }) => (channel, open.stream_target),
            _ => return Err(tonic::Status::invalid_argument("the first frame must open a channel")),
        };
        let target = target.ok_or_else(|| tonic::Status::invalid_argument("nothing to open"))?;
        let (out, queue) = mpsc::unbounded_channel();
        let node_channel = match self.0.connections.nodes.open_local(&first_frame.node, target).await {
            Ok(Some(channel)) => channel,
            Ok(None) => return Err(tonic::Status::not_found("the node is not connected here")),
            // Report the error as the node itself would: close the channel before it is open.
            Err(status) => {
                let status_json = String::from_utf8(status.to_json()).unwrap_or_default();
                out.send(message_from_node(channel_id, FrameBody::Close(status_json))).ok();
                return Ok(Response::new(UnboundedReceiverStream::new(queue).map(Ok).boxed()));
            }
        };
        out.send(FromNode { channel: channel_id, frame: Some(from_node::Frame::Opened(node_channel.open_response)) })
            .ok();
        let multiplexer =
            Link::new(Box::new(move |channel_id, body| out.send(message_from_node(channel_id, body)).is_ok()));
        let peer_channel =
            multiplexer.register(channel_id).ok_or_else(|| tonic::Status::internal("cannot open the channel"))?;
        let read_frames = async move {
            while let Ok(Some(frame)) = frames.message().await {
                if let Some(body) = frame.frame.and_then(|f| f.frame).and_then(to_mux_body) {
                    multiplexer.deliver(channel_id, body);
                }
            }
            multiplexer.close();
        };
        caller.spawn(async move {
            let spliced = splice(peer_channel, node_channel.channel);
            tokio::pin!(spliced);
            tokio::select! {
                () = &mut spliced => {}
                // The other server has disconnected; both directions end.
                () = read_frames => spliced.await,
            }
        });
        Ok(caller.respond(UnboundedReceiverStream::new(queue).map(Ok)))
    }
}

/// Converts a frame from the other server into a frame for the multiplexed channel. Returns `None` for `Open`, because
/// the channel is already open.
fn to_mux_body(frame: to_node::Frame) -> Option<FrameBody> {
    Some(match frame {
        to_node::Frame::Data(d) => FrameBody::Data(Data { stream: d.stream, bytes: d.bytes, end: d.end }),
        to_node::Frame::Close(c) => FrameBody::Close(c.error),
        to_node::Frame::Credit(bytes) => FrameBody::Credit(bytes),
        to_node::Frame::Open(_) => return None,
    })
}
