//! A registered driver, and the calls to its node service.

use super::record::VolumeRecord;
use crate::error::{Error, Result};
use crate::plugins::{Plugin, call};
use kybern_node_runtime::cri::channel;
use kybern_wire::csi as pb;
use pb::identity_client::IdentityClient;
use pb::node_client::NodeClient;
use pb::node_service_capability::rpc::Type as Capability;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tonic::Code;
use tonic::transport::Channel;

/// The timeout for mounting and unmounting, as in the kubelet.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for calls that only query information.
const INFO_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for `NodeGetVolumeStats`. It is short, because requests for the node's statistics wait for this call.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// The gRPC client for a CSI driver. Clones share a connection.
#[derive(Debug, Clone)]
pub(super) struct Driver {
    /// The driver's name.
    pub(super) name: String,
    client: NodeClient<Channel>,
    capabilities: BTreeSet<i32>,
}

impl Driver {
    /// Connects to the driver that has registered as `plugin`.
    ///
    /// # Errors
    /// When the driver does not respond, or its name differs from the one in its registration.
    pub(super) async fn connect(plugin: &Plugin) -> Result<Self> {
        let channel = channel(&plugin.endpoint)?;
        let mut identity = IdentityClient::new(channel.clone());
        let info = call(INFO_TIMEOUT, identity.get_plugin_info(pb::GetPluginInfoRequest {})).await?;
        if info.name != plugin.name {
            let message = format!("the driver at {} has the name {:?}", plugin.endpoint.display(), info.name);
            return Err(Error::Setup(message));
        }
        let mut client = NodeClient::new(channel);
        let response = call(INFO_TIMEOUT, client.node_get_capabilities(pb::NodeGetCapabilitiesRequest {})).await?;
        let capabilities = response.capabilities.into_iter().filter_map(|capability| {
            let pb::node_service_capability::Type::Rpc(rpc) = capability.r#type?;
            Some(rpc.r#type)
        });
        Ok(Self { name: info.name, client, capabilities: capabilities.collect() })
    }

    /// Returns true if the driver has a capability.
    pub(super) fn has_capability(&self, capability: Capability) -> bool {
        self.capabilities.contains(&i32::from(capability))
    }

    /// Returns true if the driver stages this volume on the node before publishing it to pods.
    pub(super) fn needs_staging(&self, volume: &VolumeRecord) -> bool {
        !volume.ephemeral && self.has_capability(Capability::StageUnstageVolume)
    }

    /// Returns the directory in which the driver stages a volume. Empty if it does not stage the volume.
    pub(super) fn staging_path(&self, volume: &VolumeRecord) -> String {
        if self.needs_staging(volume) { volume.staging_path().display().to_string() } else { String::new() }
    }

    /// Returns the driver's description of the node.
    pub(super) async fn node_info(&self) -> Result<pb::NodeGetInfoResponse> {
        call(INFO_TIMEOUT, self.client.clone().node_get_info(pb::NodeGetInfoRequest {})).await
    }

    /// Returns true if the driver responds.
    pub(super) async fn is_alive(&self) -> bool {
        self.node_info().await.is_ok()
    }

    pub(super) async fn stage(&self, request: pb::NodeStageVolumeRequest) -> Result<()> {
        call(MOUNT_TIMEOUT, self.client.clone().node_stage_volume(request)).await.map(drop)
    }

    pub(super) async fn publish(&self, request: pb::NodePublishVolumeRequest) -> Result<()> {
        call(MOUNT_TIMEOUT, self.client.clone().node_publish_volume(request)).await.map(drop)
    }

    pub(super) async fn unpublish(&self, volume_handle: &str, target: &Path) -> Result<()> {
        let target_path = target.display().to_string();
        let request = pb::NodeUnpublishVolumeRequest { volume_id: volume_handle.into(), target_path };
        ignore_not_found(call(MOUNT_TIMEOUT, self.client.clone().node_unpublish_volume(request)).await)
    }

    pub(super) async fn unstage(&self, volume_handle: &str, staging: &Path) -> Result<()> {
        let staging_target_path = staging.display().to_string();
        let request = pb::NodeUnstageVolumeRequest { volume_id: volume_handle.into(), staging_target_path };
        ignore_not_found(call(MOUNT_TIMEOUT, self.client.clone().node_unstage_volume(request)).await)
    }

    pub(super) async fn expand(&self, request: pb::NodeExpandVolumeRequest) -> Result<()> {
        call(MOUNT_TIMEOUT, self.client.clone().node_expand_volume(request)).await.map(drop)
    }

    pub(super) async fn stats(&self, request: pb::NodeGetVolumeStatsRequest) -> Result<pb::NodeGetVolumeStatsResponse> {
        call(STATS_TIMEOUT, self.client.clone().node_get_volume_stats(request)).await
    }
}

/// Returns true if the driver may still be working on a call that failed with this error.
pub(super) fn may_still_be_running(error: &Error) -> bool {
    let Error::Plugin { code, .. } = error else { return false };
    matches!(
        code,
        Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::ResourceExhausted | Code::Aborted
    )
}

/// Treats `NotFound` as success. If the driver no longer has a volume that is being unmounted, retrying would never
/// succeed.
fn ignore_not_found<T>(response: Result<T>) -> Result<()> {
    match response {
        Err(Error::Plugin { code: Code::NotFound, message }) => {
            tracing::warn!(error = message, "a CSI driver cannot find a volume that is being unmounted");
            Ok(())
        }
        response => response.map(drop),
    }
}
