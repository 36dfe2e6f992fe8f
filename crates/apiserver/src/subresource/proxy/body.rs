//! Bodies of proxied requests and responses.

use crate::nodes::NodeChannel;
use crate::response::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;

/// Returns a body that streams the data from a node's channel. Reading the body fails if the channel is interrupted.
pub(super) fn from_channel(channel: NodeChannel) -> Body {
    Body::from_body(StreamBody::new(channel.into_byte_stream().map(|chunk| chunk.map(Frame::data))))
}

/// Reads a body to its end, or until more than `limit` bytes have been read. In the second case, also returns the
/// unread remainder of the body.
pub(super) async fn read_up_to(mut body: Incoming, limit: usize) -> Result<(Bytes, Option<Incoming>), hyper::Error> {
    let mut buffer = BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            buffer.extend_from_slice(&data);
        }
        if buffer.len() > limit {
            return Ok((buffer.freeze(), Some(body)));
        }
    }
    Ok((buffer.freeze(), None))
}

/// Returns a body that yields `prefix`, the bytes that were already read, followed by `rest`.
pub(super) fn resume_body(prefix: Bytes, rest: Incoming) -> Body {
    let first = futures::stream::iter([Ok(Frame::data(prefix))]);
    Body::from_body(StreamBody::new(first.chain(rest.into_data_stream().map(|chunk| chunk.map(Frame::data)))))
}
