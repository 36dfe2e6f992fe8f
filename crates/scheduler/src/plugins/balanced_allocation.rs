//! Prefers nodes on which the pod makes the use of resources more even.

use super::utilization::{ResourceWeight, WeightedRequest, weighted_requests};
use crate::framework::{Normalization, ScoreFn, ScorePlugin};
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;
use std::cell::RefCell;

pub(super) struct BalancedAllocation {
    pub(super) resources: Vec<ResourceWeight>,
}

impl ScorePlugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }
    fn normalization(&self) -> Normalization {
        Normalization::Identity
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, snapshot: &'a Snapshot, _: &[usize]) -> Option<ScoreFn<'a>> {
        // Skip pods without requests. They do not change the balance, so the same node would win every time.
        if self.resources.iter().all(|r| pod.request(&r.resource) == 0) {
            return None;
        }
        let use_default_requests = false;
        let weighted_requests = weighted_requests(pod, snapshot, &self.resources, use_default_requests);
        // Reused for all nodes, to avoid an allocation for each.
        let buffer = RefCell::new(Vec::<Usage>::with_capacity(weighted_requests.len()));
        Some(Box::new(move |slot| {
            let mut usages = buffer.borrow_mut();
            usages.clear();
            usages.extend(weighted_requests.iter().filter_map(|request| Usage::of(request, snapshot, slot)));
            let balance_with_pod = balance(&usages, |usage| usage.with_pod);
            let balance_without_pod = balance(&usages, |usage| usage.without_pod);
            // The difference is between -50 and 50. It is mapped to a score between 50 and 100.
            50 + (50 + balance_with_pod - balance_without_pod) / 2
        }))
    }
}

/// The fraction of a node's resource that is in use, from 0 to 1.
struct Usage {
    with_pod: f64,
    without_pod: f64,
}

impl Usage {
    /// Returns None if the node in `slot` lacks the resource.
    #[expect(clippy::cast_precision_loss, reason = "a fraction needs no exact amounts")]
    fn of(request: &WeightedRequest<'_>, snapshot: &Snapshot, slot: usize) -> Option<Self> {
        let (used, allocatable) = request.usage_on(snapshot, slot)?;
        let fraction = |amount: i64| (amount as f64 / allocatable as f64).min(1.0);
        Some(Self { with_pod: fraction(used), without_pod: fraction(used.saturating_sub(request.requested)) })
    }
}

/// Rates how close the fractions are to each other, from 50 to 100.
#[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "a score of 0 to 100")]
fn balance(usages: &[Usage], fraction: impl Fn(&Usage) -> f64) -> i64 {
    let deviation = match usages {
        [] | [_] => 0.0,
        // The standard deviation of two numbers is half their difference.
        [a, b] => (fraction(a) - fraction(b)).abs() / 2.0,
        _ => {
            let count = usages.len() as f64;
            let mean = usages.iter().map(&fraction).sum::<f64>() / count;
            (usages.iter().map(&fraction).map(|f| (f - mean) * (f - mean)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * 100.0) as i64
}
