//! Bodies of proxied requests and responses.

use crate::response::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use kybern_stream::mux::Channel;

/// Returns the data of a channel as chunks of a body.
pub(super) fn chunks(channel: Channel) -> BoxStream<'static, Bytes> {
    // Keep the whole channel alive, because dropping its sender would close it.
    let next = |mut channel: Channel| async move {
        let data = channel.receiver.recv().await.ok()??;
        Some((data.bytes, channel))
    };
    futures::stream::unfold(channel, next).boxed()
}

/// Reads a body to its end, or until it exceeds `limit` bytes. In the second case, also returns the unread rest.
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

/// Returns a body that consists of the bytes that were already read and the rest.
pub(super) fn resume_body(prefix: Bytes, rest: Incoming) -> Body {
    let first = futures::stream::iter([Ok(Frame::data(prefix))]);
    Body::from_body(StreamBody::new(first.chain(rest.into_data_stream().map(|b| b.map(Frame::data)))))
}
