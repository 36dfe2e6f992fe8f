//! Finds problems with PersistentVolumeClaims.

use super::{ClusterState, GRACE_PERIOD, Problem, qualified_name, text, time, truncate_message};
use kybern_json::Value;

pub(super) fn find_problems(state: &ClusterState) -> Vec<Problem> {
    let claims = state.list("persistentvolumeclaims").iter();
    let explain = |claim| {
        let (cause, remedy) = explain_claim(claim, state)?;
        let problem = Problem::new(format!("volume claim {}", qualified_name(claim)), cause, remedy);
        Some(problem.about("v1", "PersistentVolumeClaim", claim))
    };
    claims.filter_map(explain).collect()
}

/// Returns the reason why a claim has no volume, and the remedy. Returns None if the claim is bound or will be soon.
pub(super) fn explain_claim(claim: &Value, state: &ClusterState) -> Option<(String, String)> {
    match text(&claim["status"]["phase"]) {
        "Bound" => return None,
        "Lost" => {
            let remedy = "restore the data from a backup, and create the claim again";
            return Some(("has lost its volume".into(), remedy.into()));
        }
        _ => {}
    }
    let warning = state.last_warning(claim).map(truncate_message);
    let explain = |cause: String, remedy: &str| Some((cause, remedy.to_owned()));
    let Some(class_name) = claim["spec"]["storageClassName"].as_str() else {
        return explain(
            "names no StorageClass, and the cluster has no default one".into(),
            "name one, or give a StorageClass the annotation storageclass.kubernetes.io/is-default-class=true",
        );
    };
    if class_name.is_empty() {
        return explain("waits for a PersistentVolume that fits".into(), "create one, or name a StorageClass");
    }
    let class = state.list("storageclasses").iter().find(|class| class["metadata"]["name"] == class_name);
    if class.is_none() && !state.unchecked.contains("storageclasses") {
        return explain(
            format!("waits for the StorageClass {class_name}, which does not exist"),
            "create it, or choose one from `kubectl get storageclass`",
        );
    }
    if let Some(warning) = warning {
        return explain(format!("has no volume: {warning}"), "fix the cause; provisioning is retried");
    }
    let class = class?;
    let is_new = time(&claim["metadata"]["creationTimestamp"]).is_none_or(|created| created > state.now - GRACE_PERIOD);
    // With `WaitForFirstConsumer`, the volume is only created once a pod uses the claim.
    if class["volumeBindingMode"] == "WaitForFirstConsumer" || is_new {
        return None;
    }
    let provisioner = text(&class["provisioner"]);
    explain(
        format!("waits for the provisioner {provisioner}"),
        "check whether its pods are running, and see their logs",
    )
}

#[cfg(test)]
mod tests {
    use super::super::single_problem_text;
    use super::*;
    use kybern_json::json;

    #[test]
    fn each_claim_problem_is_explained() {
        let class = |name: &str, mode: &str| json!({"metadata": {"name": name}, "provisioner": "example.org", "volumeBindingMode": mode});
        let created_at = "2026-01-01T00:00:00Z";
        for (spec, phase, warning, expected) in [
            (json!({}), "Bound", "", ""),
            (json!({}), "Lost", "", "volume claim shop/data has lost its volume; restore"),
            (json!({}), "Pending", "", "names no StorageClass"),
            (json!({"storageClassName": ""}), "Pending", "", "waits for a PersistentVolume that fits"),
            (json!({"storageClassName": "none"}), "Pending", "", "the StorageClass none, which does not exist"),
            (json!({"storageClassName": "delayed"}), "Pending", "", ""),
            (json!({"storageClassName": "delayed"}), "Pending", "no space.", "has no volume: no space; fix the cause"),
            (json!({"storageClassName": "immediate"}), "Pending", "", "waits for the provisioner example.org"),
        ] {
            let metadata = json!({"namespace": "shop", "name": "data", "uid": "u", "creationTimestamp": created_at});
            let claim = json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}});
            let event = json!({"involvedObject": {"uid": "u"}, "message": warning});
            let events = if warning.is_empty() { Vec::new() } else { vec![event] };
            let classes = vec![class("delayed", "WaitForFirstConsumer"), class("immediate", "Immediate")];
            let objects = [("persistentvolumeclaims", vec![claim]), ("storageclasses", classes), ("events", events)];
            let now = "2026-01-01T01:00:00Z".parse().unwrap();
            let problem = single_problem_text(&find_problems(&ClusterState {
                now,
                objects: objects.into(),
                ..ClusterState::default()
            }));
            assert!(
                problem.contains(expected) && problem.is_empty() == expected.is_empty(),
                "{problem}, not {expected}"
            );
        }
    }
}
