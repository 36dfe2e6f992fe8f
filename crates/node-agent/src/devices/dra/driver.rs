//! The gRPC client for a Dynamic Resource Allocation (DRA) driver.

use super::claims::PreparedDevice;
use crate::error::{Error, Result};
use crate::plugins::call;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http_body_util::Empty;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kybern_node_runtime::cri::channel;
use kybern_node_support::unix_socket;
use kybern_wire::dra as pb;
use kybern_wire::dra_health::{NodeWatchResourcesRequest, NodeWatchResourcesResponse};
use prost::Message;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// The time limit for preparing devices. It is the same as the kubelet's.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

/// The supported gRPC services, as pairs of the short name that a plugin registers with and the full gRPC name. Both
/// versions use the same messages.
const SERVICES: [(&str, &str); 2] = [
    ("v1.DRAPlugin", "k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin"),
    ("v1beta1.DRAPlugin", "k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin"),
];

/// The result for each claim, by claim UID.
pub(super) type ClaimResults<T> = BTreeMap<String, std::result::Result<T, String>>;

/// Calls a driver.
#[derive(Debug, Clone)]
pub(super) struct DriverClient {
    channel: Channel,
    /// The gRPC name of the service.
    service: &'static str,
}

/// Returns the full gRPC name of the first service in `offered` that the agent supports.
///
/// # Errors
/// When the agent supports none of them.
pub(super) fn choose_service(offered: &[String]) -> std::result::Result<&'static str, String> {
    if offered.is_empty() {
        return Err("empty list of supported gRPC services (aka supported versions)".into());
    }
    let grpc_name = |name: &String| SERVICES.iter().find(|(short, _)| short == name).map(|(_, service)| *service);
    offered.iter().find_map(grpc_name).ok_or_else(|| {
        let supported = SERVICES.map(|(name, _)| name);
        format!("none of services supported by the plugin ({offered:?}) are supported by the kubelet ({supported:?})")
    })
}

/// Returns the gRPC path of the health stream. Both versions use the same messages.
pub(super) fn choose_health_path(offered: &[String]) -> &'static str {
    if offered.iter().any(|service| service == "v1.DRAResourceHealth") {
        "/v1.DRAResourceHealth/NodeWatchResources"
    } else {
        "/v1alpha1.DRAResourceHealth/NodeWatchResources"
    }
}

impl DriverClient {
    /// Creates a client that connects to the driver's socket on first use.
    pub(super) fn new(socket: &Path, service: &'static str) -> Result<Self> {
        Ok(Self { channel: channel(socket)?, service })
    }

    /// Asks the driver to prepare the devices allocated to these claims.
    pub(super) async fn prepare(&self, claims: Vec<pb::Claim>) -> Result<ClaimResults<Vec<PreparedDevice>>> {
        let request = pb::NodePrepareResourcesRequest { claims };
        let response: pb::NodePrepareResourcesResponse = self.call("NodePrepareResources", request).await?;
        let to_prepared_device = |device: pb::Device| PreparedDevice {
            requests: device.request_names,
            pool: device.pool_name,
            device: device.device_name,
            cdi_devices: device.cdi_device_ids,
            share_id: device.share_id,
        };
        let to_result = |claim: pb::NodePrepareResourceResponse| match claim.error {
            error if error.is_empty() => Ok(claim.devices.into_iter().map(to_prepared_device).collect()),
            error => Err(error),
        };
        Ok(response.claims.into_iter().map(|(uid, claim)| (uid, to_result(claim))).collect())
    }

    /// Asks the driver to release the devices allocated to these claims.
    pub(super) async fn unprepare(&self, claims: Vec<pb::Claim>) -> Result<ClaimResults<()>> {
        let request = pb::NodeUnprepareResourcesRequest { claims };
        let response: pb::NodeUnprepareResourcesResponse = self.call("NodeUnprepareResources", request).await?;
        let to_result = |error: String| if error.is_empty() { Ok(()) } else { Err(error) };
        Ok(response.claims.into_iter().map(|(uid, claim)| (uid, to_result(claim.error))).collect())
    }

    /// Opens the stream of health reports at `path`.
    pub(super) async fn watch_health(
        &self,
        path: &'static str,
    ) -> std::result::Result<Response<Streaming<NodeWatchResourcesResponse>>, Status> {
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.map_err(|e| Status::from_error(e.into()))?;
        let request = Request::new(NodeWatchResourcesRequest {});
        client.server_streaming(request, PathAndQuery::from_static(path), ProstCodec::default()).await
    }

    /// Calls a method, using the service version that the driver supports.
    async fn call<T, R>(&self, method: &str, request: T) -> Result<R>
    where
        T: Message + 'static,
        R: Message + Default + 'static,
    {
        let rpc = async {
            let path = format!("/{}/{method}", self.service);
            let path = PathAndQuery::try_from(path).map_err(|e| Status::internal(e.to_string()))?;
            let mut client = Grpc::new(self.channel.clone());
            client.ready().await.map_err(|e| Status::from_error(e.into()))?;
            let response: Response<R> = client.unary(Request::new(request), path, ProstCodec::default()).await?;
            Ok(response)
        };
        call(CALL_TIMEOUT, rpc).await.map_err(|e| Error::Setup(format!("{method}: {e}")))
    }
}

/// An idle connection to a driver, held open to detect when the driver exits.
pub(super) struct IdleConnection {
    _requests: http2::SendRequest<Empty<Bytes>>,
    connection: http2::Connection<TokioIo<UnixStream>, Empty<Bytes>, TokioExecutor>,
}

impl IdleConnection {
    /// Connects to a driver's socket.
    pub(super) async fn open(socket: &Path) -> std::io::Result<Self> {
        let stream = TokioIo::new(unix_socket::connect(socket).await?);
        let (requests, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.map_err(std::io::Error::other)?;
        Ok(Self { _requests: requests, connection })
    }

    /// Waits until the driver closes the connection, for example by exiting.
    pub(super) async fn closed(self) {
        let Self { _requests, connection } = self;
        // Any error means that the connection no longer exists.
        connection.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stable_health_service_is_preferred() {
        let offered = ["v1alpha1.DRAResourceHealth", "v1.DRAResourceHealth"].map(str::to_owned);
        assert!(choose_health_path(&offered).starts_with("/v1.DRA"));
        assert!(choose_health_path(&offered[..1]).starts_with("/v1alpha1.DRA"));
    }

    #[test]
    fn the_first_supported_service_is_used() {
        let choose = |names: &[&str]| choose_service(&names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>());
        assert_eq!(choose(&["v1alpha1.DRAResourceHealth", "v1beta1.DRAPlugin", "v1.DRAPlugin"]), Ok(SERVICES[1].1));
        assert_eq!(choose(&["v1.DRAPlugin"]), Ok(SERVICES[0].1));
        let message = "none of services supported by the plugin ([\"v9.X\"]) are supported by the kubelet";
        assert!(choose(&["v9.X"]).unwrap_err().starts_with(message));
        assert!(choose(&[]).is_err());
    }
}
