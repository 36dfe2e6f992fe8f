//! Metrics for the availability of APIServices.

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::HashSet;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NameLabel {
    name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    name: String,
    reason: &'static str,
}

/// Metrics for the APIServices that currently exist. A deleted APIService's time series are removed at the next scrape.
#[derive(Debug, Default)]
pub(super) struct ApiServiceMetrics {
    unavailable: Family<NameLabel, Gauge>,
    /// Counts failures, but is a gauge: in the text format, a counter named `X_total` would clash with the
    /// `unavailable` gauge, which is named `X`.
    failures: Family<FailureLabels, Gauge>,
    /// The names of the APIServices that the last scrape reported.
    last_names: Mutex<HashSet<String>>,
    failure_series: Mutex<HashSet<FailureLabels>>,
}

impl ApiServiceMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let name = "aggregator_unavailable_apiservice";
        registry.register(name, "1 for an APIService that is not available.", metrics.unavailable.clone());
        let help = "Number of times that an APIService became unavailable, by reason.";
        registry.register(format!("{name}_total"), help, metrics.failures.clone());
        metrics
    }

    /// Records that an APIService has become unavailable.
    pub(super) fn count_failure(&self, name: &str, reason: &'static str) {
        let labels = FailureLabels { name: name.to_owned(), reason };
        self.failures.get_or_create(&labels).inc();
        self.failure_series.lock().insert(labels);
    }

    /// Sets the current APIServices, as pairs of name and availability.
    pub(super) fn set(&self, services: &[(String, bool)]) {
        let current: HashSet<String> = services.iter().map(|(name, _)| name.clone()).collect();
        self.failure_series.lock().retain(|labels| {
            let is_deleted = !current.contains(&labels.name);
            let was_removed = is_deleted && self.failures.remove(labels);
            !was_removed
        });
        let mut last_names = self.last_names.lock();
        for name in last_names.difference(&current) {
            self.unavailable.remove(&NameLabel { name: name.clone() });
        }
        *last_names = current;
        for (name, is_available) in services {
            self.unavailable.get_or_create(&NameLabel { name: name.clone() }).set((!is_available).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text::encode;

    #[test]
    fn only_existing_services_have_metrics() {
        let mut registry = Registry::default();
        let metrics = ApiServiceMetrics::register(&mut registry);
        metrics.count_failure("v1.a.b", "MissingEndpoints");
        metrics.count_failure("v1.c.d", "FailedDiscoveryCheck");
        let scrape = |services: &[(&str, bool)]| {
            let services: Vec<_> =
                services.iter().map(|(name, is_available)| ((*name).to_owned(), *is_available)).collect();
            metrics.set(&services);
            let mut text = String::new();
            encode(&mut text, &registry).expect("text");
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>()
        };
        let lines = scrape(&[("v1.a.b", false), ("v1.c.d", true)]);
        assert!(lines.contains(&r#"aggregator_unavailable_apiservice{name="v1.a.b"} 1"#.to_owned()), "{lines:?}");
        assert!(lines.contains(&r#"aggregator_unavailable_apiservice{name="v1.c.d"} 0"#.to_owned()), "{lines:?}");
        let expected = [
            r#"aggregator_unavailable_apiservice{name="v1.a.b"} 0"#,
            r#"aggregator_unavailable_apiservice_total{name="v1.a.b",reason="MissingEndpoints"} 1"#,
        ];
        assert_eq!(scrape(&[("v1.a.b", true)]), expected);
    }
}
