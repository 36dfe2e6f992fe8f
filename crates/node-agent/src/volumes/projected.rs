//! projected volumes: several sources in one in-memory directory.

use super::content::write_files;
use super::context::VolumeContext;
use super::payload::{DEFAULT_MODE, Payload, VolumeFile, clean_relative_path};
use super::volume_type::{PodVolume, VolumeType};
use super::{config_map, downward_api, secret};
use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::{ProjectedVolumeSource, ServiceAccountTokenProjection, Volume};
use std::path::{Path, PathBuf};

/// The `projected` volume type.
pub(super) struct ProjectedVolume;

#[async_trait::async_trait]
impl VolumeType for ProjectedVolume {
    fn pod_fields(&self) -> &'static [&'static str] {
        &["projected"]
    }

    fn plugin_dir(&self) -> Option<&'static str> {
        Some("kubernetes.io~projected")
    }

    fn is_read_only(&self, volume: &Volume) -> bool {
        volume.projected.is_some()
    }

    async fn set_up(&self, context: &mut VolumeContext<'_>, target: &PodVolume<'_>) -> Result<Option<PathBuf>> {
        let Some(source) = &target.volume.projected else { return Ok(None) };
        let files = payload(context, source, target.dir).await?;
        let in_memory = true;
        write_files(context, target, &files, in_memory).map(Some)
    }
}

async fn payload(context: &mut VolumeContext<'_>, volume: &ProjectedVolumeSource, dir: &Path) -> Result<Payload> {
    let mode = volume.default_mode;
    let mut payload = Payload::new();
    for projection in volume.sources.iter().flatten() {
        let files = if let Some(source) = &projection.config_map {
            config_map::files(context, &source.name, source.items.as_deref(), mode, source.optional.unwrap_or(false))?
        } else if let Some(source) = &projection.secret {
            secret::files(context, &source.name, source.items.as_deref(), mode, source.optional.unwrap_or(false))?
        } else if let Some(source) = &projection.downward_api {
            downward_api::files(context, source.items.as_deref().unwrap_or_default(), mode)?
        } else if let Some(source) = &projection.service_account_token {
            token_payload(context, source, mode, dir).await?
        } else {
            return Err(Error::Setup("this type of projection is not supported".into()));
        };
        payload.extend(files);
    }
    Ok(payload)
}

async fn token_payload(
    context: &mut VolumeContext<'_>,
    projection: &ServiceAccountTokenProjection,
    mode: Option<i32>,
    dir: &Path,
) -> Result<Payload> {
    let path = clean_relative_path(&projection.path)?;
    let owner = context.common_run_as_user();
    // If the pod has a single user or an fsGroup, make the token unreadable for everyone else.
    let is_private = owner.or(context.fs_group()).is_some();
    let mode = if is_private { 0o600 } else { mode.unwrap_or(DEFAULT_MODE) };
    let to_payload =
        |text: String| Payload::from([(path.clone(), VolumeFile { owner, ..VolumeFile::new(text, mode) })]);
    let last_token = std::fs::read_to_string(dir.join(&path)).ok();
    if context.lookup.is_restored(context.pod) {
        // No API server is reachable, so the pod is running from its on-disk checkpoint and no tokens can be issued.
        // Until a server is back, the pod keeps its last token, or has none after a reboot.
        return Ok(last_token.map(to_payload).unwrap_or_default());
    }
    let token = context.tokens.get(context.pod, projection, last_token, context.now).await?;
    context.refresh_at = Some(context.refresh_at.map_or(token.refresh_at, |at| at.min(token.refresh_at)));
    Ok(to_payload(token.text))
}
