//! The health of devices as their drivers report it.

use kybern_wire::dra_health as pb;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time after which a device's health is unknown unless its driver reports it again.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The upper limit for the timeout that a driver may specify in a report.
const MAX_TIMEOUT_SECONDS: u64 = 86_400;
/// The maximum length of a health message in characters.
const MAX_MESSAGE_LENGTH: usize = 1024;

/// The health of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DeviceHealth {
    /// `Healthy`, `Unhealthy` or `Unknown`.
    pub(super) health: &'static str,
    pub(super) message: Option<String>,
}

/// Identifies one of a driver's devices by its pool name and device name.
pub(super) type DeviceKey = (String, String);

/// The health of a driver's devices, each with the time at which its report expires.
#[derive(Debug, Default)]
pub(super) struct DriverHealth(BTreeMap<DeviceKey, (DeviceHealth, Instant)>);

impl DriverHealth {
    /// Returns the health of a device.
    pub(super) fn get(&self, pool: &str, device: &str) -> DeviceHealth {
        let entry = self.0.get(&(pool.to_owned(), device.to_owned()));
        entry.map_or_else(|| DeviceHealth { health: "Unknown", message: None }, |(health, _)| health.clone())
    }

    /// Applies a report. Returns the devices whose health has changed.
    pub(super) fn update(&mut self, report: Vec<pb::DeviceHealth>, now: Instant) -> Vec<DeviceKey> {
        let mut changed_devices = Vec::new();
        for device in report {
            let health = match device.health() {
                pb::HealthStatus::Healthy => "Healthy",
                pb::HealthStatus::Unhealthy => "Unhealthy",
                pb::HealthStatus::Unknown => "Unknown",
            };
            let timeout = u64::try_from(device.health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let expires_at =
                now + timeout.map_or(DEFAULT_TIMEOUT, |seconds| Duration::from_secs(seconds.min(MAX_TIMEOUT_SECONDS)));
            let id = device.device.unwrap_or_default();
            let health = DeviceHealth { health, message: truncate_message(device.message) };
            let is_changed = self.get(&id.pool_name, &id.device_name) != health;
            let key = (id.pool_name, id.device_name);
            if is_changed {
                changed_devices.push(key.clone());
            }
            self.0.insert(key, (health, expires_at));
        }
        changed_devices.extend(self.expire(now));
        changed_devices
    }

    /// Removes expired reports. Returns the devices whose health is now unknown.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<DeviceKey> {
        let expired = self.0.iter().filter(|(_, (_, expires_at))| *expires_at <= now);
        let expired: Vec<DeviceKey> = expired.map(|(key, _)| key.clone()).collect();
        expired.iter().for_each(|key| drop(self.0.remove(key)));
        expired
    }

    /// Returns the earliest time at which a device's report expires.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.0.values().map(|(_, expires_at)| *expires_at).min()
    }
}

fn truncate_message(message: String) -> Option<String> {
    let is_long = message.chars().nth(MAX_MESSAGE_LENGTH).is_some();
    let message =
        if is_long { message.chars().take(MAX_MESSAGE_LENGTH - 3).chain("...".chars()).collect() } else { message };
    Some(message).filter(|message| !message.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(device: &str, health: pb::HealthStatus, message: &str, timeout: i64) -> pb::DeviceHealth {
        pb::DeviceHealth {
            device: Some(pb::DeviceIdentifier { pool_name: "n".into(), device_name: device.into() }),
            health: health.into(),
            message: message.into(),
            health_check_timeout_seconds: timeout,
            ..pb::DeviceHealth::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn health_becomes_unknown_when_a_report_expires() {
        use pb::HealthStatus::{Healthy, Unhealthy};
        let (mut records, start) = (DriverHealth::default(), Instant::now());
        let key = |device: &str| ("n".to_owned(), device.to_owned());
        let first_report = vec![report("a", Healthy, "", 0), report("b", Unhealthy, "hot", 600)];
        assert_eq!(records.update(first_report.clone(), start), [key("a"), key("b")]);
        assert_eq!(records.update(first_report, start + Duration::from_secs(1)), []);
        assert_eq!(records.get("n", "b"), DeviceHealth { health: "Unhealthy", message: Some("hot".into()) });
        assert_eq!(records.next_expiry(), Some(start + Duration::from_secs(31)));
        assert_eq!(records.expire(start + Duration::from_secs(31)), [key("a")]);
        assert_eq!((records.get("n", "a").health, records.get("n", "b").health), ("Unknown", "Unhealthy"));
        let long_report = vec![report("b", Unhealthy, &"ä".repeat(2000), -1)];
        records.update(long_report, start);
        let message = records.get("n", "b").message.unwrap();
        assert!(message.chars().count() == MAX_MESSAGE_LENGTH && message.ends_with("ä..."));
    }
}
