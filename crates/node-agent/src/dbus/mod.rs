//! A small D-Bus client, for calls to systemd and logind.

pub(crate) mod bus;
#[cfg(test)]
pub(crate) mod fake;
pub(crate) mod message;

use bus::BusObject;

/// The socket of the system bus.
pub(crate) const SOCKET: &str = "/run/dbus/system_bus_socket";
/// The object of systemd's service manager.
pub(crate) const SYSTEMD: BusObject = BusObject { name: "org.freedesktop.systemd1", path: "/org/freedesktop/systemd1" };
/// The interface of systemd's service manager.
pub(crate) const SYSTEMD_MANAGER: &str = "org.freedesktop.systemd1.Manager";
