//! Connects the volume manager to a server's API, settings and snapshots.

use super::live_settings::wait_for_change;
use super::members::list_servers;
use super::snapshots::SnapshotSource;
use anyhow::{Context, Result};
use bytes::Bytes;
use kybern_api::attributes::UserInfo;
use kybern_api::environment::SystemClock;
use kybern_api::error::{Reason, Status};
use kybern_apiserver::{ApiServer, PathHandler, PathResponse, WeakApiServer};
use kybern_backup::target::{BackupConfig, Target};
use kybern_volume_api::request::Request;
use kybern_volume_api::volume::encode;
use kybern_volume_manager::{Cluster, SnapshotSaver, VolumeMetrics};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The major and minor version from which servers understand fills and moves.
const FIRST_VERSION: (u32, u32) = (0, 3);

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
        api.ok_or_else(stopping)
    }
}

fn stopping() -> Status {
    Status::new(Reason::ServiceUnavailable, "the server is stopping")
}

/// Refuses a request whose records a member with this version would not understand. An unknown version counts as old.
fn check_version(request: &Request, version: &str) -> Result<(), Status> {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    let is_old = numbers.next().zip(numbers.next()).is_none_or(|version| version < FIRST_VERSION);
    if is_old
        && matches!(
            request,
            Request::Move(_) | Request::Restore(_) | Request::Recover { .. } | Request::Undelete { .. }
        )
    {
        let message =
            "all servers must run version 0.3.0 or later; upgrade or remove the older ones in `kybern server list`";
        return Err(Status::new(Reason::BadRequest, message));
    }
    Ok(())
}

#[async_trait::async_trait]
impl PathHandler for VolumeHandler {
    async fn post(&self, user: &UserInfo, body: Bytes) -> Result<PathResponse, Status> {
        let request: Request =
            kybern_json::from_slice(&body).map_err(|error| Status::bad_request(error.to_string()))?;
        let servers = self.source.store.upgrade().map(|store| list_servers(&store)).ok_or_else(stopping)?;
        servers.iter().try_for_each(|server| check_version(&request, &server.version))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_and_moves_need_upgraded_servers() {
        for request in [
            Request::Move(Default::default()),
            Request::Restore(Default::default()),
            Request::Recover { node: "a".into(), to: None, dry_run: false },
            Request::Undelete { volume: "a".into(), to: None },
        ] {
            for (version, is_allowed) in
                [("", false), ("0.2.9", false), ("0.3.0", true), ("0.10.0", true), ("1.0.0", true)]
            {
                assert_eq!(check_version(&request, version).is_ok(), is_allowed, "{request:?} {version}");
            }
        }
        assert!(check_version(&Request::CancelMove(Default::default()), "0.2.0").is_ok());
    }
}
