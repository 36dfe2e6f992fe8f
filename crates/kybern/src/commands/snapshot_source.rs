//! Finds the snapshot to restore: a file, or the newest one in a backup target.

use super::snapshot::block_on;
use anyhow::{Context, Result, ensure};
use kybern_backup::snapshot::directory::UnfinishedSnapshot;
use kybern_backup::snapshot::secret::SnapshotSecret;
use kybern_backup::target::{Target, TargetConfig};
use kybern_config::cli::SnapshotSourceArgs;
use std::path::Path;

/// Opens the value of `--backup-target`.
pub fn open_target(text: &str) -> Result<Target> {
    Target::new(TargetConfig::parse(text).context("cannot use --backup-target")?)
}

/// Passes the selected snapshots to `read`, newest first, until it returns a value.
pub fn find_map<T>(
    source: &SnapshotSourceArgs,
    secret: Option<&SnapshotSecret>,
    read: impl Fn(&Path) -> Result<Option<T>>,
) -> Result<Option<T>> {
    let Some(target) = &source.backup_target else {
        return read(source.file.as_deref().context("name a snapshot file or a --backup-target")?);
    };
    let secret = secret.context("cannot read the backup target without the recovery key; use --key-file")?;
    let (target, dir) = (open_target(target)?, tempfile::tempdir().context("cannot create a temporary directory")?);
    block_on(async {
        for name in candidates(&target, source.file.as_deref(), secret).await? {
            eprintln!("reading {name}");
            let mut file = UnfinishedSnapshot::create(dir.path(), u64::MAX)?;
            target.download_snapshot(&name, &mut file).await?;
            let context = || format!("cannot use {name}; name another from `kybern snapshot list --backup-target`");
            let (path, _) = file.finish(|_| "downloaded.snapshot").with_context(context)?;
            if let Some(value) = read(&path)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    })
}

/// Returns the names of the snapshots that `secret` opens. Other clusters may use the same target.
async fn candidates(target: &Target, name: Option<&Path>, secret: &SnapshotSecret) -> Result<Vec<String>> {
    let mut entries = target.list_snapshots().await?;
    entries.retain(|entry| name.is_none_or(|name| name == Path::new(&entry.name)));
    ensure!(!entries.is_empty(), "found no snapshot in the target; see `kybern snapshot list --backup-target`");
    let mut names = Vec::new();
    for entry in entries {
        match entry.header {
            Ok(header) if secret.file_key(&header.encryption).is_ok() => names.push(entry.name),
            Ok(_) => {}
            Err(error) => eprintln!("warning: cannot read {}: {error:#}", entry.name),
        }
    }
    ensure!(!names.is_empty(), "the key opens no snapshot in the target; use the key from `kybern snapshot key`");
    Ok(names)
}
