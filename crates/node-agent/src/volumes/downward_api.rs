//! downwardAPI volumes: the pod's fields as files.

use super::content::write_files;
use super::context::VolumeContext;
use super::payload::{DEFAULT_MODE, Payload, VolumeFile, clean_relative_path};
use super::volume_type::{PodVolume, VolumeType};
use crate::error::{Error, Result};
use crate::pods::{fields, spec};
use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, DownwardAPIVolumeSource, Volume};
use std::path::PathBuf;

/// The `downwardAPI` volume type.
pub(super) struct DownwardApiVolume;

#[async_trait::async_trait]
impl VolumeType for DownwardApiVolume {
    fn pod_fields(&self) -> &'static [&'static str] {
        &["downwardAPI"]
    }

    fn plugin_dir(&self) -> Option<&'static str> {
        Some("kubernetes.io~downward-api")
    }

    fn is_read_only(&self, volume: &Volume) -> bool {
        volume.downward_api.is_some()
    }

    async fn set_up(&self, context: &mut VolumeContext<'_>, target: &PodVolume<'_>) -> Result<Option<PathBuf>> {
        let Some(source) = &target.volume.downward_api else { return Ok(None) };
        let files = payload(context, source)?;
        let in_memory = true;
        write_files(context, target, &files, in_memory).map(Some)
    }
}

fn payload(context: &VolumeContext<'_>, source: &DownwardAPIVolumeSource) -> Result<Payload> {
    files(context, source.items.as_deref().unwrap_or_default(), source.default_mode)
}

pub(super) fn files(
    context: &VolumeContext<'_>,
    items: &[DownwardAPIVolumeFile],
    default_mode: Option<i32>,
) -> Result<Payload> {
    let mut payload = Payload::new();
    for item in items {
        let text = if let Some(field_ref) = &item.field_ref {
            fields::field_value(context.pod, context.downward_api_context, &field_ref.field_path)?
        } else if let Some(resource_ref) = &item.resource_field_ref {
            let name = resource_ref.container_name.as_deref().unwrap_or_default();
            let found = context.pod.spec.as_ref().and_then(|s| spec::find_container(s, name));
            let (container, _) = found.ok_or_else(|| Error::Setup(format!("container {name:?} not found")))?;
            fields::resource_value(&container, context.downward_api_context, resource_ref)?
        } else {
            continue;
        };
        let file = VolumeFile::new(text, item.mode.or(default_mode).unwrap_or(DEFAULT_MODE));
        payload.insert(clean_relative_path(&item.path)?, file);
    }
    Ok(payload)
}
