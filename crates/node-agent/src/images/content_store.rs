//! containerd's content store.

use crate::error::{Error, Result};
use kybern_wire::containerd::services::content::v1 as pb;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

/// The containerd namespace that holds the images and containers of CRI clients.
const NAMESPACE: &str = "k8s.io";

/// A client for the image blobs that containerd stores for CRI.
#[derive(Debug, Clone)]
pub struct ContentStore {
    channel: Channel,
}

impl ContentStore {
    /// Creates a client on a channel to containerd.
    pub fn new(channel: Channel) -> Self {
        Self { channel }
    }

    fn client(&self) -> pb::content_client::ContentClient<Channel> {
        pb::content_client::ContentClient::new(self.channel.clone())
    }

    /// Returns the size of a blob in bytes. None if it is missing or incomplete.
    ///
    /// # Errors
    /// When containerd does not respond.
    pub async fn size(&self, digest: &str) -> Result<Option<u64>> {
        let result = self.client().info(namespaced_request(pb::InfoRequest { digest: digest.into() })).await;
        match result {
            Ok(response) => Ok(response.into_inner().info.and_then(|i| u64::try_from(i.size).ok())),
            Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
            Err(status) => Err(Error::runtime("ContentInfo")(status)),
        }
    }

    /// Returns a blob's bytes from `offset` to the end.
    ///
    /// # Errors
    /// When containerd does not respond.
    pub async fn read(&self, digest: &str, offset: u64) -> Result<Streaming<pb::ReadContentResponse>> {
        let offset = i64::try_from(offset).unwrap_or(i64::MAX);
        let request = namespaced_request(pb::ReadContentRequest { digest: digest.into(), offset, size: 0 });
        let response = self.client().read(request).await.map_err(Error::runtime("ReadContent"))?;
        Ok(response.into_inner())
    }
}

/// Creates a request in the containerd namespace that CRI uses.
pub(super) fn namespaced_request<T>(body: T) -> Request<T> {
    let mut request = Request::new(body);
    request.metadata_mut().insert("containerd-namespace", MetadataValue::from_static(NAMESPACE));
    request
}
