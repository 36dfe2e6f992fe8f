//! Priority levels: how many requests each level may run concurrently. See PriorityLevelConfiguration v1 in the API
//! reference.

use http::HeaderValue;
use k8s_openapi::api::flowcontrol::v1::PriorityLevelConfiguration;

/// A PriorityLevelConfiguration whose shares have been converted to seats (concurrency slots) on this server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PriorityLevel {
    pub(super) name: String,
    /// Its UID, for the response header.
    pub(super) uid: Option<HeaderValue>,
    /// True if its requests are neither counted nor delayed.
    pub(super) exempt: bool,
    /// Its nominal number of seats.
    pub(super) nominal_seats: usize,
    /// The number of seats that it does not lend to other levels.
    pub(super) reserved_seats: usize,
    /// Maximum number of seats that it may borrow, or `None` for no limit.
    pub(super) borrowing_limit: Option<usize>,
    /// Its queues, or `None` if requests without a free seat are rejected.
    pub(super) queuing: Option<Queuing>,
}

/// The queues of a priority level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Queuing {
    pub(super) queues: usize,
    /// Number of queues that shuffle sharding assigns to each flow.
    pub(super) hand_size: usize,
    /// Maximum number of requests in one queue.
    pub(super) queue_length_limit: usize,
}

/// Converts an object's UID into a header value. The default levels and schemas have no UID until they are stored.
pub(super) fn uid_header(uid: Option<&str>) -> Option<HeaderValue> {
    HeaderValue::from_str(uid?).ok().filter(|value| !value.is_empty())
}

/// A priority level and its concurrency shares, before they are converted to seats.
struct LevelShares {
    level: PriorityLevel,
    shares: usize,
    lendable_percent: usize,
    borrowing_limit_percent: Option<usize>,
}

impl LevelShares {
    fn from_api(configuration: PriorityLevelConfiguration) -> Self {
        let spec = configuration.spec;
        let number_or = |n: Option<i32>, default: usize| n.and_then(|n| usize::try_from(n).ok()).unwrap_or(default);
        let mut level = PriorityLevel {
            name: configuration.metadata.name.unwrap_or_default(),
            uid: uid_header(configuration.metadata.uid.as_deref()),
            exempt: spec.type_ == "Exempt",
            ..PriorityLevel::default()
        };
        if level.exempt {
            let exempt = spec.exempt.unwrap_or_default();
            let (shares, lendable_percent) =
                (number_or(exempt.nominal_concurrency_shares, 0), number_or(exempt.lendable_percent, 0));
            return Self { level, shares, lendable_percent, borrowing_limit_percent: None };
        }
        let limited = spec.limited.unwrap_or_default();
        level.queuing = Some(limited.limit_response).filter(|r| r.type_ == "Queue").map(|response| {
            let queuing = response.queuing.unwrap_or_default();
            let queues = number_or(queuing.queues, 64).max(1);
            Queuing {
                queues,
                hand_size: number_or(queuing.hand_size, 8).clamp(1, queues),
                queue_length_limit: number_or(queuing.queue_length_limit, 50),
            }
        });
        Self {
            level,
            shares: number_or(limited.nominal_concurrency_shares, 30),
            lendable_percent: number_or(limited.lendable_percent, 0),
            borrowing_limit_percent: limited.borrowing_limit_percent.and_then(|p| usize::try_from(p).ok()),
        }
    }
}

/// Distributes `capacity` seats among the priority levels.
pub(super) fn allocate_seats(configurations: Vec<PriorityLevelConfiguration>, capacity: usize) -> Vec<PriorityLevel> {
    let shares: Vec<LevelShares> = configurations.into_iter().map(LevelShares::from_api).collect();
    let total_shares: usize = shares.iter().map(|level_shares| level_shares.shares).sum::<usize>().max(1);
    let with_seats = |level_shares: LevelShares| {
        let nominal_seats = capacity.saturating_mul(level_shares.shares).div_ceil(total_shares);
        // Rounds to the nearest whole seat.
        let percent_of_nominal = |p: usize| (nominal_seats.saturating_mul(p) + 50) / 100;
        let (lendable_seats, borrowing_limit) = (
            percent_of_nominal(level_shares.lendable_percent.min(100)),
            level_shares.borrowing_limit_percent.map(percent_of_nominal),
        );
        PriorityLevel {
            nominal_seats,
            reserved_seats: nominal_seats.saturating_sub(lendable_seats),
            borrowing_limit,
            ..level_shares.level
        }
    };
    shares.into_iter().map(with_seats).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{from_value, json};

    #[test]
    fn seats_are_divided_in_proportion_to_shares() {
        let configurations = json!([
            {"metadata": {"name": "exempt"}, "spec": {"type": "Exempt"}},
            {"metadata": {"name": "a"}, "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 30,
                "lendablePercent": 33, "limitResponse": {"type": "Queue", "queuing": {"queues": 4, "handSize": 2}}}}},
            {"metadata": {"name": "b"}, "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 5,
                "borrowingLimitPercent": 50, "limitResponse": {"type": "Reject"}}}},
        ]);
        let levels = allocate_seats(from_value(configurations).expect("levels"), 100);
        let seats: Vec<_> =
            levels.iter().map(|l| (&*l.name, l.exempt, l.nominal_seats, l.reserved_seats, l.borrowing_limit)).collect();
        assert_eq!(seats, [("exempt", true, 0, 0, None), ("a", false, 86, 58, None), ("b", false, 15, 15, Some(8))]);
        assert_eq!(levels[1].queuing, Some(Queuing { queues: 4, hand_size: 2, queue_length_limit: 50 }));
        assert_eq!(levels[2].queuing, None);
    }
}
