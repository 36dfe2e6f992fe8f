//! Sends requests one at a time on a long-lived gRPC stream. Heartbeats and read barriers are so small and frequent
//! that setting up a separate call for each would cost more than the request itself.

use parking_lot::Mutex;
use std::future::Future;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// Keeps a gRPC stream open between requests, so that the next request can reuse it.
pub(crate) struct RequestStream<Req, Resp>(Mutex<Option<OpenStream<Req, Resp>>>);

struct OpenStream<Req, Resp> {
    requests: mpsc::Sender<Req>,
    responses: Streaming<Resp>,
}

impl<Req, Resp> Default for RequestStream<Req, Resp> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<Req, Resp> RequestStream<Req, Resp> {
    /// Sends a request on the open stream, or on a new one that `open` creates. If the caller stops waiting,
    /// the stream is dropped, so that no later request receives the wrong response.
    ///
    /// # Errors
    /// The error that broke the stream. The next request opens a new one.
    pub(crate) async fn send<F>(
        &self,
        request: Req,
        open: impl FnOnce(ReceiverStream<Req>) -> F,
    ) -> Result<Resp, Status>
    where
        F: Future<Output = Result<Response<Streaming<Resp>>, Status>>,
    {
        let open_stream = self.0.lock().take();
        let send_result = match open_stream {
            // If the stream has ended in the meantime, `try_send` gives the request back.
            Some(open_stream) => {
                open_stream.requests.try_send(request).map(|()| open_stream).map_err(|e| e.into_inner())
            }
            None => Err(request),
        };
        let mut stream = match send_result {
            Ok(open_stream) => open_stream,
            Err(request) => {
                let (requests, receiver) = mpsc::channel(1);
                requests.try_send(request).map_err(|_| Status::internal("cannot queue the first request"))?;
                OpenStream { requests, responses: open(receiver.into()).await?.into_inner() }
            }
        };
        let response = stream.responses.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        *self.0.lock() = Some(stream);
        Ok(response)
    }
}
