//! Prefers nodes whose resources would be used evenly.

use super::allocation::{ResourceWeight, WeightedRequest, weighted_requests};
use crate::framework::{Normalize, Score, ScoreFn};
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

pub(super) struct BalancedAllocation {
    pub(super) resources: Vec<ResourceWeight>,
}

impl Score for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }
    fn normalize(&self) -> Normalize {
        Normalize::AsIs
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, snapshot: &'a Snapshot, _: &[usize]) -> Option<ScoreFn<'a>> {
        // Skip pods without requests. They do not change the balance, so the same node would win every time.
        if self.resources.iter().all(|r| pod.request(&r.resource) == 0) {
            return None;
        }
        let use_default_requests = false;
        let weighted_requests = weighted_requests(pod, snapshot, &self.resources, use_default_requests);
        Some(Box::new(move |slot| balance_score(&weighted_requests, snapshot, slot)))
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "a score of 0 to 100")]
fn balance_score(weighted_requests: &[WeightedRequest<'_>], snapshot: &Snapshot, slot: usize) -> i64 {
    let fractions = || {
        let usages = weighted_requests.iter().filter_map(|request| request.usage_on(snapshot, slot));
        usages.map(|(used, allocatable)| (used as f64 / allocatable as f64).min(1.0))
    };
    let deviation = match fractions().count() {
        0 | 1 => 0.0,
        // The standard deviation of two numbers is half their difference.
        2 => fractions().reduce(|a, b| (a - b).abs() / 2.0).unwrap_or(0.0),
        count => {
            let mean = fractions().sum::<f64>() / count as f64;
            (fractions().map(|f| (f - mean) * (f - mean)).sum::<f64>() / count as f64).sqrt()
        }
    };
    ((1.0 - deviation) * 100.0) as i64
}
