//! The conformance test for the storage version migration API.

use super::devices::check_verbs;
use super::{create, run};
use kybern_json::json;

const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";

#[test]
fn storage_version_migrations_support_all_verbs_and_the_status_subresource() {
    run(async |cluster| {
        let spec = json!({"resource": {"group": "example.com", "resource": "things"}});
        check_verbs(cluster, MIGRATIONS, &spec).await;

        create(cluster, MIGRATIONS, &json!({"metadata": {"name": "a"}, "spec": spec})).await;
        let path = format!("{MIGRATIONS}/a/status");
        let mut migration = cluster.merge_patch(&path, &json!({"status": {"resourceVersion": "7"}})).await.json;
        let conditions = json!([{
            "type": "Running", "status": "True", "reason": "Test", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
        migration["status"]["conditions"] = conditions.clone();
        assert_eq!(cluster.put(&path, &migration).await.code, 200);
        assert_eq!(cluster.get(&path).await.json["status"], json!({"resourceVersion": "7", "conditions": conditions}));
    });
}
