//! Measures the agent's own operations, which are exported as kubelet metrics. The values are process-wide.

use super::kubelet_metrics::write_metric;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// The durations of calls to the container runtime. All histograms use the kubelet's buckets, in seconds.
pub(crate) static RUNTIME_OPERATIONS: DurationMetric = DurationMetric::new(&[
    0.005,
    0.0125,
    0.03125,
    0.078125,
    0.1953125,
    0.48828125,
    1.220703125,
    3.0517578125,
    7.62939453125,
    19.073486328125,
    47.6837158203125,
    119.20928955078125,
    298.0232238769531,
    745.0580596923828,
]);
/// The durations of relists, which list all sandboxes and containers.
pub(crate) static RELIST_DURATIONS: DurationMetric = DurationMetric::new(&DEFAULT_BUCKETS);
/// The time from the start of one relist to the start of the next.
pub(crate) static RELIST_INTERVALS: DurationMetric = DurationMetric::new(&DEFAULT_BUCKETS);
/// The durations of pod syncs.
pub(crate) static POD_SYNC_DURATIONS: DurationMetric = DurationMetric::new(&DEFAULT_BUCKETS);
/// The time from a pod's arrival on the node until it runs.
pub(crate) static POD_START_DURATIONS: DurationMetric = DurationMetric::new(&[
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0, 480.0,
    600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
]);
/// The expiry and renewal errors of the node's client certificate.
pub(crate) static CLIENT_CERTIFICATE: CertificateMetrics = CertificateMetrics::new();
/// The expiry and renewal errors of the serving certificate for the kubelet's API.
pub(crate) static SERVING_CERTIFICATE: CertificateMetrics = CertificateMetrics::new();

const DEFAULT_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A histogram metric that records how long operations take.
pub(crate) struct DurationMetric {
    buckets: &'static [f64],
    /// The histograms by operation type. The operation types are hard-coded, so their number is bounded.
    operations: Mutex<BTreeMap<&'static str, Histogram>>,
}

struct Histogram {
    /// The number of operations in each bucket. The last element counts the operations that exceeded all buckets.
    counts: Vec<u64>,
    /// The sum of all durations in seconds.
    seconds: f64,
    errors: u64,
}

impl DurationMetric {
    const fn new(buckets: &'static [f64]) -> Self {
        Self { buckets, operations: Mutex::new(BTreeMap::new()) }
    }

    /// Records an operation. `operation` may be empty if the metric has only one operation type.
    pub(crate) fn observe(&self, operation: &'static str, duration: Duration, is_ok: bool) {
        let seconds = duration.as_secs_f64();
        let bucket = self.buckets.partition_point(|limit| *limit < seconds);
        let new_histogram = || Histogram { counts: vec![0; self.buckets.len() + 1], seconds: 0.0, errors: 0 };
        let mut operations = self.operations.lock();
        let histogram = operations.entry(operation).or_insert_with(new_histogram);
        histogram.counts[bucket] += 1;
        histogram.seconds += seconds;
        histogram.errors += u64::from(!is_ok);
    }

    /// Returns the number of failed operations of this type.
    #[cfg(test)]
    pub(crate) fn errors(&self, operation: &str) -> u64 {
        self.operations.lock().get(operation).map_or(0, |histogram| histogram.errors)
    }

    /// Writes the histogram of the durations.
    fn write_histogram(&self, text: &mut String, name: &str, help: &str) {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} histogram");
        for (operation, histogram) in &*self.operations.lock() {
            let (label_before_le, labels) = match *operation {
                "" => (String::new(), String::new()),
                operation => (format!("operation_type=\"{operation}\","), operation_label(operation)),
            };
            let limits = self.buckets.iter().map(|limit| format!("{limit:?}")).chain(["+Inf".to_owned()]);
            let mut count = 0;
            for (limit, bucket_count) in limits.zip(&histogram.counts) {
                count += bucket_count;
                let _ = writeln!(text, "{name}_bucket{{{label_before_le}le=\"{limit}\"}} {count}");
            }
            let _ = writeln!(text, "{name}_sum{labels} {}\n{name}_count{labels} {count}", histogram.seconds);
        }
    }

    /// Writes a counter with one sample per operation type. `count` extracts the value from that operation type's
    /// histogram.
    fn write_counter(&self, text: &mut String, name: &str, help: &str, count: impl Fn(&Histogram) -> u64) {
        let operations = self.operations.lock();
        let samples = operations.iter().map(|(operation, h)| (operation_label(operation), count(h).to_string()));
        write_metric(text, (name, "counter", help), samples);
    }
}

fn operation_label(operation: &str) -> String {
    format!("{{operation_type=\"{operation}\"}}")
}

/// The state of a certificate that the agent renews.
pub(crate) struct CertificateMetrics {
    /// The expiry time in seconds since the epoch. 0 if there is no certificate.
    expiry: AtomicI64,
    errors: AtomicU64,
}

impl CertificateMetrics {
    const fn new() -> Self {
        Self { expiry: AtomicI64::new(0), errors: AtomicU64::new(0) }
    }

    /// Sets the expiry of the certificate in use.
    pub(crate) fn set_expiry(&self, at: Timestamp) {
        self.expiry.store(at.as_second(), Ordering::Relaxed);
    }

    /// Counts a failed renewal.
    pub(crate) fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Writes two metrics: the certificate's remaining lifetime in seconds, and the number of failed renewals.
    fn write(&self, text: &mut String, now: Timestamp, (lifetime_metric, errors_metric): (&str, &str)) {
        let remaining = match self.expiry.load(Ordering::Relaxed) {
            0 => "+Inf".to_owned(),
            expiry => (expiry - now.as_second()).to_string(),
        };
        let help = "Seconds until the certificate expires. Infinite without a certificate.";
        write_metric(text, (lifetime_metric, "gauge", help), [(String::new(), remaining)]);
        // The error count is exported as a gauge, because the kubelet's name for it lacks the `_total` suffix that
        // OpenMetrics requires for counters.
        let count = self.errors.load(Ordering::Relaxed).to_string();
        write_metric(
            text,
            (errors_metric, "gauge", "Number of failed certificate renewals."),
            [(String::new(), count)],
        );
    }
}

/// Writes all metrics that this module collects.
pub(super) fn write_operation_metrics(text: &mut String, now: Timestamp) {
    let runtime = &RUNTIME_OPERATIONS;
    let total_count = |histogram: &Histogram| histogram.counts.iter().sum::<u64>();
    let help = "Number of container runtime operations by type.";
    runtime.write_counter(text, "kubelet_runtime_operations", help, total_count);
    let help = "Number of failed container runtime operations by type.";
    runtime.write_counter(text, "kubelet_runtime_operations_errors", help, |histogram| histogram.errors);
    for (durations, name, help) in [
        (runtime, "kubelet_runtime_operations_duration_seconds", "Duration of container runtime operations by type."),
        (
            &RELIST_DURATIONS,
            "kubelet_pleg_relist_duration_seconds",
            "Duration of listing all sandboxes and containers.",
        ),
        (
            &RELIST_INTERVALS,
            "kubelet_pleg_relist_interval_seconds",
            "Interval between listings of all sandboxes and containers.",
        ),
        (&POD_SYNC_DURATIONS, "kubelet_pod_worker_duration_seconds", "Duration of syncing a pod by type."),
        (
            &POD_START_DURATIONS,
            "kubelet_pod_start_duration_seconds",
            "Duration from a pod's arrival on the node until it runs.",
        ),
    ] {
        durations.write_histogram(text, name, help);
    }
    let lifetime = "kubelet_certificate_manager_client_ttl_seconds";
    let errors = "kubelet_certificate_manager_client_expiration_renew_errors";
    CLIENT_CERTIFICATE.write(text, now, (lifetime, errors));
    let lifetime = "kubelet_certificate_manager_server_ttl_seconds";
    SERVING_CERTIFICATE.write(text, now, (lifetime, "kubelet_server_expiration_renew_errors"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_counted_in_cumulative_buckets() {
        let durations = DurationMetric::new(&[0.5, 1.0]);
        for (operation, milliseconds, is_ok) in [("exec", 500, true), ("exec", 750, false), ("exec", 2000, true)] {
            durations.observe(operation, Duration::from_millis(milliseconds), is_ok);
        }
        let mut text = String::new();
        durations.write_histogram(&mut text, "x_seconds", "Help.");
        durations.write_counter(&mut text, "x_errors", "Help.", |histogram| histogram.errors);
        let expected = r#"# HELP x_seconds Help.
# TYPE x_seconds histogram
x_seconds_bucket{operation_type="exec",le="0.5"} 1
x_seconds_bucket{operation_type="exec",le="1.0"} 2
x_seconds_bucket{operation_type="exec",le="+Inf"} 3
x_seconds_sum{operation_type="exec"} 3.25
x_seconds_count{operation_type="exec"} 3
# HELP x_errors Help.
# TYPE x_errors counter
x_errors_total{operation_type="exec"} 1
"#;
        assert_eq!(text, expected);

        let unlabeled = DurationMetric::new(&[0.5]);
        unlabeled.observe("", Duration::from_millis(250), true);
        let mut text = String::new();
        unlabeled.write_histogram(&mut text, "y", "Help.");
        assert!(text.ends_with("y_bucket{le=\"0.5\"} 1\ny_bucket{le=\"+Inf\"} 1\ny_sum 0.25\ny_count 1\n"), "{text}");
    }

    #[test]
    fn certificate_lifetime_and_errors_are_reported() {
        let (certificate, mut text) = (CertificateMetrics::new(), String::new());
        certificate.write(&mut text, Timestamp::UNIX_EPOCH, ("ttl", "errors"));
        certificate.set_expiry(Timestamp::from_second(100).unwrap());
        certificate.count_error();
        certificate.write(&mut text, Timestamp::from_second(130).unwrap(), ("ttl", "errors"));
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(samples, ["ttl +Inf", "errors 0", "ttl -30", "errors 1"]);
    }
}
