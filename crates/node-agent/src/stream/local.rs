//! Requests from within the agent, such as those from the kubelet API. They reach the same handlers as the requests
//! that a server sends over its reverse stream.

use super::{PendingChannel, StreamHandlers};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kybern_api::error::Status;
use kybern_stream::mux::{Channel, ChannelError, Link};
use kybern_wire::node::open::StreamTarget;
use kybern_wire::node::{FromNode, Opened, from_node};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// The ID of the only channel between the client's `Link` and the node's.
const CHANNEL_ID: u64 = 1;

/// The body of a response. Dropping it ends the request.
pub(crate) type ResponseBytes = BoxStream<'static, Result<Bytes, ChannelError>>;

impl StreamHandlers {
    /// Serves a request, and returns the response's metadata and body.
    ///
    /// # Errors
    /// Returns the Status with which the handler rejected the request.
    pub(crate) async fn serve_local_request(
        self: Arc<Self>,
        target: StreamTarget,
    ) -> Result<(Opened, ResponseBytes), Status> {
        let (mut client, node) = connect_channels().ok_or_else(|| Status::internal("cannot create a channel"))?;
        let (outgoing_frames, mut responses) = mpsc::unbounded_channel();
        let pending_channel = PendingChannel { id: CHANNEL_ID, channel: node, outgoing_frames };
        let task = AbortOnDropHandle::new(tokio::spawn(async move { self.serve(Some(target), pending_channel).await }));
        if let Some(FromNode { frame: Some(from_node::Frame::Opened(opened)), .. }) = responses.recv().await {
            return Ok((opened, response_bytes(client, task)));
        }
        Err(match client.receiver.recv().await {
            Err(ChannelError::Remote(text)) => {
                Status::from_json(500, text.as_bytes()).unwrap_or_else(|| Status::internal(text))
            }
            _ => Status::internal("the request got no response"),
        })
    }
}

/// Returns the two ends of a new channel: the client's and the node's.
fn connect_channels() -> Option<(Channel, Channel)> {
    // The links refer to each other, so one of the references is weak.
    let node_link_cell: Arc<OnceLock<Weak<Link>>> = Arc::default();
    let shared_node_link = node_link_cell.clone();
    let client_link = Link::new(Box::new(move |id, body| {
        let Some(link) = shared_node_link.get().and_then(Weak::upgrade) else { return false };
        link.deliver(id, body);
        true
    }));
    let to_client = client_link.clone();
    let node_link = Link::new(Box::new(move |id, body| {
        to_client.deliver(id, body);
        true
    }));
    node_link_cell.set(Arc::downgrade(&node_link)).ok();
    Some((client_link.register(CHANNEL_ID)?, node_link.register(CHANNEL_ID)?))
}

fn response_bytes(channel: Channel, task: AbortOnDropHandle<()>) -> ResponseBytes {
    let bytes = stream::unfold((channel, task), |(mut channel, task)| async move {
        let next = match channel.receiver.recv().await {
            Ok(data) => Ok(data?.bytes),
            Err(error) => Err(error),
        };
        Some((next, (channel, task)))
    });
    bytes.boxed()
}
