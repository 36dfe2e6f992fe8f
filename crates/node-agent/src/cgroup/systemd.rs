//! Manages slices through systemd. systemd overwrites the limits of a slice with the unit's properties when it starts
//! or reloads the unit, and keeps a slice active after its directory has been removed.

use super::{CPU_PERIOD, Limits, UNLIMITED, cpu_weight};
use crate::dbus::bus::Bus;
use crate::dbus::message::Value;
use crate::dbus::{SYSTEMD, SYSTEMD_MANAGER};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The time limit for connecting to the bus and making a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// One percent of a CPU, in microseconds per second. systemd stores CPU quotas in whole percent.
const QUOTA_STEP: u64 = 10_000;

/// Starts a slice with these limits, or updates them. The slice is transient, so it leaves no files when it stops.
pub(super) async fn set_limits(socket: &Path, slice: &str, limits: &Limits, is_version_2: bool) -> io::Result<()> {
    let (name, properties) = (Value::text(slice), Value::Properties(unit_properties(limits, is_version_2)));
    let auxiliary_units = Value::NoStructs("a(sa(sv))");
    let arguments = [name.clone(), Value::text("replace"), properties.clone(), auxiliary_units];
    match call(socket, "StartTransientUnit", &arguments).await {
        Err(error) if is_systemd_error(&error, "UnitExists") => {
            let until_reboot = Value::Number('b', 1);
            call(socket, "SetUnitProperties", &[name, until_reboot, properties]).await
        }
        result => result,
    }
}

/// Stops a slice and all units in it.
pub(super) async fn stop(socket: &Path, slice: &str) -> io::Result<()> {
    match call(socket, "StopUnit", &[Value::text(slice), Value::text("replace")]).await {
        Err(error) if is_systemd_error(&error, "NoSuchUnit") => Ok(()),
        result => result,
    }
}

async fn call(socket: &Path, method: &str, arguments: &[Value]) -> io::Result<()> {
    let reply = async { Bus::connect(socket).await?.call(SYSTEMD, SYSTEMD_MANAGER, method, arguments).await };
    tokio::time::timeout(CALL_TIMEOUT, reply).await?.map(drop)
}

fn is_systemd_error(error: &io::Error, name: &str) -> bool {
    error.to_string().contains(&format!("org.freedesktop.systemd1.{name}"))
}

/// Returns the properties for these limits. systemd has none for huge pages, and leaves those limits alone.
fn unit_properties(limits: &Limits, is_version_2: bool) -> Vec<(&'static str, u64)> {
    let to_property = |value: i64| if value == UNLIMITED { u64::MAX } else { value.unsigned_abs() };
    let (cpu, memory) = if is_version_2 { ("CPUWeight", "MemoryMax") } else { ("CPUShares", "MemoryLimit") };
    let shares = limits.shares.map(|shares| if is_version_2 { cpu_weight(shares) } else { shares });
    let per_second = |quota: i64| quota.saturating_mul(1_000_000 / CPU_PERIOD).unsigned_abs();
    let properties = [
        (cpu, shares.map(to_property)),
        ("CPUQuotaPerSecUSec", limits.quota.map(|quota| per_second(quota).next_multiple_of(QUOTA_STEP))),
        (memory, limits.memory.map(to_property)),
        ("TasksMax", limits.pids.map(to_property)),
    ];
    properties.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::{CgroupDriver, Cgroups, QosClass};
    use crate::dbus::fake::{accept, read_call};
    use crate::dbus::message::{ERROR, ERROR_NAME, MEMBER, METHOD_RETURN, Message, REPLY_SERIAL};
    use std::io::Write;
    use std::os::unix::net::UnixListener;

    /// Serves one connection, and returns its call as text. If `error` is not empty, the call fails with it.
    fn serve_call(listener: &UnixListener, error: &str) -> String {
        let (mut client, mut received, mut description) = (accept(listener), Vec::new(), String::new());
        // The first call is `Hello`.
        for error in ["", error] {
            let call = read_call(&mut client, &mut received);
            let mut fields = vec![(REPLY_SERIAL, Value::Number('u', call.serial))];
            let kind = if error.is_empty() { METHOD_RETURN } else { ERROR };
            if kind == ERROR {
                fields.push((ERROR_NAME, Value::text(error)));
            }
            client.write_all(&Message { kind, serial: 1, fields, body: Vec::new() }.encode(&[])).unwrap();
            description = format!("{} {}", call.field_text(MEMBER), call.first_text().unwrap_or_default());
        }
        description
    }

    #[tokio::test]
    async fn a_pods_slice_is_started_updated_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("bus");
        let listener = UnixListener::bind(&socket).unwrap();
        let errors = ["", "org.freedesktop.systemd1.UnitExists", "", ""];
        let server = std::thread::spawn(move || errors.map(|error| serve_call(&listener, error)));
        let mut cgroups = Cgroups::with_mount(dir.path(), "n1").with_driver(CgroupDriver::Systemd);
        cgroups.system_bus = Some(socket);
        let cgroup = cgroups.pod_cgroup(QosClass::Guaranteed, "u");
        for memory in [1 << 20, 2 << 20] {
            cgroups.apply(&cgroup, &Limits { memory: Some(memory), ..Limits::default() }).await.unwrap();
        }
        cgroups.remove_pod(QosClass::Guaranteed, "u").await.unwrap();
        let methods = ["StartTransientUnit", "StartTransientUnit", "SetUnitProperties", "StopUnit"];
        assert_eq!(server.join().unwrap(), methods.map(|method| format!("{method} n1-kubepods-podu.slice")));
    }

    #[test]
    fn limits_become_unit_properties() {
        let limits = Limits {
            shares: Some(2048),
            quota: Some(1500),
            memory: Some(UNLIMITED),
            pids: Some(9),
            ..Limits::default()
        };
        let (quota, tasks) = (("CPUQuotaPerSecUSec", 20_000), ("TasksMax", 9));
        assert_eq!(unit_properties(&limits, true), [("CPUWeight", 79), quota, ("MemoryMax", u64::MAX), tasks]);
        assert_eq!(unit_properties(&limits, false), [("CPUShares", 2048), quota, ("MemoryLimit", u64::MAX), tasks]);
        assert!(unit_properties(&Limits::default(), true).is_empty());
    }
}
