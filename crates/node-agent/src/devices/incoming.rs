//! Connections from clients that are written in Go, such as most device plugins.
//!
//! They often call a Unix socket by its path, and then send the path as the request's `:authority`. That is no valid
//! authority, so the HTTP/2 server would refuse the request. Nothing here depends on its value, so it is replaced by
//! a valid one of the same length before the server sees it.

use crate::error::{Error, Result};
use bytes::BytesMut;
use futures::{Stream, StreamExt};
use kybern_node_support::unix_socket;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::server::Connected;

/// The length of the text with which each connection begins.
const PREFACE_LENGTH: usize = 24;
/// The length of a frame without its payload.
const FRAME_HEADER_LENGTH: usize = 9;
/// The longest payload that the server accepts.
const PAYLOAD_MAX: usize = 16_384;
/// The type of the frames that begin requests.
const HEADERS: u8 = 1;
/// The flag of HEADERS frames with padding, whose length precedes the headers.
const PADDED: u8 = 0x8;
/// The flag of HEADERS frames with a priority, which precedes the headers.
const PRIORITY: u8 = 0x20;
/// The index of the name `:authority` in each table of headers.
const AUTHORITY: usize = 1;

/// The interval in which the socket of another kubelet is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Waits while another kubelet of this machine listens on a socket, because its own plugins and agents need it.
pub(super) async fn wait_until_free(socket: &Path) {
    let mut is_reported = false;
    while is_in_use(socket).await {
        if !std::mem::replace(&mut is_reported, true) {
            tracing::error!(
                socket = %socket.display(),
                "another kubelet runs on this machine; stop it, or set --kubelet-root-dir to another directory"
            );
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn is_in_use(socket: &Path) -> bool {
    match unix_socket::connect(socket).await {
        Ok(_) => true,
        // Too many clients wait for it.
        Err(e) => e.kind() == io::ErrorKind::WouldBlock,
    }
}

/// Listens on a Unix socket, in place of an earlier agent.
pub(super) fn listen(socket: &Path) -> Result<impl Stream<Item = io::Result<ClientStream>> + use<>> {
    let listener = unix_socket::listen(socket).map_err(Error::file("listen on", socket))?;
    Ok(UnixListenerStream::new(listener).map(|accepted| accepted.map(ClientStream::new)))
}

/// A connection from a client.
#[derive(Debug)]
pub(super) struct ClientStream {
    stream: UnixStream,
    requests: AuthorityRewriter,
    /// Received bytes that the server has not read yet.
    ready: BytesMut,
}

impl ClientStream {
    fn new(stream: UnixStream) -> Self {
        Self { stream, requests: AuthorityRewriter::default(), ready: BytesMut::new() }
    }
}

impl Connected for ClientStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.ready.is_empty() {
            let mut received = [0; 4096];
            let mut received = ReadBuf::new(&mut received);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut received))?;
            if received.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.requests.receive(received.filled(), &mut this.ready);
        }
        buf.put_slice(&this.ready.split_to(this.ready.len().min(buf.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Replaces the authority in the requests of a connection.
#[derive(Debug)]
struct AuthorityRewriter {
    /// The number of bytes before the next frame. They stay as they are.
    unchanged: usize,
    /// The received part of the next frame.
    frame: Vec<u8>,
}

impl Default for AuthorityRewriter {
    fn default() -> Self {
        Self { unchanged: PREFACE_LENGTH, frame: Vec::new() }
    }
}

impl AuthorityRewriter {
    /// Adds received bytes to those that the server may read, except for an incomplete frame of headers.
    fn receive(&mut self, mut received: &[u8], ready: &mut BytesMut) {
        while !received.is_empty() {
            let needed = if self.unchanged > 0 { self.unchanged } else { self.missing_bytes() };
            let (next, rest) = received.split_at(needed.min(received.len()));
            received = rest;
            if self.unchanged > 0 {
                self.unchanged -= next.len();
                ready.extend_from_slice(next);
                continue;
            }
            self.frame.extend_from_slice(next);
            if self.missing_bytes() > 0 {
                continue;
            }
            if self.is_headers_frame() {
                replace_authority(&mut self.frame);
            } else {
                self.unchanged = self.payload_length();
            }
            ready.extend_from_slice(&self.frame);
            self.frame.clear();
        }
    }

    /// Returns the number of bytes that the next frame needs before the server may read it.
    fn missing_bytes(&self) -> usize {
        let payload = if self.is_headers_frame() { self.payload_length() } else { 0 };
        FRAME_HEADER_LENGTH + payload - self.frame.len()
    }

    /// Returns true if the whole frame is needed, because it has headers. The server refuses longer ones.
    fn is_headers_frame(&self) -> bool {
        self.frame.len() >= FRAME_HEADER_LENGTH && self.frame[3] == HEADERS && self.payload_length() <= PAYLOAD_MAX
    }

    fn payload_length(&self) -> usize {
        self.frame[..3].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte))
    }
}

/// Replaces the authority in a frame of headers, if it has one. The length stays, so nothing else changes.
fn replace_authority(frame: &mut [u8]) -> Option<()> {
    let (head, headers) = frame.split_at_mut(FRAME_HEADER_LENGTH);
    let skipped = usize::from(head[4] & PADDED != 0) + if head[4] & PRIORITY != 0 { 5 } else { 0 };
    let (mut offset, headers) = (0, headers.get_mut(skipped..)?);
    while let Some(&first) = headers.get(offset) {
        // See section 6 of RFC 7541.
        let (prefix, has_value) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(headers, &mut offset, prefix)?;
        if !has_value {
            continue;
        }
        if index == 0 {
            read_string(headers, &mut offset)?;
        }
        let length_offset = offset;
        let value = read_string(headers, &mut offset)?;
        if index == AUTHORITY {
            // The new value is not compressed.
            headers[length_offset] &= 0x7f;
            headers[value].fill(b'a');
        }
    }
    Some(())
}

/// Reads a number whose first byte has this many bits for it.
fn read_integer(headers: &[u8], offset: &mut usize, prefix: u32) -> Option<usize> {
    let mut next = || {
        let byte = headers.get(*offset).copied().map(usize::from);
        *offset += 1;
        byte
    };
    let max = (1 << prefix) - 1;
    let mut value = next()? & max;
    if value < max {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads the place of a text, which follows its length.
fn read_string(headers: &[u8], offset: &mut usize) -> Option<Range<usize>> {
    let length = read_integer(headers, offset, 7)?;
    let start = *offset;
    *offset += length;
    (*offset <= headers.len()).then_some(start..*offset)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a frame of the first stream.
    pub(in crate::devices) fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Returns a header whose name has this index. The next request may refer to it.
    pub(in crate::devices) fn header(name: u8, value: &str) -> Vec<u8> {
        [&[0x40 | name, u8::try_from(value.len()).unwrap()][..], value.as_bytes()].concat()
    }

    #[test]
    fn only_the_authority_is_replaced() {
        let others = [vec![0x3f, 0xe1, 0x1f, 0x83], header(0, "te"), b"\x08trailers".to_vec()].concat();
        let requests = |authority: &[u8]| {
            let headers = [&*others, authority, &header(4, "/path")].concat();
            let padded = [&[2, 0, 0, 0, 0, 9][..], &headers, &[0, 0]].concat();
            let frames = [
                frame(4, 0, &[]),
                frame(HEADERS, 0x4, &headers),
                frame(0, 0, &[0x41; 300]),
                frame(HEADERS, 0x4 | PADDED | PRIORITY, &padded),
            ];
            [vec![b'P'; PREFACE_LENGTH], frames.concat()].concat()
        };
        // A compressed value.
        let sent = requests(&[0x41, 0x83, 1, 2, 3]);
        for size in [1, 7, sent.len()] {
            let (mut rewriter, mut ready) = (AuthorityRewriter::default(), BytesMut::new());
            sent.chunks(size).for_each(|part| rewriter.receive(part, &mut ready));
            assert_eq!(ready, requests(&header(1, "aaa")), "{size}");
        }
    }

    #[test]
    fn invalid_headers_stay_as_they_are() {
        for headers in [&[0x41][..], &[0x41, 9, 1], &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff], &[0xff]] {
            for flags in [0, PADDED, PRIORITY] {
                let mut changed = frame(HEADERS, flags, headers);
                replace_authority(&mut changed);
                assert_eq!(changed, frame(HEADERS, flags, headers));
            }
        }
    }
}
