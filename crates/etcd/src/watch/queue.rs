//! The responses that the client of a watch stream has not read yet.

use futures::stream::{self, Stream};
use kybern_wire::etcd as wire;
use prost::Message;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

/// Maximum number of responses that are queued for a slow client.
const QUEUE_LENGTH: usize = 16;

/// Maximum total size in bytes of the responses in one queue. A larger response is queued alone.
const QUEUE_BYTES: u32 = 1 << 20;

/// Responses up to this size in bytes do not count towards the server's budget, so they are always delivered.
const SMALL_RESPONSE_BYTES: u32 = 8 << 10;

/// The error returned once the gRPC stream has ended.
pub(super) struct StreamClosed;

struct QueuedResponse {
    result: Result<wire::WatchResponse, Status>,
    server_permit: Option<OwnedSemaphorePermit>,
    _queue_permit: Option<OwnedSemaphorePermit>,
}

impl QueuedResponse {
    fn error(status: Status) -> Self {
        Self { result: Err(status), server_permit: None, _queue_permit: None }
    }
}

/// The sending side of a stream's queue. Both budgets have one permit per byte.
#[derive(Clone)]
pub(super) struct ResponseSender {
    sender: mpsc::Sender<QueuedResponse>,
    queue_budget: Arc<Semaphore>,
    server_budget: Arc<Semaphore>,
}

/// Creates a queue whose responses count towards `server_budget`, which all streams share.
pub(super) fn channel(
    server_budget: Arc<Semaphore>,
) -> (ResponseSender, impl Stream<Item = Result<wire::WatchResponse, Status>> + Send + 'static) {
    let (sender, receiver) = mpsc::channel::<QueuedResponse>(QUEUE_LENGTH);
    // A response stays in the transport's buffer until the client reads it, so it counts until the next one is polled.
    let responses =
        stream::unfold((receiver, None::<OwnedSemaphorePermit>), |(mut receiver, previous_permit)| async move {
            drop(previous_permit);
            let response = receiver.recv().await?;
            Some((response.result, (receiver, response.server_permit)))
        });
    let queue_budget = Arc::new(Semaphore::new(QUEUE_BYTES as usize));
    (ResponseSender { sender, queue_budget, server_budget }, responses)
}

impl ResponseSender {
    /// Waits for room in the queue, and appends a response. If the server's budget is used up, ends the stream with
    /// `Unavailable` instead, so that the client reconnects and resumes its watches.
    pub(super) async fn send(&self, response: wire::WatchResponse) -> Result<(), StreamClosed> {
        let size = u32::try_from(response.encoded_len()).unwrap_or(u32::MAX);
        let counted_bytes = if size > SMALL_RESPONSE_BYTES { size } else { 0 };
        let Ok(server_permit) = self.server_budget.clone().try_acquire_many_owned(counted_bytes) else {
            drop(response);
            self.send_error(Status::unavailable("etcdserver: too many unread watch responses")).await;
            return Err(StreamClosed);
        };
        let queue_permit = self.queue_budget.clone().acquire_many_owned(size.min(QUEUE_BYTES)).await.ok();
        let response =
            QueuedResponse { result: Ok(response), server_permit: Some(server_permit), _queue_permit: queue_permit };
        self.sender.send(response).await.map_err(|_| StreamClosed)
    }

    /// Waits for room in the queue, and appends the error that ends the stream.
    pub(super) async fn send_error(&self, status: Status) {
        // This only fails if the client is gone.
        let _ = self.sender.send(QueuedResponse::error(status)).await;
    }

    /// Appends the error that ends the stream, unless the client is gone or does not read.
    pub(super) fn try_send_error(&self, status: Status) {
        let _ = self.sender.try_send(QueuedResponse::error(status));
    }

    /// Waits until the client is gone.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt};

    fn response(size: usize) -> wire::WatchResponse {
        wire::WatchResponse { cancel_reason: "x".repeat(size), ..wire::WatchResponse::default() }
    }

    #[tokio::test]
    async fn a_large_response_waits_until_the_previous_one_is_read() {
        let (sender, responses) = channel(Arc::new(Semaphore::new(8 << 20)));
        let mut responses = responses.boxed();
        assert!(sender.send(response(2 << 20)).await.is_ok());
        assert!(sender.send(response(2 << 20)).now_or_never().is_none());
        assert!(matches!(responses.next().await, Some(Ok(_))));
        assert!(sender.send(response(2 << 20)).await.is_ok());
    }

    #[tokio::test]
    async fn a_stream_ends_if_its_response_exceeds_the_shared_budget() {
        let budget = Arc::new(Semaphore::new(100_000));
        let (stalled_sender, unread_responses) = channel(budget.clone());
        assert!(stalled_sender.send(response(99_000)).await.is_ok());
        let (sender, responses) = channel(budget.clone());
        let mut responses = responses.boxed();
        assert!(sender.send(response(2_000)).await.is_ok(), "small responses do not count");
        assert!(sender.send(response(20_000)).await.is_err());
        assert!(matches!(responses.next().await, Some(Ok(_))));
        assert!(matches!(responses.next().await, Some(Err(status)) if status.code() == tonic::Code::Unavailable));
        drop(unread_responses);
        assert_eq!(budget.available_permits(), 100_000);
    }
}
