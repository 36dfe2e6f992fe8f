//! Keeps the last hour of the nodes' CPU and memory usage in memory, for the console's charts.
//!
//! Each server samples the nodes that are connected to it. The interval grows with the number of nodes, so that both
//! the rate of requests and the number of samples are bounded.

use super::Nodes;
use super::summaries::fetch_summary_in_time;
use futures::StreamExt;
use kybern_api::environment::Clock;
use kybern_json::{Value, json};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// Maximum age of a sample, in milliseconds.
const RETENTION_MS: i64 = 3_600_000;
/// The interval is one minute for every this many nodes.
const NODES_PER_MINUTE: usize = 500;
/// Maximum number of nodes that are queried at once.
const MAX_CONCURRENT: usize = 16;
/// The name of the series with the sum of all nodes. No node can have it.
const ALL_NODES: &str = "";

#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    /// Milliseconds since 1970.
    time: i64,
    nano_cores: u64,
    memory_bytes: u64,
}

/// The samples by node name, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UsageHistory(Mutex<HashMap<String, Vec<Sample>>>);

impl UsageHistory {
    /// Samples the nodes until the future is dropped.
    pub(crate) async fn sample_periodically(&self, nodes: &Nodes, clock: &dyn Clock) {
        loop {
            tokio::time::sleep(interval(nodes.connected_names().len())).await;
            let time = clock.now().as_millisecond();
            let samples = futures::stream::iter(nodes.connected_names())
                .map(|name| async move {
                    let usage = fetch_summary_in_time(nodes, &name).await?.node;
                    let (nano_cores, memory_bytes) = (usage.cpu.usage_nano_cores, usage.memory.working_set_bytes);
                    Some((name, Sample { time, nano_cores, memory_bytes }))
                })
                .buffer_unordered(MAX_CONCURRENT)
                .filter_map(std::future::ready);
            self.record(time, samples.collect().await);
        }
    }

    /// Adds the samples of one round and their sum. Drops those that are too old, and those that are in the future
    /// because the clock has been set back.
    fn record(&self, time: i64, mut samples: Vec<(String, Sample)>) {
        let sum = samples.iter().map(|(_, sample)| *sample).reduce(|sum, sample| Sample {
            time,
            nano_cores: sum.nano_cores.saturating_add(sample.nano_cores),
            memory_bytes: sum.memory_bytes.saturating_add(sample.memory_bytes),
        });
        samples.extend(sum.map(|sum| (ALL_NODES.to_owned(), sum)));
        let mut all_series = self.0.lock();
        all_series.retain(|_, series| {
            series.retain(|sample| (time - RETENTION_MS..time).contains(&sample.time));
            !series.is_empty()
        });
        for (name, sample) in samples {
            all_series.entry(name).or_default().push(sample);
        }
    }

    /// Returns the `UsageHistory` document for a node, or for the sum of all nodes.
    pub(crate) fn to_document(&self, node: Option<&str>, node_count: usize) -> Value {
        let series = self.0.lock().get(node.unwrap_or(ALL_NODES)).cloned().unwrap_or_default();
        let samples: Vec<(i64, f64, u64)> =
            series.iter().map(|sample| (sample.time, sample.nano_cores as f64 / 1e9, sample.memory_bytes)).collect();
        let seconds = interval(node_count).as_secs();
        json!({"kind": "UsageHistory", "apiVersion": "kybern.io/v1", "intervalSeconds": seconds, "samples": samples})
    }
}

fn interval(node_count: usize) -> Duration {
    Duration::from_secs(60 * node_count.div_ceil(NODES_PER_MINUTE).max(1) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(history: &UsageHistory, time: i64, node_count: usize) {
        let sample = Sample { time, nano_cores: 250_000_000, memory_bytes: 1_000 };
        history.record(time, (0..node_count).map(|index| (format!("node-{index}"), sample)).collect());
    }

    #[test]
    fn the_size_is_bounded_for_any_number_of_nodes() {
        for (node_count, max_bytes) in [(10, 32 << 10), (500, 1 << 20), (5_000, 2 << 20)] {
            let history = UsageHistory::default();
            let step = usize::try_from(interval(node_count).as_millis()).unwrap();
            for time in (0..3 * RETENTION_MS).step_by(step) {
                record(&history, time, node_count);
            }
            let all_series = history.0.lock();
            let series_bytes =
                all_series.iter().map(|(name, series)| name.len() + series.capacity() * size_of::<Sample>());
            let bytes = series_bytes.sum::<usize>() + all_series.capacity() * size_of::<(String, Vec<Sample>)>();
            assert!(bytes <= max_bytes, "{node_count} nodes: {bytes} bytes");
            let sums = &all_series[ALL_NODES];
            assert_eq!(sums[sums.len() - 1].time - sums[0].time, RETENTION_MS, "{node_count} nodes");
        }
    }

    #[test]
    fn samples_are_dropped_after_an_hour_or_when_the_clock_is_set_back() {
        let history = UsageHistory::default();
        let samples = |node| history.to_document(node, 2)["samples"].clone();
        record(&history, 60_000, 2);
        record(&history, 180_000, 2);
        record(&history, 120_000, 1);
        assert_eq!(samples(None), json!([[60_000, 0.5, 2_000], [120_000, 0.25, 1_000]]));
        assert_eq!(samples(Some("node-1")), json!([[60_000, 0.25, 1_000]]));
        record(&history, 2 * RETENTION_MS, 0);
        assert!(history.0.lock().is_empty());
    }
}
