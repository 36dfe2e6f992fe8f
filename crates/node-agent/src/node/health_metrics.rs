//! Records the results of the agent's health checks for `/metrics/slis`.

use kybern_metrics::{Exposition, Metric};
use parking_lot::Mutex;
use std::collections::BTreeMap;

const LAST_RESULT: Metric = ("kubernetes_healthcheck", "gauge", "Result of a health check: 1 for success.");
const TOTAL: Metric = ("kubernetes_healthchecks_total", "counter", "Number of health checks by result.");

/// The results of one node's health checks, by the name of the check.
#[derive(Debug, Default)]
pub struct HealthCheckMetrics(Mutex<BTreeMap<&'static str, CheckResults>>);

#[derive(Debug, Default)]
struct CheckResults {
    is_healthy: bool,
    /// The number of runs by the value of the `status` label.
    counts: BTreeMap<&'static str, u64>,
}

impl HealthCheckMetrics {
    /// Records the result of a check.
    pub(crate) fn observe(&self, name: &'static str, is_healthy: bool) {
        let mut checks = self.0.lock();
        let results = checks.entry(name).or_default();
        results.is_healthy = is_healthy;
        *results.counts.entry(if is_healthy { "success" } else { "error" }).or_default() += 1;
    }

    /// Returns the response body for `/metrics/slis`.
    pub(crate) fn text(&self) -> String {
        let mut out = Exposition::default();
        for (&name, results) in self.0.lock().iter() {
            let last_result = if results.is_healthy { 1.0 } else { 0.0 };
            out.add(LAST_RESULT, &[("name", name), ("type", "healthz")], last_result, None);
            for (&status, &count) in &results.counts {
                out.add(TOTAL, &[("name", name), ("status", status), ("type", "healthz")], count as f64, None);
            }
        }
        out.into_text()
    }
}
