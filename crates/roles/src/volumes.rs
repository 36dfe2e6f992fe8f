//! Connects the volume manager to a server's API, settings and snapshots.

use super::live_settings::wait_for_change;
use super::snapshots::SnapshotSource;
use anyhow::{Context, Result};
use bytes::Bytes;
use kybern_api::attributes::UserInfo;
use kybern_api::environment::SystemClock;
use kybern_api::error::{Reason, Status};
use kybern_apiserver::{ApiServer, PathHandler, PathResponse, WeakApiServer};
use kybern_backup::target::{BackupConfig, Target};
use kybern_volume_api::volume::encode;
use kybern_volume_manager::{Cluster, SnapshotSaver, VolumeMetrics};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The current settings for backups. `None` if there is no target.
pub(super) type BackupSettings = watch::Receiver<Option<BackupConfig>>;

/// Handles the requests of `kybern volume`.
pub(super) struct VolumeHandler {
    pub(super) source: Arc<SnapshotSource>,
    pub(super) settings: BackupSettings,
    /// The directory that holds a snapshot until it is in the target.
    pub(super) snapshot_dir: PathBuf,
    /// The API server, which is created after its handlers.
    pub(super) api: OnceLock<WeakApiServer>,
}

impl VolumeHandler {
    fn api(&self) -> Result<ApiServer, Status> {
        let api = self.api.get().and_then(WeakApiServer::upgrade);
        api.ok_or_else(|| Status::new(Reason::ServiceUnavailable, "the server is stopping"))
    }
}

#[async_trait::async_trait]
impl PathHandler for VolumeHandler {
    async fn post(&self, user: &UserInfo, body: Bytes) -> Result<PathResponse, Status> {
        let request = kybern_json::from_slice(&body).map_err(|error| Status::bad_request(error.to_string()))?;
        let cluster = Cluster::new(self.api()?, Arc::new(self.source.clock), self.settings.borrow().clone(), 0);
        Ok(encode(&kybern_volume_manager::respond(&cluster, self, user, request).await?).into_bytes().into())
    }
}

#[async_trait::async_trait]
impl SnapshotSaver for VolumeHandler {
    async fn save(&self, target: &Target) -> Result<String> {
        let (api, dir) = (self.api()?.loopback_transport(), self.snapshot_dir.clone());
        let prefix = format!("manual-{}-", self.source.server);
        let (path, _) = self.source.save(&api, dir, prefix, CancellationToken::new()).await?;
        target.upload_snapshot(&path).await.with_context(|| format!("the snapshot is only in {}", path.display()))?;
        tokio::fs::remove_file(&path).await?;
        Ok(path.file_name().unwrap_or_default().to_string_lossy().into_owned())
    }
}

/// Runs the leader's part, and restarts it whenever the settings change. Never returns.
pub(super) async fn manage(
    api: ApiServer,
    clock: SystemClock,
    mut settings: BackupSettings,
    metrics: VolumeMetrics,
    term: u64,
) {
    loop {
        let cluster = Cluster::new(api.clone(), Arc::new(clock), settings.borrow_and_update().clone(), term);
        tokio::select! {
            () = kybern_volume_manager::run(cluster, Default::default(), &metrics) => {}
            () = wait_for_change(&mut settings) => {}
        }
    }
}
