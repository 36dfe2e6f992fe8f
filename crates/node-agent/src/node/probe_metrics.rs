//! Counts the results of probes for `/metrics/probes`. The counters last as long as their pod, so the failures that
//! caused a container's restart stay visible.

use crate::events::InvolvedObject;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;

const HEADER: &str = "# HELP prober_probe_total Number of liveness, readiness and startup probes by result.\n\
                      # TYPE prober_probe_total counter\n";

/// The probe counters of one node.
#[derive(Debug, Default)]
pub struct ProbeMetrics {
    /// The counters by pod UID, and then by labels.
    counters: Mutex<BTreeMap<String, BTreeMap<String, u64>>>,
}

impl ProbeMetrics {
    /// Counts a probe. `result` is `successful`, `failed` or `unknown`.
    pub(crate) fn count(&self, pod: &InvolvedObject, container: &str, probe_type: &str, result: &str) {
        let InvolvedObject { namespace, name, uid, .. } = pod;
        let labels = format!(
            "container={container:?},namespace={namespace:?},pod={name:?},pod_uid={uid:?},probe_type={probe_type:?},\
             result={result:?}"
        );
        *self.counters.lock().entry(uid.clone()).or_default().entry(labels).or_default() += 1;
    }

    /// Removes the counters of a pod that is gone.
    pub(crate) fn remove_pod(&self, uid: &str) {
        self.counters.lock().remove(uid);
    }

    /// Returns the response body for `/metrics/probes`.
    pub(crate) fn text(&self) -> String {
        let mut text = HEADER.to_owned();
        for (labels, count) in self.counters.lock().values().flatten() {
            let _ = writeln!(text, "prober_probe_total{{{labels}}} {count}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_counted_until_the_pod_is_gone() {
        let metrics = ProbeMetrics::default();
        let pod = InvolvedObject { namespace: "ns".into(), name: "p".into(), uid: "u".into(), ..Default::default() };
        metrics.count(&pod, "c", "Liveness", "failed");
        metrics.count(&pod, "c", "Liveness", "failed");
        let labels = r#"container="c",namespace="ns",pod="p",pod_uid="u",probe_type="Liveness",result="failed""#;
        assert_eq!(metrics.text(), format!("{HEADER}prober_probe_total{{{labels}}} 2\n"));
        metrics.remove_pod("u");
        assert_eq!(metrics.text(), HEADER);
    }
}
