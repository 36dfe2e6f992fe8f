//! The server's side of a D-Bus connection, for tests.

use super::message::Message;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

/// Accepts a client and completes the handshake.
pub(crate) fn accept(listener: &UnixListener) -> UnixStream {
    let (mut client, _) = listener.accept().unwrap();
    let expected_auth = format!("\0AUTH EXTERNAL {}\r\n", hex::encode(nix::unistd::getuid().to_string()));
    assert_eq!(read_line(&mut client), expected_auth);
    client.write_all(b"OK 1234deadbeef\r\n").unwrap();
    assert_eq!(read_line(&mut client), "NEGOTIATE_UNIX_FD\r\n");
    client.write_all(b"AGREE_UNIX_FD\r\n").unwrap();
    assert_eq!(read_line(&mut client), "BEGIN\r\n");
    client
}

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

/// Returns the next call.
pub(crate) fn read_call(stream: &mut UnixStream, received: &mut Vec<u8>) -> Message {
    loop {
        if let Some((call, length)) = Message::decode(received).unwrap() {
            received.drain(..length);
            return call;
        }
        let mut buffer = [0; 512];
        let n = stream.read(&mut buffer).unwrap();
        assert!(n > 0, "the agent disconnected unexpectedly");
        received.extend(&buffer[..n]);
    }
}
