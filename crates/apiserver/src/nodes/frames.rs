//! Converts between the frames on a channel (one request to a node, such as an exec) and node protocol messages.

use kybern_api::error::Status;
use kybern_stream::mux::{Data, FrameBody, FrameSink};
use kybern_wire::node as pb;
use kybern_wire::node::{FromNode, ToNode, from_node, to_node};
use tokio::sync::mpsc;

/// A queue of messages to a node, into which a `Link` writes the frames for all of its channels.
pub(crate) trait ToNodeQueue {
    /// Returns a sink that converts channel frames to messages.
    fn into_frame_sink(self) -> FrameSink;
}

impl ToNodeQueue for mpsc::UnboundedSender<ToNode> {
    fn into_frame_sink(self) -> FrameSink {
        Box::new(move |channel, body| {
            let frame = match body {
                FrameBody::Data(d) => to_node::Frame::Data(pb::Data { stream: d.stream, bytes: d.bytes, end: d.end }),
                FrameBody::Close(error) => to_node::Frame::Close(pb::Close { error }),
                FrameBody::Credit(bytes) => to_node::Frame::Credit(bytes),
            };
            self.send(ToNode { channel, frame: Some(frame) }).is_ok()
        })
    }
}

/// Converts a node's message on an open channel into a channel frame. Returns `None` for `Hello` and `Opened`.
pub(crate) fn to_frame_body(frame: from_node::Frame) -> Option<FrameBody> {
    Some(match frame {
        from_node::Frame::Data(d) => FrameBody::Data(Data { stream: d.stream, bytes: d.bytes, end: d.end }),
        from_node::Frame::Close(c) => FrameBody::Close(c.error),
        from_node::Frame::Credit(bytes) => FrameBody::Credit(bytes),
        from_node::Frame::Hello(_) | from_node::Frame::Opened(_) => return None,
    })
}

/// Converts a frame to the form in which a node would send it. Used by a server that relays a channel.
pub(crate) fn message_from_node(channel: u64, body: FrameBody) -> FromNode {
    let frame = match body {
        FrameBody::Data(d) => from_node::Frame::Data(pb::Data { stream: d.stream, bytes: d.bytes, end: d.end }),
        FrameBody::Close(error) => from_node::Frame::Close(pb::Close { error }),
        FrameBody::Credit(bytes) => from_node::Frame::Credit(bytes),
    };
    FromNode { channel, frame: Some(frame) }
}

/// Parses the error with which a node rejected a channel: either a Status in JSON or plain text.
pub(crate) fn parse_close_reason(text: &str) -> Status {
    Status::from_json(500, text.as_bytes()).unwrap_or_else(|| Status::internal(text))
}
