//! Builds the OCI image. Its lower layer has Debian and the programs that an agent runs, and its upper layer has
//! Kybern's files.
//!
//! The archive follows the OCI image layout, and also contains the `manifest.json` that Docker needs before version 25.

use super::Program;
use super::archive::FileTree;
use super::contents::{Sources, image_files};
use anyhow::{Context, Result};
use flate2::read::MultiGzDecoder;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const CONFIG_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const INDEX_MEDIA_TYPE: &str = "application/vnd.oci.image.index.v1+json";
const LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Returns the image `kybern:VERSION` as a tar archive. `base` is the lower layer, a compressed tar archive.
pub(super) fn build(program: &Program, sources: &Sources, base: Vec<u8>, mtime: u64) -> Result<Vec<u8>> {
    let layers = [base, image_files(program, sources).to_tar_gz(mtime)?];
    let config = config(program, &layers, mtime)?;
    let mut archive = FileTree::default();
    let config = add_blob(&mut archive, CONFIG_MEDIA_TYPE, serde_json::to_vec(&config)?);
    let layers = layers.map(|layer| add_blob(&mut archive, LAYER_MEDIA_TYPE, layer));
    let name = format!("kybern:{}", program.version);
    let docker_manifest = json!([{
        "Config": blob_path(&config),
        "RepoTags": [name],
        "Layers": layers.each_ref().map(blob_path),
    }]);
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST_MEDIA_TYPE, "config": config, "layers": layers});
    let mut image = add_blob(&mut archive, MANIFEST_MEDIA_TYPE, serde_json::to_vec(&manifest)?);
    image["annotations"] = json!({
        "io.containerd.image.name": format!("docker.io/library/{name}"),
        "org.opencontainers.image.ref.name": program.version,
    });
    let index = json!({"schemaVersion": 2, "mediaType": INDEX_MEDIA_TYPE, "manifests": [image]});
    archive.add("index.json", serde_json::to_vec(&index)?);
    archive.add("manifest.json", serde_json::to_vec(&docker_manifest)?);
    archive.add("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#);
    archive.to_tar(mtime)
}

/// Returns the image's configuration.
fn config(program: &Program, layers: &[Vec<u8>], mtime: u64) -> Result<Value> {
    let diff_ids = layers.iter().map(|layer| uncompressed_digest(layer)).collect::<Result<Vec<_>>>()?;
    let created = jiff::Timestamp::from_second(i64::try_from(mtime)?)?.to_string();
    Ok(json!({
        "architecture": program.architecture,
        "os": "linux",
        "created": created,
        "config": {
            // PID 1 of a container must reap the processes that containerd leaves behind.
            "Entrypoint": ["/usr/bin/tini", "--", "/usr/libexec/kybern-entrypoint"],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            // containerd cannot put its overlay file systems on top of a container's overlay.
            "Volumes": {"/var/lib/kybern": {}},
            "WorkingDir": "/",
        },
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
        "history": [{"created_by": "Debian"}, {"created_by": "Kybern"}],
    }))
}

/// Returns the digest of a layer's uncompressed archive.
fn uncompressed_digest(layer: &[u8]) -> Result<String> {
    let mut hash = Sha256::new();
    std::io::copy(&mut MultiGzDecoder::new(layer), &mut hash).context("cannot decompress an image layer")?;
    Ok(format!("sha256:{}", hex::encode(hash.finalize())))
}

/// Adds a blob to the archive, and returns its descriptor.
fn add_blob(archive: &mut FileTree, media_type: &str, content: Vec<u8>) -> Value {
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&content)));
    let descriptor = json!({"mediaType": media_type, "digest": digest, "size": content.len()});
    archive.add(blob_path(&descriptor), content);
    descriptor
}

/// Returns the path of a blob in the archive.
fn blob_path(descriptor: &Value) -> String {
    format!("blobs/{}", descriptor["digest"].as_str().unwrap_or_default().replace(':', "/"))
}
