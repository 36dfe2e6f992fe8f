//! The body of a request that is sent to a backend. Its size is limited. If a connection fails before any of the body
//! has been read, the body can be sent again.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Reasons why a body ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The body exceeds its size limit.
    #[error("the body is too large")]
    TooLarge,
    /// The client's body is incomplete.
    #[error("the client did not send the whole body")]
    Client(#[from] hyper::Error),
}

struct Shared {
    body: Incoming,
    /// The number of bytes left before the size limit is reached, or `None` if there is no limit.
    remaining: Option<u64>,
    too_large: bool,
    started: bool,
    made_progress: bool,
}

/// A request body that is shared between the attempts to send the request.
#[derive(Clone)]
pub(crate) struct SharedBody(Arc<Mutex<Shared>>);

impl SharedBody {
    pub(crate) fn new(body: Incoming, limit: Option<u64>) -> Self {
        let shared = Shared { body, remaining: limit, too_large: false, started: false, made_progress: false };
        Self(Arc::new(Mutex::new(shared)))
    }
    /// Returns true if another attempt can still send the whole body.
    pub(crate) fn is_replayable(&self) -> bool {
        !self.0.lock().started
    }
    /// Returns true if the body exceeded its size limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.0.lock().too_large
    }
    /// Returns true if a part of the body was sent since the last call.
    pub(crate) fn take_progress(&self) -> bool {
        std::mem::take(&mut self.0.lock().made_progress)
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut shared = self.0.lock();
        let Some(frame) = ready!(Pin::new(&mut shared.body).poll_frame(cx)) else { return Poll::Ready(None) };
        let frame = frame?;
        (shared.started, shared.made_progress) = (true, true);
        if let (Some(remaining), Some(data)) = (shared.remaining, frame.data_ref()) {
            match remaining.checked_sub(data.len() as u64) {
                Some(rest) => shared.remaining = Some(rest),
                None => {
                    shared.too_large = true;
                    return Poll::Ready(Some(Err(Error::TooLarge)));
                }
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }
    fn is_end_stream(&self) -> bool {
        self.0.lock().body.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.0.lock().body.size_hint()
    }
}
