//! A connection to the system bus (D-Bus), for method calls and signals.

use super::message::{
    DESTINATION, ERROR, ERROR_NAME, INTERFACE, MEMBER, METHOD_CALL, METHOD_RETURN, Message, PATH, REPLY_SERIAL, SIGNAL,
    UNIX_FDS, Value,
};
use nix::cmsg_space;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The timeout for a method call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BusObject {
    pub(crate) name: &'static str,
    pub(crate) path: &'static str,
}

/// The destination for calls to the bus itself.
const BUS: BusObject = BusObject { name: "org.freedesktop.DBus", path: "/org/freedesktop/DBus" };

/// A file descriptor received over the bus. It is closed on drop.
#[derive(Debug)]
pub(crate) struct FileDescriptor(RawFd);

impl Drop for FileDescriptor {
    fn drop(&mut self) {
        if let Err(e) = nix::unistd::close(self.0) {
            tracing::warn!(error = %e, "cannot close a file descriptor");
        }
    }
}

/// A connection to the system bus.
#[derive(Debug)]
pub(crate) struct Bus {
    stream: UnixStream,
    serial: u32,
    read_buffer: Vec<u8>,
    descriptors: VecDeque<FileDescriptor>,
    signals: VecDeque<Message>,
}

impl Bus {
    /// Connects and authenticates as this process's user.
    pub(crate) async fn connect(socket: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(socket).await?;
        let mut bus =
            Self { stream, serial: 0, read_buffer: Vec::new(), descriptors: VecDeque::new(), signals: VecDeque::new() };
        // The protocol expects the user ID as decimal text, which is then hex-encoded.
        let user = hex::encode(nix::unistd::getuid().to_string());
        bus.handshake(&format!("\0AUTH EXTERNAL {user}\r\n"), "OK ").await?;
        bus.handshake("NEGOTIATE_UNIX_FD\r\n", "AGREE_UNIX_FD").await?;
        bus.stream.write_all(b"BEGIN\r\n").await?;
        bus.call(BUS, "org.freedesktop.DBus", "Hello", &[]).await?;
        Ok(bus)
    }

    /// Subscribes to the signals that match `rule`.
    pub(crate) async fn add_match(&mut self, rule: &str) -> io::Result<()> {
        self.call(BUS, "org.freedesktop.DBus", "AddMatch", &[Value::text(rule)]).await.map(drop)
    }

    /// Sends a line of the handshake, and checks that the reply starts with `expected`.
    async fn handshake(&mut self, line: &str, expected: &str) -> io::Result<()> {
        self.stream.write_all(line.as_bytes()).await?;
        let end = loop {
            if let Some(end) = self.read_buffer.windows(2).position(|w| w == b"\r\n") {
                break end;
            }
            self.receive().await?;
        };
        let reply: Vec<u8> = self.read_buffer.drain(..end + 2).collect();
        if reply.starts_with(expected.as_bytes()) {
            return Ok(());
        }
        let reply = String::from_utf8_lossy(&reply[..end]).into_owned();
        Err(io::Error::other(format!("the system bus refused the connection: {reply}")))
    }

    /// Calls a method. Returns the reply and the first file descriptor attached to it, if any.
    pub(crate) async fn call(
        &mut self,
        object: BusObject,
        interface: &str,
        method: &str,
        arguments: &[Value],
    ) -> io::Result<(Message, Option<FileDescriptor>)> {
        self.serial += 1;
        let fields = vec![
            (PATH, Value::Text('o', object.path.into())),
            (DESTINATION, Value::text(object.name)),
            (INTERFACE, Value::text(interface)),
            (MEMBER, Value::text(method)),
        ];
        let call = Message { kind: METHOD_CALL, serial: self.serial, fields, body: Vec::new() };
        self.stream.write_all(&call.encode(arguments)).await?;
        let reply = tokio::time::timeout(CALL_TIMEOUT, self.next_reply()).await;
        let (reply, descriptor) = reply.map_err(|_| io::Error::other(format!("{method}: the call timed out")))??;
        if reply.kind == ERROR {
            let (name, message) = (reply.field_text(ERROR_NAME), reply.first_text().unwrap_or_default());
            return Err(io::Error::other(format!("{method}: {name}: {message}")));
        }
        Ok((reply, descriptor))
    }

    /// Waits for the next signal.
    pub(crate) async fn next_signal(&mut self) -> io::Result<Message> {
        loop {
            if let Some(signal) = self.signals.pop_front() {
                return Ok(signal);
            }
            let (message, _) = self.next_message().await?;
            self.signals.extend((message.kind == SIGNAL).then_some(message));
        }
    }

    async fn next_reply(&mut self) -> io::Result<(Message, Option<FileDescriptor>)> {
        loop {
            let (message, descriptor) = self.next_message().await?;
            match message.kind {
                METHOD_RETURN | ERROR if message.field_number(REPLY_SERIAL) == self.serial => {
                    return Ok((message, descriptor));
                }
                SIGNAL => self.signals.push_back(message),
                _ => {}
            }
        }
    }

    async fn next_message(&mut self) -> io::Result<(Message, Option<FileDescriptor>)> {
        loop {
            if let Some((message, length)) = Message::decode(&self.read_buffer)? {
                self.read_buffer.drain(..length);
                let count = message.field_number(UNIX_FDS) as usize;
                let mut attached = self.descriptors.drain(..count.min(self.descriptors.len()));
                let first = attached.next();
                drop(attached);
                return Ok((message, first));
            }
            self.receive().await?;
        }
    }

    async fn receive(&mut self) -> io::Result<()> {
        let mut buffer = [0; 4096];
        let mut control_buffer = cmsg_space!([RawFd; 4]);
        let fd = self.stream.as_raw_fd();
        let descriptors = &mut self.descriptors;
        let read = || {
            let mut parts = [IoSliceMut::new(&mut buffer)];
            let message = recvmsg::<()>(fd, &mut parts, Some(&mut control_buffer), MsgFlags::MSG_CMSG_CLOEXEC)?;
            for control in message.cmsgs()? {
                if let ControlMessageOwned::ScmRights(fds) = control {
                    descriptors.extend(fds.into_iter().map(FileDescriptor));
                }
            }
            Ok(message.bytes)
        };
        let length = self.stream.async_io(Interest::READABLE, read).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.read_buffer.extend_from_slice(&buffer[..length]);
        Ok(())
    }
}
