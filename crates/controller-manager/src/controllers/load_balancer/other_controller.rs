//! Notices another controller, such as MetalLB, that writes the addresses of the same Service. Both would overwrite
//! each other without end, so Kybern leaves the Service to it.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Service;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

/// How often Kybern restores its addresses within [`PERIOD`] before it stops.
const MAX_RESTORES: usize = 3;
/// Also the time for which Kybern leaves a Service without addresses to the other controller.
const PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// How often the event is repeated. `kybern doctor` reports the conflict for as long as that happens.
pub(super) const EVENT_INTERVAL: Duration = Duration::from_secs(5 * 60);
pub(super) const EVENT_MESSAGE: &str = "Another controller keeps overwriting the load balancer's addresses, so Kybern no longer writes them; start all servers with --disable servicelb, or remove the other controller";

/// Kybern's recent writes to the addresses of one Service.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct WriteHistory {
    /// A hash of the Service's UID and spec. After a change, Kybern tries again.
    service_hash: u64,
    /// The addresses that the last plan left in the status.
    written: Option<Vec<IpAddr>>,
    /// The times at which Kybern replaced addresses that it had not written.
    restores: Vec<Timestamp>,
    yielded_at: Option<Timestamp>,
}

impl WriteHistory {
    /// Records a plan that wants to change the `current` addresses to the `desired` ones. Returns false if the plan
    /// must leave them to the other controller.
    pub(super) fn try_write(
        &mut self,
        service: &Service,
        current: &[IpAddr],
        desired: &[IpAddr],
        now: Timestamp,
    ) -> bool {
        let mut hasher = DefaultHasher::new();
        (&service.metadata.uid, kybern_json::to_vec(&service.spec).ok()).hash(&mut hasher);
        let service_hash = hasher.finish();
        let can_resume = |since: Timestamp| current.is_empty() && now.duration_since(since) >= PERIOD;
        if service_hash != self.service_hash || self.yielded_at.is_some_and(can_resume) {
            *self = Self { service_hash, ..Self::default() };
        }
        if current == desired {
            self.yielded_at = None;
        } else if self.yielded_at.is_some() {
            return false;
        } else if self.written.as_deref().is_some_and(|written| written != current) {
            self.restores.retain(|time| now.duration_since(*time) < PERIOD);
            if self.restores.len() >= MAX_RESTORES {
                self.yielded_at = Some(now);
                return false;
            }
            self.restores.push(now);
        }
        self.written = Some(desired.to_vec());
        true
    }
}
