//! Histograms with power-of-two buckets. Replaces the crate of the same name, which openraft uses to count batch sizes.
//!
//! On first use, the original crate builds 24 MB of tables for all sixteen of its bucket resolutions, and it never
//! frees them. openraft needs only a coarse resolution, and reads the counts only if its `runtime-stats` feature is
//! enabled. Here a histogram is an array of counters. This crate implements only the part of the interface that
//! openraft uses, so check whether that is still enough when you update openraft.

use std::fmt;
use std::marker::PhantomData;

/// The number of buckets: one for each possible bit length of a value.
const BUCKET_COUNT: usize = u64::BITS as usize + 1;

/// Counts values by their magnitude. `T` is unused, and only exists to match the interface of the original crate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BUCKET_COUNT],
    slots: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self { counts: [0; BUCKET_COUNT], slots: PhantomData }
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts a value several times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        let bits = u64::BITS - value.leading_zeros();
        let count = &mut self.counts[bits as usize];
        *count = count.saturating_add(times);
    }

    /// Returns the number of values and their percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        let samples = self.counts.iter().fold(0u64, |sum, count| sum.saturating_add(*count));
        let at_permille = |permille| self.value_at(samples, permille);
        PercentileStats {
            samples,
            p0_1: at_permille(1),
            p1: at_permille(10),
            p5: at_permille(50),
            p10: at_permille(100),
            p50: at_permille(500),
            p90: at_permille(900),
            p99: at_permille(990),
            p99_9: at_permille(999),
        }
    }

    /// Returns the lower bound of the bucket that holds a quantile, given in thousandths; 0 for an empty histogram.
    fn value_at(&self, samples: u64, permille: u64) -> u64 {
        let rank = (u128::from(samples) * u128::from(permille)).div_ceil(1000).max(1);
        let mut cumulative_count = 0u128;
        let bucket_index = self.counts.iter().position(|count| {
            cumulative_count += u128::from(*count);
            cumulative_count >= rank
        });
        bucket_index.and_then(|bits| bits.checked_sub(1)).map_or(0, |shift| 1 << shift)
    }
}

/// Percentiles of a histogram. Each is rounded down to the lower bound of its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of values.
    pub samples: u64,
    /// 0.1th percentile.
    pub p0_1: u64,
    /// 1st percentile.
    pub p1: u64,
    /// 5th percentile.
    pub p5: u64,
    /// 10th percentile.
    pub p10: u64,
    /// Median.
    pub p50: u64,
    /// 90th percentile.
    pub p90: u64,
    /// 99th percentile.
    pub p99: u64,
    /// 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p0_1, p1, p5, p10, p50, p90, p99, p99_9 } = self;
        write!(f, "{samples} values, 0.1%: {p0_1}, 1%: {p1}, 5%: {p5}, 10%: {p10}, 50%: {p50}, ")?;
        write!(f, "90%: {p90}, 99%: {p99}, 99.9%: {p99_9}")
    }
}

/// A text chart of several histograms.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart(Vec<(String, PercentileStats)>);

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a histogram.
    #[must_use]
    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.0.push((name.into(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, stats)| writeln!(f, "{name}: {stats}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_rounded_down_to_a_power_of_two() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!((histogram.percentile_stats().samples, histogram.percentile_stats().p50), (0, 0));
        histogram.record(0);
        (0..98).for_each(|_| histogram.record(5));
        histogram.record_n(u64::MAX, 1);
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p1, stats.p5, stats.p99, stats.p99_9), (100, 0, 4, 4, 1 << 63));
    }
}
