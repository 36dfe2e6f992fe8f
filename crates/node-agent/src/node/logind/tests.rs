//! Tests the logind client against a fake bus, so that systemd is not needed.

use super::*;
use crate::dbus::fake::{accept, read_call};
use crate::dbus::message::{INTERFACE, METHOD_RETURN, Message, REPLY_SERIAL, SIGNAL, UNIX_FDS};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use std::io::{IoSlice, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};

fn shutdown_signal(shutting_down: u32) -> Vec<u8> {
    let fields = vec![(INTERFACE, Value::text(MANAGER_INTERFACE)), (MEMBER, Value::text("PrepareForShutdown"))];
    Message { kind: SIGNAL, serial: 9, fields, body: Vec::new() }.encode(&[Value::Number('b', shutting_down)])
}

/// Acts as both the bus and logind for one client. Returns the connection and the calls that the client made. `lock` is
/// sent as the inhibitor lock.
fn serve_client(listener: &UnixListener, lock: UnixStream) -> (UnixStream, Vec<(String, String)>) {
    let mut client = accept(listener);
    let (mut received, mut calls) = (Vec::new(), Vec::new());
    while calls.len() < 4 {
        let call = read_call(&mut client, &mut received);
        let (method, first_argument) = (call.field_text(MEMBER).to_owned(), call.first_text().unwrap_or_default());
        let mut fields = vec![(REPLY_SERIAL, Value::Number('u', call.serial))];
        let descriptor = [lock.as_raw_fd()];
        let mut control_messages = Vec::new();
        if method == "Inhibit" {
            fields.push((UNIX_FDS, Value::Number('u', 1)));
            control_messages.push(ControlMessage::ScmRights(&descriptor));
        }
        let reply = Message { kind: METHOD_RETURN, serial: 1, fields, body: Vec::new() }.encode(&[]);
        sendmsg::<()>(client.as_raw_fd(), &[IoSlice::new(&reply)], &control_messages, MsgFlags::empty(), None).unwrap();
        calls.push((method, first_argument));
    }
    // A cancellation, followed by a shutdown signal that is split across two writes.
    let (cancellation, shutdown) = (shutdown_signal(0), shutdown_signal(1));
    client.write_all(&cancellation).unwrap();
    client.write_all(&shutdown[..9]).unwrap();
    client.write_all(&shutdown[9..]).unwrap();
    (client, calls)
}

#[tokio::test]
async fn logind_announces_a_shutdown_and_waits_for_the_lock() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, config_file) = (dir.path().join("bus"), dir.path().join(LATE_FILE));
    std::fs::write(dir.path().join(EARLY_FILE), "[Login]\nInhibitDelayMaxSec=35\n").unwrap();
    let listener = UnixListener::bind(&socket).unwrap();
    let (lock, mut lock_peer) = UnixStream::pair().unwrap();
    let server = std::thread::spawn(move || serve_client(&listener, lock));
    let shutdown = wait_for_shutdown(&socket, &config_file, Duration::from_secs(35)).await.unwrap();
    let (mut logind, calls) = server.join().unwrap();
    let calls: Vec<(&str, &str)> = calls.iter().map(|(m, a)| (m.as_str(), a.as_str())).collect();
    let expected = [
        ("Hello", ""),
        ("AddMatch", SHUTDOWN_MATCH_RULE),
        ("Inhibit", "shutdown"),
        ("KillUnit", "systemd-logind.service"),
    ];
    assert_eq!(calls, expected);
    assert_eq!(std::fs::read_to_string(&config_file).unwrap(), "[Login]\nInhibitDelayMaxSec=35\n");
    assert!(!dir.path().join(EARLY_FILE).exists(), "the file with the other name is removed");
    lock_peer.set_nonblocking(true).unwrap();
    assert_eq!(lock_peer.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock, "the lock is held");
    let release = tokio::spawn(shutdown.release_lock());
    lock_peer.set_nonblocking(false).unwrap();
    let eof = tokio::task::spawn_blocking(move || lock_peer.read(&mut [0]).unwrap());
    assert_eq!(eof.await.unwrap(), 0, "the lock is released");
    assert!(!release.is_finished());
    logind.write_all(&shutdown_signal(0)).unwrap();
    release.await.unwrap();
}

#[tokio::test]
async fn a_missing_bus_socket_yields_a_not_found_error() {
    let result = wait_for_shutdown(Path::new("/no/such/bus"), Path::new("/no/such/file"), Duration::ZERO).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn the_drop_in_file_sorts_last_unless_the_administrator_overrides_the_delay() {
    for (name, text, expected) in [
        ("local.conf", "InhibitDelayMaxSec=90", EARLY_FILE),
        ("local.conf", "#InhibitDelayMaxSec=90", LATE_FILE),
        ("local.conf.bak", "InhibitDelayMaxSec=90", LATE_FILE),
        ("10-base.conf", "InhibitDelayMaxSec=90", LATE_FILE),
    ] {
        let admin_dir = tempfile::tempdir().unwrap();
        std::fs::write(admin_dir.path().join(name), format!("[Login]\n{text}\n")).unwrap();
        assert_eq!(config_file(Path::new("/d"), admin_dir.path()), Path::new("/d").join(expected), "{name}: {text}");
    }
}
