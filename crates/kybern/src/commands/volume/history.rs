//! `kybern volume pin`, `unpin`, `acknowledge` and `add-key`.

use super::super::identity::with_client;
use super::{namespace, query, send, tables};
use anyhow::{Context, Result};
use kybern_backup::snapshot::recovery_key;
use kybern_backup::snapshot::secret::SnapshotSecret;
use kybern_config::cli::{BackupArgs, ClaimArgs};
use kybern_support::kubeconfig::KubeconfigPaths;
use kybern_volume_api::request::{Claims, Request};
use std::path::Path;

pub(super) fn pin(args: &BackupArgs, is_pinned: bool) -> Result<()> {
    let (claim, verb) = (&args.claim, if is_pinned { "pin" } else { "unpin" });
    let request = Request::Pin {
        namespace: namespace(&args.scope),
        claim: claim.clone(),
        backup: args.backup.clone(),
        is_pinned,
    };
    let response = with_client(&args.scope.kubeconfig, async |api| send(api, request.clone()).await);
    let lists = response.with_context(|| format!("cannot {verb} a backup of {claim}"))?.repositories;
    for backup in lists.iter().flat_map(|list| &list.backups) {
        println!("{}", tables::describe_backup(backup));
    }
    Ok(())
}

pub(super) fn acknowledge(args: &ClaimArgs) -> Result<()> {
    for volume in query(args, Request::Acknowledge)?.volumes {
        for notice in volume.status.notices.iter().filter(|notice| !notice.is_acknowledged) {
            println!("acknowledged: {}/{} {}", volume.namespace, volume.claim, notice.text);
        }
    }
    Ok(())
}

pub(super) fn add_key(kubeconfig: &KubeconfigPaths, file: &Path) -> Result<()> {
    let (SnapshotSecret::Key(key) | SnapshotSecret::Passphrase(key)) = SnapshotSecret::from_key_file(file)?;
    with_client(kubeconfig, async |api| {
        recovery_key::add_former(api, &key).await?;
        let lists = send(api, Request::Backups(Claims::default())).await?.repositories;
        let count: usize = lists.iter().filter(|list| !list.id.key.is_empty()).map(|list| list.backups.len()).sum();
        println!("the added keys open {count} backups; new backups still use the key from `kybern snapshot key`");
        Ok(())
    })
}
