//! Runs jobs on the files of volumes: backups, restores, transfers, and the upkeep of repositories.
//!
//! Each call of a [`Worker`] starts a child process, whose code is in the crate `kybern-volume-data`. The child opens
//! no connections and has no credentials for the target: it reaches its repository through the caller's [`Storage`].

mod error;
mod pause;
pub mod protocol;
mod session;
mod storage;
mod types;
mod worker;

pub use error::{Error, ErrorKind, Result};
pub use pause::Observer;
pub use storage::{DirectoryStorage, Repository, Storage};
pub use types::{BackupVolume, Capture, CheckReport, Phase, Progress, Snapshot, Subset, Totals, Transfer};
pub use worker::Worker;
