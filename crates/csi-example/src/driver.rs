//! The state that all services of the driver share, and the way in which they answer.

use crate::faults::{Fault, Faults};
use crate::store::Store;
use kybern_wire::csi as pb;
use pb::volume_capability::access_mode::Mode;
use pb::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Response, Status};

/// The answer to a call.
pub type Answer<T> = Result<Response<T>, Status>;

/// The driver.
#[derive(Debug)]
pub struct Driver {
    /// The driver's name.
    pub name: String,
    /// The name of the node on which it runs. It is also the driver's id for the node.
    pub node: String,
    /// The volumes and snapshots.
    pub store: Store,
    is_local: bool,
    faults: Faults,
}

impl Driver {
    /// Creates the driver for a directory. `is_local` is true if only this node can use its volumes.
    pub fn new(name: &str, node: &str, is_local: bool, data: &Path) -> io::Result<Self> {
        Ok(Self {
            name: name.into(),
            node: node.into(),
            store: Store::open(data)?,
            is_local,
            faults: Faults::new(data),
        })
    }

    /// Returns the part of the cluster that can use the volumes. None for all nodes.
    pub fn topology(&self) -> Option<pb::Topology> {
        let segments = [(format!("topology.{}/node", self.name), self.node.clone())].into();
        self.is_local.then_some(pb::Topology { segments })
    }

    /// Runs a step that answers a call, with the fault that a test may have asked for. Steps may block.
    pub async fn answer<T: Send + 'static>(
        self: &Arc<Self>,
        method: &'static str,
        handler: impl FnOnce(&Self) -> Result<T, Status> + Send + 'static,
    ) -> Answer<T> {
        let fault = self.faults.take(method);
        match fault {
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Fail) => return Err(Status::unavailable("this failure was requested")),
            Some(Fault::Crash | Fault::Late) | None => {}
        }
        let (driver, start) = (self.clone(), Instant::now());
        let result = tokio::task::spawn_blocking(move || handler(&driver)).await;
        let result = result.unwrap_or_else(|e| Err(Status::internal(e.to_string())));
        match &result {
            // `cargo xtask bench node` reads the time.
            Ok(_) => tracing::info!(method, microseconds = start.elapsed().as_micros(), "done"),
            Err(status) => tracing::warn!(method, %status, "failed"),
        }
        match fault {
            Some(Fault::Crash) => std::process::abort(),
            Some(Fault::Late) => self.faults.delay(method).await,
            _ => {}
        }
        result.map(Response::new)
    }
}

/// Returns the capability to use a volume as a device or as a file system.
pub fn capability(block: bool, mode: Mode) -> pb::VolumeCapability {
    let access_type = match block {
        true => AccessType::Block(BlockVolume {}),
        false => AccessType::Mount(MountVolume::default()),
    };
    pb::VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode: mode.into() }) }
}

/// Returns true if a capability is that of a device.
///
/// # Errors
/// When it does not say how the volume is used.
pub fn is_block(capability: Option<&pb::VolumeCapability>) -> Result<bool, Status> {
    match capability.and_then(|c| c.access_type.as_ref()) {
        Some(access) => Ok(matches!(access, AccessType::Block(_))),
        None => Err(Status::invalid_argument("the volume capability is missing")),
    }
}

/// Requires a field of a request.
pub fn require(field: &str, value: &str) -> Result<(), Status> {
    if value.is_empty() { Err(Status::invalid_argument(format!("{field} is missing"))) } else { Ok(()) }
}

/// Wraps an error about a file.
pub fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> Status {
    let what = format!("cannot {what} {}", path.display());
    move |e| Status::internal(format!("{what}: {e}"))
}
