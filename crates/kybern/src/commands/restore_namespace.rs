//! `kybern snapshot restore-namespace`: creates a namespace's objects from a snapshot, and fills its claims from their
//! backups. Existing objects are kept, so the command can be repeated after an error.

use super::identity::with_client;
use super::snapshot::read_secret;
use super::snapshot_source;
use super::volume::progress::{Operation, follow};
use super::volume::{send, tables};
use anyhow::{Context, Result, bail, ensure};
use kybern_api::error::Reason;
use kybern_api::tree::{list, text};
use kybern_backup::snapshot::extract::{NamespaceObjects, read_namespace};
use kybern_backup::snapshot::{recovery_key, relocate};
use kybern_client::http::HttpTransport;
use kybern_client::transport::Resource;
use kybern_config::cli::RestoreNamespaceArgs;
use kybern_json::Value;
use kybern_volume_api::request::{Claims, RepositoryInfo, Request, Restore};
use kybern_volume_api::volume::{BACKUP, Backup, Volume, annotation};
use std::collections::BTreeMap;

/// The origin of a restored claim's files.
#[derive(Debug, PartialEq)]
enum ClaimSource<'a> {
    Backup(&'a Backup),
    /// The claim's former PersistentVolume, whose storage Kybern does not manage.
    Volume(&'a Value),
    /// The claim had no files, or has opted out of backups.
    Empty,
    /// The claim had files, but there is no backup of them.
    Missing,
}

/// Runs the command.
pub fn run(args: &RestoreNamespaceArgs) -> Result<()> {
    let (from, to) = (&args.namespace, args.to.as_ref().unwrap_or(&args.namespace));
    ensure!(kybern_api::meta::names::label(to).is_empty(), "{to:?} is not a valid name for a namespace");
    let secret = match read_secret(&args.secret)? {
        None => with_client(&args.kubeconfig, async |api| recovery_key::get_secret(api).await)?,
        secret => secret,
    };
    let found = snapshot_source::find_map(&args.source, secret.as_ref(), |file| {
        let found = read_namespace(file, secret.as_ref(), from).context("cannot read the snapshot")?;
        Ok(found.filter(|found| !found.was_terminating))
    })?;
    let NamespaceObjects { mut objects, changes, .. } =
        found.with_context(|| format!("found no snapshot with the namespace {from} from before its deletion"))?;
    for change in changes.iter().filter(|change| !change.starts_with("PersistentVolume ")) {
        eprintln!("{change}");
    }
    for object in &mut objects {
        relocate::to_namespace(object, from, to);
    }
    with_client(&args.kubeconfig, async |api| Restorer { api, args, to, kinds: BTreeMap::new() }.run(&objects).await)
}

fn claim_source<'a>(
    claim: &Value,
    objects: &'a [Value],
    repositories: &'a [RepositoryInfo],
    is_copy: bool,
) -> ClaimSource<'a> {
    let name = text(claim, "spec.volumeName");
    let mut own_repositories =
        repositories.iter().filter(|info| info.id.volume == name && info.id.claim == text(claim, "metadata.name"));
    if let Some(backup) = own_repositories.find_map(|info| info.newest_usable(repositories)) {
        return ClaimSource::Backup(backup);
    }
    let Some(object) = of_kind(objects, "PersistentVolume").find(|object| text(object, "metadata.name") == name) else {
        return if name.is_empty() { ClaimSource::Empty } else { ClaimSource::Missing };
    };
    match Volume::from_object(object) {
        // A copy must not write to the original's storage.
        None if !is_copy => ClaimSource::Volume(object),
        Some(volume) if !volume.is_used && volume.fill.is_none() => ClaimSource::Empty,
        _ if annotation(claim, BACKUP) == Some("false") => ClaimSource::Empty,
        _ => ClaimSource::Missing,
    }
}

fn of_kind<'a>(objects: &'a [Value], kind: &'static str) -> impl Iterator<Item = &'a Value> {
    objects.iter().filter(move |object| object["apiVersion"] == "v1" && object["kind"] == kind)
}

struct Restorer<'a> {
    api: &'a HttpTransport,
    args: &'a RestoreNamespaceArgs,
    /// The namespace that gets the objects.
    to: &'a str,
    /// The discovery documents, by API version.
    kinds: BTreeMap<String, Value>,
}

impl Restorer<'_> {
    async fn run(mut self, objects: &[Value]) -> Result<()> {
        let claims = Claims { namespace: self.args.namespace.clone(), names: Vec::new() };
        let has_target =
            self.args.source.backup_target.is_some() || send(self.api, Request::List(claims.clone())).await?.has_target;
        let repositories =
            if has_target { send(self.api, Request::Backups(claims)).await?.repositories } else { Vec::new() };
        let plan = self.plan_claims(objects, &repositories).await?;
        for namespace in of_kind(objects, "Namespace") {
            self.create(namespace).await.context("cannot create the namespace")?;
        }
        // No workload is created unless all claims exist, because a StatefulSet would create empty ones.
        let mut volumes = Vec::new();
        for (claim, source) in plan {
            let context = || format!("cannot restore the claim {}", text(claim, "metadata.name"));
            volumes.extend(self.create_claim(claim, source).await.with_context(context)?);
        }
        let is_done = |object: &Value| {
            object["apiVersion"] == "v1"
                && ["Namespace", "PersistentVolume", "PersistentVolumeClaim"].contains(&text(object, "kind"))
        };
        let (mut created, mut kept, mut failed) = (0, 0, 0);
        for object in objects.iter().filter(|object| !is_done(object)) {
            match self.create(object).await {
                Ok(true) => created += 1,
                Ok(false) => kept += 1,
                Err(error) => {
                    eprintln!("cannot create {} {}: {error:#}", text(object, "kind"), text(object, "metadata.name"));
                    failed += 1;
                }
            }
        }
        println!("objects in {}: {created} created, {kept} already there", self.to);
        follow(self.api, volumes, Operation::Fill).await?;
        ensure!(failed == 0, "some objects are missing; fix the causes above, and run this command again");
        Ok(())
    }

    /// Returns the claims that have to be created. Changes nothing.
    async fn plan_claims<'a>(
        &mut self,
        objects: &'a [Value],
        repositories: &'a [RepositoryInfo],
    ) -> Result<Vec<(&'a Value, ClaimSource<'a>)>> {
        for namespace in of_kind(objects, "Namespace") {
            self.exists(namespace).await?;
        }
        let mut plan = Vec::new();
        for claim in of_kind(objects, "PersistentVolumeClaim") {
            let name = text(claim, "metadata.name");
            if self.exists(claim).await? {
                println!("{}/{name}: exists, and keeps its current files", self.to);
                continue;
            }
            let source = claim_source(claim, objects, repositories, self.to != self.args.namespace);
            ensure!(
                source != ClaimSource::Missing || self.args.allow_empty,
                "the volume of the claim {name} has no backup; first create the claim, for example with \
                 `kybern volume undelete`, or pass --allow-empty"
            );
            let own = repositories
                .iter()
                .filter(|info| info.id.claim == name && info.id.volume == text(claim, "spec.volumeName"));
            if let ClaimSource::Backup(backup) = &source
                && let Some(note) = kybern_volume_manager::passed_over(own, backup)
            {
                eprintln!("warning: {}/{name}: {note}", self.to);
            }
            plan.push((claim, source));
        }
        Ok(plan)
    }

    /// Creates a claim, and returns the volumes that are being filled for it.
    async fn create_claim(&mut self, claim: &Value, source: ClaimSource<'_>) -> Result<Vec<Volume>> {
        let (to, name) = (self.to, text(claim, "metadata.name"));
        match source {
            ClaimSource::Backup(backup) => {
                println!("{to}/{name}: restoring {}", tables::describe_backup(backup));
                let request = Request::Restore(Restore {
                    namespace: self.args.namespace.clone(),
                    claim: name.into(),
                    backup: Some(backup.snapshot.id.clone()),
                    to_namespace: Some(to.into()),
                    manifest: Some(relocate::unbound_claim(claim)),
                    ..Restore::default()
                });
                return Ok(send(self.api, request).await?.volumes);
            }
            ClaimSource::Volume(volume) => {
                let is_new = self.create(volume).await?;
                self.create(claim).await?;
                let note = if is_new { "now with the policy Retain" } else { "`kybern doctor` shows how to bind it" };
                println!("{to}/{name}: uses its former volume {} ({note})", text(volume, "metadata.name"));
            }
            ClaimSource::Empty | ClaimSource::Missing => {
                self.create(&relocate::unbound_claim(claim)).await?;
                println!("{to}/{name}: has no backup, and gets a new volume");
            }
        }
        Ok(Vec::new())
    }

    /// Creates an object. Returns false if it exists.
    async fn create(&mut self, object: &Value) -> Result<bool> {
        // Quotas and the allocation of addresses would reject an existing object with other errors.
        if self.exists(object).await? {
            return Ok(false);
        }
        let path = self.resource(object).await?.path(text(object, "metadata.namespace"));
        let mut result = self.api.post_raw(&path, object.to_string().into()).await;
        if let Err(status) = &result
            && status.reason == Reason::Invalid
            && let Some(service) = relocate::without_addresses(object)
        {
            eprintln!("warning: {status}; trying new addresses and node ports");
            result = self.api.post_raw(&path, service.to_string().into()).await;
        }
        match result {
            Err(status) if status.reason != Reason::AlreadyExists => Err(status.into()),
            result => Ok(result.is_ok()),
        }
    }

    /// Returns true if an object exists. Fails if it is being deleted.
    async fn exists(&mut self, object: &Value) -> Result<bool> {
        let (resource, name) = (self.resource(object).await?, text(object, "metadata.name"));
        let path = kybern_client::http::object_path(&resource, text(object, "metadata.namespace"), name, "");
        let current: Value = match self.api.get_raw(&path).await {
            Err(status) if status.reason == Reason::NotFound => return Ok(false),
            body => kybern_json::from_slice(&body?)?,
        };
        if !current["metadata"]["deletionTimestamp"].is_null() {
            bail!("the {} {name} is being deleted; wait until it is gone", text(object, "kind"));
        }
        Ok(true)
    }

    async fn resource(&mut self, object: &Value) -> Result<Resource> {
        let api_version = text(object, "apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let context = || format!("cannot find the kind {} in {api_version}", text(object, "kind"));
        if !self.kinds.contains_key(api_version) {
            let root = if group.is_empty() { "api" } else { "apis" };
            let document = self.api.get_raw(&format!("/{root}/{api_version}")).await.with_context(context)?;
            self.kinds.insert(api_version.into(), kybern_json::from_slice(&document)?);
        }
        let entries =
            list(&self.kinds[api_version], "resources").iter().filter(|entry| entry["kind"] == object["kind"]);
        let plural = entries.map(|entry| text(entry, "name")).find(|name| !name.contains('/'));
        Ok(Resource::new(group, version, plural.with_context(context)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;
    use kybern_volume_api::volume::{PROVISIONED_BY, PROVISIONER, RepositoryId};

    #[test]
    fn a_claim_gets_only_its_own_files_and_is_never_emptied_in_silence() {
        let claim = |volume: &str| json!({"metadata": {"name": "data"}, "spec": {"volumeName": volume}});
        let volumes =
            [("saved", PROVISIONER), ("unsaved", PROVISIONER), ("nfs", "other")].map(|(name, provisioner)| {
                let metadata = json!({"name": name, "annotations": {PROVISIONED_BY: provisioner}});
                json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata})
            });
        let (good, mut newer) = (Backup::default(), Backup { time: jiff::Timestamp::MAX, ..Backup::default() });
        newer.snapshot.skipped = 1;
        let id = RepositoryId { namespace: "shop".into(), claim: "data".into(), volume: "saved".into() };
        let repositories = [RepositoryInfo { id, backups: vec![newer, good.clone()], ..RepositoryInfo::default() }];
        for (volume, is_copy, expected) in [
            ("saved", true, ClaimSource::Backup(&good)),
            ("unsaved", false, ClaimSource::Missing),
            ("nfs", false, ClaimSource::Volume(&volumes[2])),
            ("nfs", true, ClaimSource::Missing),
            ("", false, ClaimSource::Empty),
        ] {
            assert_eq!(claim_source(&claim(volume), &volumes, &repositories, is_copy), expected, "{volume}");
        }
    }
}
