//! Keeps clusters that share a target from checking or pruning one repository at the same time. Both rewrite its index.
//!
//! A lock is the file `locks/REPOSITORY-CLUSTER`, which holds the time of its last renewal. A cluster writes its own
//! before it looks for others, so at least one of two sees the other. Backups and restores need no lock.

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use anyhow::{Context, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use futures::future::BoxFuture;
use jiff::Timestamp;
use kybern_volume_api::volume::RepositoryId;
use kybern_volume_jobs::{Storage, is_permanent, with_retries};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const FOLDER: &str = "locks";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// A renewal may wait for the upload limit.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1_200);
/// The age at which a lock counts as abandoned.
pub(crate) const LIFETIME: Duration = Duration::from_secs(1_800);

/// Runs `work`, unless another cluster has locked the repository. The caller holds the repository's task slot.
pub(crate) async fn with_lock<T>(
    cluster: &Cluster,
    catalog: &Catalog,
    id: &RepositoryId,
    work: BoxFuture<'_, Result<T>>,
) -> Result<T> {
    let hash = digest(&SHA256, catalog.checked_folder("volumes", id)?.as_bytes());
    let prefix = format!("{FOLDER}/{}-", hex::encode(&hash.as_ref()[..16]));
    let lock = Lock { cluster, catalog, path: format!("{prefix}{}", cluster.id), prefix };
    let result = match lock.acquire().await {
        Ok(()) => tokio::select! {
            result = work => result,
            error = lock.keep_renewing() => Err(error.context("cannot renew the lock on the backups")),
        },
        Err(error) => Err(error),
    };
    // A lock that stays behind expires.
    catalog.target.remove(&lock.path).await.ok();
    result
}

struct Lock<'a> {
    cluster: &'a Cluster,
    catalog: &'a Catalog,
    path: String,
    /// The beginning of the paths of all locks on the repository.
    prefix: String,
}

impl Lock<'_> {
    async fn acquire(&self) -> Result<()> {
        self.write().await.context("cannot lock the backups")?;
        let mut others = self.catalog.target.list(FOLDER).await.context("cannot list the locks")?;
        others.retain(|(path, _)| path.starts_with(&self.prefix) && *path != self.path);
        for (path, _) in others {
            let content = match self.catalog.target.read(&path, None).await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                result => result.context("cannot read a lock")?,
            };
            let renewed: Timestamp = String::from_utf8_lossy(&content).parse().unwrap_or_default();
            ensure!(
                self.cluster.clock.now().duration_since(renewed).unsigned_abs() >= LIFETIME,
                "another cluster is checking or pruning these backups; try again later"
            );
        }
        Ok(())
    }

    /// Returns only if a renewal has failed.
    async fn keep_renewing(&self) -> anyhow::Error {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            match timeout(RENEWAL_TIMEOUT, with_retries(|| self.write())).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error.into(),
                Err(elapsed) => return elapsed.into(),
            }
        }
    }

    /// A full or read-only target takes no lock, but must still be checked and freed.
    async fn write(&self) -> io::Result<()> {
        let result = self.catalog.target.write(&self.path, self.cluster.clock.now().to_string().into()).await;
        result.or_else(|error| if is_permanent(&error) { Ok(()) } else { Err(error) })
    }
}
