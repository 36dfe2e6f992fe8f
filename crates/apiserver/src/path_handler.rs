//! Handlers for additional URL paths that the `kybern` binary registers with the API server.

use bytes::Bytes;
use futures::stream::BoxStream;
use kybern_api::attributes::UserInfo;
use kybern_api::error::Status;

/// Handles POST requests to one path. They are authenticated and authorized like other non-resource requests, and must
/// also pass the path's rule in [`crate::own_routes::ROUTES`].
#[async_trait::async_trait]
pub trait PathHandler: Send + Sync + 'static {
    /// Handles a request.
    ///
    /// # Errors
    /// The Status to return to the client.
    async fn post(&self, user: &UserInfo, body: Bytes) -> Result<PathResponse, Status>;
}

/// The response of a [`PathHandler`].
pub enum PathResponse {
    /// A JSON document.
    Json(Bytes),
    /// A byte stream that is produced as the client reads it.
    Stream(BoxStream<'static, Bytes>),
}

impl From<Vec<u8>> for PathResponse {
    fn from(json: Vec<u8>) -> Self {
        Self::Json(json.into())
    }
}
