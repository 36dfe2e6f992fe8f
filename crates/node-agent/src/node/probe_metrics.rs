//! Counts the results of probes for `/metrics/probes`. The counters last as long as their pod, so the failures that
//! caused a container's restart stay visible.

use crate::events::InvolvedObject;
use kybern_metrics::{Exposition, Metric};
use parking_lot::Mutex;
use std::collections::BTreeMap;

const PROBES: Metric = ("prober_probe_total", "counter", "Number of liveness, readiness and startup probes by result.");
const LABEL_NAMES: [&str; 6] = ["container", "namespace", "pod", "pod_uid", "probe_type", "result"];

/// The counters of one pod, by the values of their labels.
type PodCounters = BTreeMap<[String; 6], u64>;

/// The probe counters of one node.
#[derive(Debug, Default)]
pub struct ProbeMetrics {
    /// The counters by pod UID.
    counters: Mutex<BTreeMap<String, PodCounters>>,
}

impl ProbeMetrics {
    /// Counts a probe. `result` is `successful`, `failed` or `unknown`.
    pub(crate) fn count(&self, pod: &InvolvedObject, container: &str, probe_type: &str, result: &str) {
        let InvolvedObject { namespace, name, uid, .. } = pod;
        let labels =
            [container, namespace.as_str(), name.as_str(), uid.as_str(), probe_type, result].map(str::to_owned);
        *self.counters.lock().entry(uid.clone()).or_default().entry(labels).or_default() += 1;
    }

    /// Removes the counters of a pod that is gone.
    pub(crate) fn remove_pod(&self, uid: &str) {
        self.counters.lock().remove(uid);
    }

    /// Returns the response body for `/metrics/probes`.
    pub(crate) fn text(&self) -> String {
        let mut out = Exposition::default();
        out.declare(PROBES);
        for (values, count) in self.counters.lock().values().flatten() {
            let labels: Vec<_> = LABEL_NAMES.into_iter().zip(values.iter().map(String::as_str)).collect();
            out.add(PROBES, &labels, *count as f64, None);
        }
        out.into_text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "# HELP prober_probe_total Number of liveness, readiness and startup probes by result.\n\
                          # TYPE prober_probe_total counter\n";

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
