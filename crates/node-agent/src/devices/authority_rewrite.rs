//! Accepts gRPC connections from clients written in Go, such as most device plugins.
//!
//! These clients often dial a Unix socket by its path, and then send that path as the request's `:authority`. A path is
//! not a valid authority, so the HTTP/2 server would reject the request. Nothing here depends on the value, so it is
//! replaced with a valid one of the same length before the server sees it.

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

/// The length of the HTTP/2 connection preface.
const PREFACE_LENGTH: usize = 24;
/// The length of a frame without its payload.
const FRAME_HEADER_LENGTH: usize = 9;
/// The longest payload that the server accepts.
const MAX_PAYLOAD_LENGTH: usize = 16_384;
/// The frame type of HEADERS frames, which begin requests.
const HEADERS: u8 = 1;
/// The HEADERS flag for padding. The pad length precedes the headers.
const PADDED: u8 = 0x8;
/// The HEADERS flag for priority fields, which precede the headers.
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in the HPACK static table.
const AUTHORITY_INDEX: usize = 1;

/// How often to check whether another kubelet still uses the socket.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until no other kubelet on this machine listens on the socket. Taking the socket over would disconnect that
/// kubelet's plugins and monitoring agents.
pub(super) async fn wait_until_free(socket: &Path) {
    let mut is_logged = false;
    while is_in_use(socket).await {
        if !is_logged {
            is_logged = true;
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
        // The listener's backlog is full.
        Err(e) => e.kind() == io::ErrorKind::WouldBlock,
    }
}

/// Listens on a Unix socket, replacing any socket file left by an earlier run.
pub(super) fn listen(socket: &Path) -> Result<impl Stream<Item = io::Result<ClientStream>> + use<>> {
    let listener = unix_socket::listen(socket).map_err(Error::file("listen on", socket))?;
    Ok(UnixListenerStream::new(listener).map(|accepted| accepted.map(ClientStream::new)))
}

/// A connection from a client.
#[derive(Debug)]
pub(super) struct ClientStream {
    stream: UnixStream,
    rewriter: AuthorityRewriter,
    /// Received bytes that the server has not read yet.
    unread_bytes: BytesMut,
}

impl ClientStream {
    fn new(stream: UnixStream) -> Self {
        Self { stream, rewriter: AuthorityRewriter::default(), unread_bytes: BytesMut::new() }
    }
}

impl Connected for ClientStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.unread_bytes.is_empty() {
            let mut received = [0; 4096];
            let mut received = ReadBuf::new(&mut received);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut received))?;
            if received.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.rewriter.rewrite(received.filled(), &mut this.unread_bytes);
        }
        buf.put_slice(&this.unread_bytes.split_to(this.unread_bytes.len().min(buf.remaining())));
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

/// Replaces the authority in every request on a connection.
#[derive(Debug)]
struct AuthorityRewriter {
    /// The number of bytes to pass through unchanged before the next frame starts.
    pass_through_bytes: usize,
    /// The part of the next frame that has been received so far.
    frame: Vec<u8>,
}

impl Default for AuthorityRewriter {
    fn default() -> Self {
        Self { pass_through_bytes: PREFACE_LENGTH, frame: Vec::new() }
    }
}

impl AuthorityRewriter {
    /// Appends received bytes to `output`. A HEADERS frame is held back until it is complete.
    fn rewrite(&mut self, mut received: &[u8], output: &mut BytesMut) {
        while !received.is_empty() {
            let needed_bytes = if self.pass_through_bytes > 0 { self.pass_through_bytes } else { self.missing_bytes() };
            let (next, rest) = received.split_at(needed_bytes.min(received.len()));
            received = rest;
            if self.pass_through_bytes > 0 {
                self.pass_through_bytes -= next.len();
                output.extend_from_slice(next);
                continue;
            }
            self.frame.extend_from_slice(next);
            if self.missing_bytes() > 0 {
                continue;
            }
            if self.is_headers_frame() {
                replace_authority(&mut self.frame);
            } else {
                self.pass_through_bytes = self.payload_length();
            }
            output.extend_from_slice(&self.frame);
            self.frame.clear();
        }
    }

    /// Returns how many more bytes of the next frame must be buffered before it is passed to the server.
    fn missing_bytes(&self) -> usize {
        let payload = if self.is_headers_frame() { self.payload_length() } else { 0 };
        FRAME_HEADER_LENGTH + payload - self.frame.len()
    }

    /// Returns true for a HEADERS frame, which must be buffered whole. Oversized frames don't count, because the server
    /// rejects them.
    fn is_headers_frame(&self) -> bool {
        self.frame.len() >= FRAME_HEADER_LENGTH
            && self.frame[3] == HEADERS
            && self.payload_length() <= MAX_PAYLOAD_LENGTH
    }

    fn payload_length(&self) -> usize {
        self.frame[..3].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte))
    }
}

/// Replaces the authority in a HEADERS frame, if there is one. The length is preserved, so nothing else has to change.
fn replace_authority(frame: &mut [u8]) -> Option<()> {
    let (frame_header, headers) = frame.split_at_mut(FRAME_HEADER_LENGTH);
    // Byte 4 holds the flags. The pad length takes 1 byte, and the priority fields take 5.
    let headers_offset =
        usize::from(frame_header[4] & PADDED != 0) + if frame_header[4] & PRIORITY != 0 { 5 } else { 0 };
    let (mut offset, headers) = (0, headers.get_mut(headers_offset..)?);
    while let Some(&first_byte) = headers.get(offset) {
        // The high bits of the first byte select the representation, and with it the width of the integer prefix. See
        // section 6 of RFC 7541.
        let (prefix_bits, has_value) = match first_byte {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(headers, &mut offset, prefix_bits)?;
        if !has_value {
            continue;
        }
        // Index 0 means that the header's name follows as a string.
        if index == 0 {
            read_string(headers, &mut offset)?;
        }
        let length_offset = offset;
        let value = read_string(headers, &mut offset)?;
        if index == AUTHORITY_INDEX {
            // Clear the Huffman flag, because the new value is plain text.
            headers[length_offset] &= 0x7f;
            headers[value].fill(b'a');
        }
    }
    Some(())
}

/// Reads an HPACK integer that starts in the low `prefix_bits` bits of the first byte.
fn read_integer(headers: &[u8], offset: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mut next = || {
        let byte = headers.get(*offset).copied().map(usize::from);
        *offset += 1;
        byte
    };
    let max = (1 << prefix_bits) - 1;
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

/// Reads a length-prefixed HPACK string, and returns its byte range.
fn read_string(headers: &[u8], offset: &mut usize) -> Option<Range<usize>> {
    let length = read_integer(headers, offset, 7)?;
    let start = *offset;
    *offset += length;
    (*offset <= headers.len()).then_some(start..*offset)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The frame types DATA and SETTINGS.
    const DATA: u8 = 0;
    const SETTINGS: u8 = 4;
    /// The flag that marks the end of a request's headers.
    const END_HEADERS: u8 = 0x4;

    /// Returns a frame on stream 1.
    pub(in crate::devices) fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Encodes a header as an HPACK "literal with incremental indexing". `name_index` is the table index of its name.
    pub(in crate::devices) fn header(name_index: u8, value: &str) -> Vec<u8> {
        [&[0x40 | name_index, u8::try_from(value.len()).unwrap()][..], value.as_bytes()].concat()
    }

    #[test]
    fn only_the_authority_is_replaced() {
        let other_headers = [vec![0x3f, 0xe1, 0x1f, 0x83], header(0, "te"), b"\x08trailers".to_vec()].concat();
        let requests = |authority: &[u8]| {
            let headers = [&*other_headers, authority, &header(4, "/path")].concat();
            let padded = [&[2, 0, 0, 0, 0, 9][..], &headers, &[0, 0]].concat();
            let frames = [
                frame(SETTINGS, 0, &[]),
                frame(HEADERS, END_HEADERS, &headers),
                frame(DATA, 0, &[0x41; 300]),
                frame(HEADERS, END_HEADERS | PADDED | PRIORITY, &padded),
            ];
            [vec![b'P'; PREFACE_LENGTH], frames.concat()].concat()
        };
        // A Huffman-encoded value.
        let sent_bytes = requests(&[0x41, 0x83, 1, 2, 3]);
        for size in [1, 7, sent_bytes.len()] {
            let (mut rewriter, mut output) = (AuthorityRewriter::default(), BytesMut::new());
            sent_bytes.chunks(size).for_each(|part| rewriter.rewrite(part, &mut output));
            assert_eq!(output, requests(&header(1, "aaa")), "{size}");
        }
    }

    #[test]
    fn malformed_headers_are_left_unchanged() {
        for headers in [&[0x41][..], &[0x41, 9, 1], &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff], &[0xff]] {
            for flags in [0, PADDED, PRIORITY] {
                let mut rewritten_frame = frame(HEADERS, flags, headers);
                replace_authority(&mut rewritten_frame);
                assert_eq!(rewritten_frame, frame(HEADERS, flags, headers));
            }
        }
    }
}
