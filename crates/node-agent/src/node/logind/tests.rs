//! Tests the logind client against a fake bus, so that systemd is not needed.

use super::message::{INTERFACE, METHOD_RETURN, Message, REPLY_SERIAL, SIGNAL, UNIX_FDS};
use super::*;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use std::io::{IoSlice, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};

/// Reads a line of the handshake.
fn read_line(stream: &mut UnixStream) -> String {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        text.push(byte[0]);
    }
    String::from_utf8(text).unwrap()
}

/// Returns the serial number, method name and first argument of the next call.
fn read_call(stream: &mut UnixStream, received: &mut Vec<u8>) -> (u32, String, String) {
    loop {
        if let Some((call, length)) = Message::decode(received).unwrap() {
            received.drain(..length);
            let first_argument = call.first_text().unwrap_or_default();
            return (call.serial, call.field_text(MEMBER).to_owned(), first_argument);
        }
        let mut buffer = [0; 512];
        let n = stream.read(&mut buffer).unwrap();
        assert!(n > 0, "the agent disconnected unexpectedly");
        received.extend(&buffer[..n]);
    }
}

fn shutdown_signal(shutting_down: u32) -> Vec<u8> {
    let fields = vec![(INTERFACE, Value::text(MANAGER_INTERFACE)), (MEMBER, Value::text("PrepareForShutdown"))];
    Message { kind: SIGNAL, serial: 9, fields, body: Vec::new() }.encode(&[Value::Number('b', shutting_down)])
}

/// Acts as both the bus and logind for one client. Returns the connection and the calls that the client made. `lock` is
/// sent as the inhibitor lock.
fn serve_client(listener: &UnixListener, lock: UnixStream) -> (UnixStream, Vec<(String, String)>) {
    let (mut client, _) = listener.accept().unwrap();
    let expected_auth = format!("\0AUTH EXTERNAL {}\r\n", hex::encode(nix::unistd::getuid().to_string()));
    assert_eq!(read_line(&mut client), expected_auth);
    client.write_all(b"OK 1234deadbeef\r\n").unwrap();
    assert_eq!(read_line(&mut client), "NEGOTIATE_UNIX_FD\r\n");
    client.write_all(b"AGREE_UNIX_FD\r\n").unwrap();
    assert_eq!(read_line(&mut client), "BEGIN\r\n");
    let (mut received, mut calls) = (Vec::new(), Vec::new());
    while calls.len() < 4 {
        let (serial, method, first_argument) = read_call(&mut client, &mut received);
        let mut fields = vec![(REPLY_SERIAL, Value::Number('u', serial))];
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
    let (socket, config_file) = (dir.path().join("bus"), dir.path().join("conf.d/kybern.conf"));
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
