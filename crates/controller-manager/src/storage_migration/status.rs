//! The order of migrations, and the statuses that report their progress.

use kybern_api::error::group_resource;
use kybern_api::tree::{list, text};
use kybern_extensions::definition::is_condition_true;
use kybern_extensions::definition::names::set_condition;
use kybern_json::{Value, json};
use std::collections::HashSet;

/// The condition of a CustomResourceDefinition whose objects are being migrated.
const STORAGE_MIGRATING: &str = "StorageMigrating";

/// The state of a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    /// The last attempt ended with this temporary error.
    Retrying(String),
    Succeeded,
    /// The migration ended with this permanent error.
    Failed(String),
}

pub(super) fn has_ended(migration: &Value) -> bool {
    is_condition_true(migration, "Succeeded") || is_condition_true(migration, "Failed")
}

/// Returns the group and the plural name of the resource to migrate.
pub(super) fn target(migration: &Value) -> (&str, &str) {
    (text(migration, "spec.resource.group"), text(migration, "spec.resource.resource"))
}

/// Returns the resource to migrate as `PLURAL.GROUP`, which is also the name of its definition.
pub(super) fn target_name(migration: &Value) -> String {
    let (group, plural) = target(migration);
    group_resource(group, plural)
}

/// Returns the name of one unfinished migration per resource: the running one, or else the oldest.
pub(super) fn first_of_each_resource(migrations: &[Value]) -> Vec<String> {
    let mut pending: Vec<&Value> = migrations.iter().filter(|migration| !has_ended(migration)).collect();
    pending.sort_by_key(|&migration| {
        let is_waiting = !is_condition_true(migration, "Running");
        (is_waiting, text(migration, "metadata.creationTimestamp"), text(migration, "metadata.name"))
    });
    let mut resources = HashSet::new();
    pending.retain(|migration| resources.insert(target_name(migration)));
    pending.into_iter().map(|migration| text(migration, "metadata.name").to_owned()).collect()
}

/// Returns the entry in `spec.versions` in which a definition's objects are stored.
pub(super) fn storage_version(definition: &Value) -> Option<&Value> {
    list(definition, "spec.versions").iter().find(|version| version["storage"] == true)
}

/// Returns the merge patch for a migration's status.
pub(super) fn migration_status(migration: &Value, progress: &Progress, now: &str) -> Value {
    let mut conditions = list(migration, "status.conditions").to_vec();
    let running = match progress {
        Progress::Running => ("True", "MigrationRunning", "The migration is running".to_owned()),
        Progress::Retrying(error) => ("True", "MigrationRunning", format!("The migration will be retried: {error}")),
        Progress::Succeeded | Progress::Failed(_) => ("False", "MigrationCompleted", "Migration completed".to_owned()),
    };
    set_condition(&mut conditions, "Running", running, now);
    if let Progress::Failed(error) = progress {
        let message = format!("migration encountered unhandled error: {error}");
        set_condition(&mut conditions, "Failed", ("True", "StorageVersionMigrationFailed", message), now);
    } else if *progress == Progress::Succeeded {
        set_condition(&mut conditions, "Succeeded", ("True", "StorageVersionMigrationSucceeded", String::new()), now);
    }
    json!({"conditions": conditions})
}

/// Returns the merge patch for the status of a definition whose objects the migration `name` rewrites. The stored
/// versions are reduced only if the definition has not changed since it was marked as migrating.
pub(super) fn definition_status(definition: &Value, name: &str, progress: &Progress, now: &str) -> Value {
    let generation = &definition["metadata"]["generation"];
    let mut conditions = list(definition, "status.conditions").to_vec();
    let is_unchanged = conditions
        .iter()
        .any(|c| c["type"] == STORAGE_MIGRATING && c["status"] == "True" && c["observedGeneration"] == *generation);
    let succeeded = |detail: &str| ("False", "MigrationSucceeded", format!("The migration has succeeded {detail}"));
    let mut status = json!({});
    let condition = match (progress, storage_version(definition)) {
        (Progress::Running | Progress::Retrying(_), _) => {
            ("True", "MigrationRunning", format!("Migration {name} is running"))
        }
        (Progress::Failed(_), _) => ("False", "MigrationFailed", "The migration has failed".to_owned()),
        (Progress::Succeeded, Some(version)) if is_unchanged => {
            status["storedVersions"] = vec![version["name"].clone()].into();
            succeeded("and the stored versions have been updated")
        }
        (Progress::Succeeded, _) => {
            succeeded("but the stored versions have not been updated due to a generation mismatch")
        }
    };
    set_condition(&mut conditions, STORAGE_MIGRATING, condition, now);
    for condition in conditions.iter_mut().filter(|condition| condition["type"] == STORAGE_MIGRATING) {
        condition["observedGeneration"] = generation.clone();
    }
    status["conditions"] = conditions.into();
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_resource_has_one_migration_at_a_time() {
        let migration = |name: &str, resource: &str, created: &str, condition: &str| {
            json!({
                "metadata": {"name": name, "creationTimestamp": created}, "spec": {"resource": {"resource": resource}},
                "status": {"conditions": [{"type": condition, "status": "True"}]},
            })
        };
        let migrations = [
            migration("ended", "pods", "1", "Failed"),
            migration("newer", "pods", "3", ""),
            migration("older", "pods", "2", ""),
            migration("waiting", "secrets", "1", ""),
            migration("running", "secrets", "2", "Running"),
        ];
        assert_eq!(first_of_each_resource(&migrations), ["running", "older"]);
    }

    #[test]
    fn stored_versions_change_only_after_success_with_an_unchanged_definition() {
        let versions = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
        let mut definition = json!({"metadata": {"generation": 2}, "spec": {"versions": versions}});
        let stored_versions = |definition: &Value, progress: Progress| {
            definition_status(definition, "m", &progress, "")["storedVersions"].clone()
        };
        assert!(stored_versions(&definition, Progress::Succeeded).is_null(), "it was never marked");
        definition["status"] = definition_status(&definition, "m", &Progress::Running, "");
        assert_eq!(stored_versions(&definition, Progress::Succeeded), json!(["v2"]));
        assert!(stored_versions(&definition, Progress::Failed(String::new())).is_null());
        definition["metadata"]["generation"] = json!(3);
        assert!(stored_versions(&definition, Progress::Succeeded).is_null());
    }
}
