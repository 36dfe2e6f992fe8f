//! The kubelet's `POST /checkpoint/NAMESPACE/POD/CONTAINER`, which has the runtime save a running container to an
//! archive on the node. Status codes and messages are the kubelet's.

use super::StreamHandlers;
use crate::error::{Error, Result};
use kybern_api::meta::time;
use kybern_json::json;
use kybern_node_runtime::cri::CALL_TIMEOUT;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

/// The path prefix of checkpoint requests.
pub(crate) const CHECKPOINT_PATH: &str = "/checkpoint/";

/// The status code and the text of an error response.
type Failure = (u32, String);

/// Creates a checkpoint, and returns the response body. `target` is the path after [`CHECKPOINT_PATH`].
pub(super) async fn respond(
    handlers: &StreamHandlers,
    method: &str,
    target: &str,
    query: &str,
) -> std::result::Result<String, Failure> {
    // The method decides the verb that was authorized, and `get` must not be enough.
    if method != "POST" {
        return Err((405, "405: Method Not Allowed".into()));
    }
    let names: Vec<&str> = target.split('/').filter(|name| !name.is_empty()).collect();
    let [namespace, pod, container] = names[..] else {
        return Err((404, format!("the path must be {CHECKPOINT_PATH}NAMESPACE/POD/CONTAINER")));
    };
    let timeout = parse_timeout(query).ok_or_else(|| (404, "cannot parse value of timeout parameter".to_owned()))?;
    let failure = |cause: &str| (500, format!("checkpointing of {namespace}/{pod}/{container} failed ({cause})"));
    if handlers.containers.sandbox_id(namespace, pod, "").await.is_err_and(|status| status.code == 404) {
        return Err((404, "pod does not exist".into()));
    }
    let previous = false;
    let id = match handlers.containers.find_container(namespace, pod, "", container, previous).await {
        Ok(found) if found.running => found.id,
        Ok(_) => return Err(failure("the container is not running")),
        Err(status) if status.code < 500 => return Err((404, format!("container {container} does not exist"))),
        Err(status) => return Err(failure(&status.message)),
    };
    let name = format!("checkpoint-{pod}_{namespace}-{container}-{}.tar", time::rfc3339(handlers.clock.now()));
    match write_archive(handlers, &id, &name, timeout).await {
        Ok(archive) => Ok(json!({ "items": [archive.display().to_string()] }).to_string()),
        Err(Error::Runtime { code: tonic::Code::Unimplemented, .. }) => {
            Err(failure("the container runtime does not support checkpoints; install containerd 2 and CRIU"))
        }
        Err(error) => Err(failure(&error.to_string())),
    }
}

/// Returns the last `timeout` parameter, which is in seconds, or `None` if it is invalid. Zero selects the default.
fn parse_timeout(query: &str) -> Option<Duration> {
    let parameter = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "timeout").last();
    let seconds: u32 = parameter.map_or(Some(0), |(_, value)| value.parse().ok())?;
    Some(if seconds == 0 { CALL_TIMEOUT } else { Duration::from_secs(seconds.into()) })
}

async fn write_archive(handlers: &StreamHandlers, id: &str, name: &str, timeout: Duration) -> Result<PathBuf> {
    let dir = handlers.config.paths().container_checkpoints();
    std::fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
    // An archive contains the container's memory, and so its secrets.
    std::fs::set_permissions(&dir, Permissions::from_mode(0o700)).map_err(Error::file("chmod", &dir))?;
    let archive = dir.join(name);
    handlers.runtime.checkpoint_container(id, &archive, timeout).await?;
    tracing::info!(container = id, archive = %archive.display(), "saved a container's checkpoint");
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_valid_post_writes_an_archive() {
        let dir = tempfile::tempdir().unwrap();
        let (handlers, _) = crate::stream::tests::handlers(dir.path().join("0.log"));
        let archives = handlers.config.paths().container_checkpoints();
        for (method, target, query, code) in [
            ("GET", "ns/p/c", "", 405),
            ("POST", "ns/p/", "", 404),
            ("POST", "ns/p/other", "", 404),
            ("POST", "ns/p/c", "timeout=1&timeout=soon", 404),
        ] {
            assert_eq!(respond(&handlers, method, target, query).await.unwrap_err().0, code, "{target}?{query}");
        }
        assert!(!archives.exists());
        let body = respond(&handlers, "POST", "ns/p/c", "timeout=5").await.unwrap();
        let archive = archives.join("checkpoint-p_ns-c-2024-05-01T10:00:10Z.tar");
        assert_eq!(body, format!(r#"{{"items":["{}"]}}"#, archive.display()));
        assert_eq!(std::fs::read_to_string(archive).unwrap(), "id0");
        assert_eq!(archives.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
