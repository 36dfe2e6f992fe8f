//! Counts the results of probes for `/metrics/probes`. The counters are process-wide. They last as long as their pod,
//! so the failures that caused a container's restart stay visible.

use crate::events::InvolvedObject;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;

const HEADER: &str = "# HELP prober_probe_total Number of liveness, readiness and startup probes by result.\n\
                      # TYPE prober_probe_total counter\n";

/// The counters by pod UID, and then by labels.
static COUNTERS: Mutex<BTreeMap<String, BTreeMap<String, u64>>> = Mutex::new(BTreeMap::new());

/// Counts a probe. `result` is `successful`, `failed` or `unknown`.
pub(crate) fn count(pod: &InvolvedObject, container: &str, probe_type: &str, result: &str) {
    let InvolvedObject { namespace, name, uid, .. } = pod;
    let labels = format!(
        "container={container:?},namespace={namespace:?},pod={name:?},pod_uid={uid:?},probe_type={probe_type:?},\
         result={result:?}"
    );
    *COUNTERS.lock().entry(uid.clone()).or_default().entry(labels).or_default() += 1;
}

/// Removes the counters of a pod that is gone.
pub(crate) fn remove_pod(uid: &str) {
    COUNTERS.lock().remove(uid);
}

/// Returns the response body for `/metrics/probes`.
pub(crate) fn text() -> String {
    let mut text = HEADER.to_owned();
    for (labels, count) in COUNTERS.lock().values().flatten() {
        let _ = writeln!(text, "prober_probe_total{{{labels}}} {count}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_counted_until_the_pod_is_gone() {
        let pod =
            InvolvedObject { namespace: "ns".into(), name: "p".into(), uid: "counted".into(), ..Default::default() };
        count(&pod, "c", "Liveness", "failed");
        count(&pod, "c", "Liveness", "failed");
        let labels = r#"container="c",namespace="ns",pod="p",pod_uid="counted",probe_type="Liveness",result="failed""#;
        assert!(text().contains(&format!("\nprober_probe_total{{{labels}}} 2\n")), "{}", text());
        remove_pod("counted");
        assert!(!text().contains("counted"));
    }
}
