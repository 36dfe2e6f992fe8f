//! One attempt at a migration: marks it as running, rewrites the objects and records the outcome.

use super::status::{self, Progress};
use crate::kinds::ServedKinds;
use futures::future::try_join_all;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kybern_api::environment::Clock;
use kybern_api::error::{Reason, Status};
use kybern_api::kind::KindDef;
use kybern_api::meta::time;
use kybern_api::object::Object;
use kybern_api::tree::text;
use kybern_client::transport::{AggregatedResources, MERGE_PATCH, Resource, Selection};
use kybern_client::typed;
use kybern_client::write::{ObjectPath, Writer};
use kybern_extensions::definition::is_condition_true;
use kybern_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Maximum number of objects that are rewritten at the same time.
const MAX_CONCURRENT_WRITES: usize = 16;
/// Seconds after a migration's creation during which its resource may still appear.
const DISCOVERY_SECONDS: i64 = 60;
/// Maximum length of an error in a condition, in characters.
const MAX_ERROR_CHARS: usize = 1024;

/// Carries out migrations.
pub(super) struct Migrator {
    pub(super) writer: Writer,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) custom_kinds: watch::Receiver<Arc<[Arc<KindDef>]>>,
    pub(super) aggregated_resources: watch::Receiver<Arc<AggregatedResources>>,
}

impl Migrator {
    /// Runs the migration `name` until it ends or meets an error.
    ///
    /// # Errors
    /// Fails if its progress cannot be recorded.
    pub(super) async fn attempt(&self, name: &str) -> Result<(), Status> {
        let migration = self.get::<StorageVersionMigration>(name).await?;
        let Some(mut migration) = migration.filter(|migration| !status::has_ended(migration)) else { return Ok(()) };
        let definition = self.update_definition(&migration, &Progress::Running).await?;
        if !is_condition_true(&migration, "Running") {
            migration = self.update_migration(&migration, &Progress::Running).await?;
        }
        let progress = match self.rewrite_resource(&migration, definition.as_ref()).await {
            Ok(()) => Progress::Succeeded,
            Err(error) => self.progress_after_error(&migration, &error),
        };
        let current = self.get::<StorageVersionMigration>(name).await?;
        let is_same = |current: &Value| text(current, "metadata.uid") == text(&migration, "metadata.uid");
        let Some(current) = current.filter(is_same) else { return Ok(()) };
        // The definition comes first, because a migration that has ended is never attempted again.
        self.update_definition(&current, &progress).await?;
        self.update_migration(&current, &progress).await.map(drop)
    }

    fn progress_after_error(&self, migration: &Value, error: &Status) -> Progress {
        let is_temporary = match error.reason {
            Reason::NotFound => {
                let created = time::parse_value(migration.pointer("/metadata/creationTimestamp")).unwrap_or_default();
                self.clock.now().as_second() - created < DISCOVERY_SECONDS
            }
            Reason::Conflict | Reason::TooManyRequests => true,
            _ => error.code >= 500,
        };
        let message: String = error.message.chars().take(MAX_ERROR_CHARS).collect();
        if is_temporary { Progress::Retrying(message) } else { Progress::Failed(message) }
    }

    async fn rewrite_resource(&self, migration: &Value, definition: Option<&Value>) -> Result<(), Status> {
        let resource = self.find_resource(migration, definition)?;
        let (api, everything) = (self.writer.transport(), Selection::default());
        let list = api.list(&resource, &everything).await?;
        if text(migration, "status.resourceVersion").is_empty() {
            let checkpoint = json!({"resourceVersion": list.revision.to_string()});
            self.patch_status::<StorageVersionMigration>(migration, checkpoint).await?;
        }
        let revisions = self.rewrite_objects(&resource, list.items).await?;
        // A server that learned of the new storage version late may have written the old one meanwhile.
        let mut changed = api.list(&resource, &everything).await?.items;
        changed.retain(|object| !revisions.contains(&object.revision));
        self.rewrite_objects(&resource, changed).await.map(drop)
    }

    /// Returns the resource to migrate, in a version that is served.
    fn find_resource(&self, migration: &Value, definition: Option<&Value>) -> Result<Resource, Status> {
        let (group, plural) = status::target(migration);
        let aggregated = self.aggregated_resources.borrow().clone();
        let kinds = ServedKinds::new(self.custom_kinds.borrow().clone(), aggregated.clone());
        let local = kinds.find(&Resource::new(group, "", plural)).map(|def| def.stored_version().version.as_str());
        let remote = aggregated.registered_versions.iter().find_map(|api| api.strip_prefix(group)?.strip_prefix('/'));
        let Some(version) = local.or(remote) else {
            let message = format!("the server does not have the resource {}", status::target_name(migration));
            return Err(Status::new(Reason::NotFound, message));
        };
        let stored = definition.and_then(status::storage_version);
        if stored.is_some_and(|stored| stored["served"] == true && text(stored, "name") != version) {
            return Err(Status::new(Reason::ServiceUnavailable, "the server does not use the new storage version yet"));
        }
        Ok(Resource::new(group, version, plural))
    }

    /// Rewrites objects, and returns the revisions that they have afterwards.
    async fn rewrite_objects(&self, resource: &Resource, objects: Vec<Object>) -> Result<HashSet<u64>, Status> {
        let mut revisions = HashSet::new();
        for batch in objects.chunks(MAX_CONCURRENT_WRITES) {
            let writes: Vec<_> = batch.iter().map(|object| self.rewrite_object(resource, object)).collect();
            revisions.extend(try_join_all(writes).await?.into_iter().flatten());
            // A patch that changes nothing may complete without waiting.
            tokio::task::yield_now().await;
        }
        Ok(revisions)
    }

    async fn rewrite_object(&self, resource: &Resource, object: &Object) -> Result<Option<u64>, Status> {
        let metadata = &object.metadata;
        let path = ObjectPath { resource, namespace: &metadata.namespace, name: &metadata.name, subresource: "" };
        match self.writer.patch(path, MERGE_PATCH, &json!({})).await {
            Ok(response) => Ok(response.revision),
            Err(error) if error.reason == Reason::NotFound => Ok(None),
            Err(mut error) => {
                error.message = format!("cannot rewrite {}: {}", metadata.key(), error.message);
                Err(error)
            }
        }
    }

    async fn update_migration(&self, migration: &Value, progress: &Progress) -> Result<Value, Status> {
        let status = status::migration_status(migration, progress, &time::rfc3339(self.clock.now()));
        self.patch_status::<StorageVersionMigration>(migration, status).await
    }

    /// Records the progress in the definition of the migrated resource. Returns the definition, if there is one.
    async fn update_definition(&self, migration: &Value, progress: &Progress) -> Result<Option<Value>, Status> {
        let definition = self.get::<CustomResourceDefinition>(&status::target_name(migration)).await?;
        let Some(definition) = definition else { return Ok(None) };
        let now = time::rfc3339(self.clock.now());
        let status = status::definition_status(&definition, text(migration, "metadata.name"), progress, &now);
        self.patch_status::<CustomResourceDefinition>(&definition, status).await.map(Some)
    }

    async fn get<K: k8s_openapi::Resource>(&self, name: &str) -> Result<Option<Value>, Status> {
        match self.writer.transport().get(&typed::resource::<K>(), "", name).await {
            Err(error) if error.reason == Reason::NotFound => Ok(None),
            object => object?.tree().map(Some).map_err(|error| Status::internal(error.to_string())),
        }
    }

    /// Patches the status of `object`, unless the object has changed. Returns the result.
    async fn patch_status<K: k8s_openapi::Resource>(&self, object: &Value, status: Value) -> Result<Value, Status> {
        let (resource, name) = (typed::resource::<K>(), text(object, "metadata.name"));
        let path = ObjectPath { resource: &resource, namespace: "", name, subresource: "status" };
        let patch =
            json!({"metadata": {"resourceVersion": text(object, "metadata.resourceVersion")}, "status": status});
        let response = self.writer.patch(path, MERGE_PATCH, &patch).await?;
        kybern_json::from_slice(&response.bytes).map_err(|error| Status::internal(error.to_string()))
    }
}
