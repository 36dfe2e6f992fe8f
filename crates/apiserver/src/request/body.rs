//! The body of a request.

use crate::error::{too_large, unsupported_media};
use crate::response::body::BoxError;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use kybern_api::codec::{self, BodyType};
use kybern_api::error::Status;

/// A request body as sent.
#[derive(Debug, Clone, Default)]
pub struct RequestBody {
    /// Content-Type without parameters; empty when there was none.
    pub content_type: String,
    /// The body.
    pub bytes: Bytes,
}

impl RequestBody {
    /// Returns the format of an object in the body.
    ///
    /// # Errors
    /// 415 for an unsupported content type.
    pub fn body_type(&self) -> Result<BodyType, Status> {
        match self.content_type.as_str() {
            "" | "application/json" | "*/*" => Ok(BodyType::Json),
            "application/yaml" | "application/x-yaml" | "text/yaml" => Ok(BodyType::Yaml),
            codec::PROTOBUF => Ok(BodyType::Protobuf),
            _ => Err(unsupported_media(&["application/json", "application/yaml", codec::PROTOBUF])),
        }
    }
}

/// Reads a whole body.
///
/// # Errors
/// 413 if it has more than `max` bytes, 400 if it is incomplete.
pub(crate) async fn read_body<B>(body: B, max: usize) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes> + Send,
    B::Error: Into<BoxError>,
{
    match Limited::new(body, max).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large(max)),
        Err(error) => Err(Status::bad_request(format!("cannot read the body: {error}"))),
    }
}
