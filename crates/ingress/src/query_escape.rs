//! Percent-encodes `"`, `<` and `>` in the queries of HTTP/1.1 requests, as browsers do. Other clients send them
//! unencoded, which nginx accepts and the `http` crate refuses.
//!
//! This module never decides where a body ends. It passes on nothing after a request's headers until hyper has parsed
//! them and told the body's length. Without a length, it leaves the rest of the connection alone.

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// The length of the body of the request that hyper has just parsed, if another request can follow it.
pub(crate) type BodyLength = Arc<Mutex<Option<u64>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    BeforeRequest,
    Path,
    Query,
    LineStart,
    Header,
    AfterHeaders,
    Body(u64),
}

fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>')
}

impl Position {
    /// Moves up to the end of the headers or the body, or to a byte that needs escaping. Returns the distance.
    fn advance(&mut self, data: &[u8]) -> usize {
        if let Self::Body(remaining) = *self {
            let count = remaining.min(data.len() as u64);
            *self = Self::in_body(remaining - count);
            return count as usize;
        }
        for (index, &byte) in data.iter().enumerate() {
            *self = match (*self, byte) {
                (Self::AfterHeaders, _) => return index,
                (Self::Query, _) if needs_escape(byte) => return index,
                (_, b'\r') | (Self::BeforeRequest, b'\n') => continue,
                (Self::LineStart, b'\n') => Self::AfterHeaders,
                (_, b'\n') => Self::LineStart,
                (Self::BeforeRequest, _) => Self::Path,
                (Self::Path, b'?') => Self::Query,
                (Self::LineStart, _) => Self::Header,
                _ => continue,
            };
        }
        data.len()
    }

    fn in_body(remaining: u64) -> Self {
        if remaining == 0 { Self::BeforeRequest } else { Self::Body(remaining) }
    }
}

/// Reads requests, and escapes their queries.
pub(crate) struct QueryEscaper<R> {
    reader: R,
    position: Position,
    body_length: BodyLength,
    /// Received bytes that have not been passed on.
    held_back: Bytes,
    /// The rest of an escape sequence.
    escape: &'static [u8],
}

impl<R> QueryEscaper<R> {
    pub(crate) fn new(reader: R, body_length: BodyLength) -> Self {
        Self { reader, position: Position::BeforeRequest, body_length, held_back: Bytes::new(), escape: &[] }
    }

    /// Fills `buf` from the bytes that were held back, at most up to the end of a request's headers.
    fn pass_held_back(&mut self, buf: &mut ReadBuf<'_>) {
        while buf.remaining() > 0 && self.position != Position::AfterHeaders {
            if let Some((byte, rest)) = self.escape.split_first() {
                buf.put_slice(&[*byte]);
                self.escape = rest;
            } else if self.held_back.is_empty() {
                self.held_back = Bytes::new();
                return;
            } else if self.position == Position::Query && needs_escape(self.held_back[0]) {
                self.escape = match self.held_back.get_u8() {
                    b'"' => b"%22",
                    b'<' => b"%3C",
                    _ => b"%3E",
                };
            } else {
                let count = self.position.advance(&self.held_back[..self.held_back.len().min(buf.remaining())]);
                buf.put_slice(&self.held_back.split_to(count));
            }
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for QueryEscaper<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.position == Position::AfterHeaders {
            this.position = Position::in_body(this.body_length.lock().take().unwrap_or(u64::MAX));
        }
        if this.held_back.is_empty() && this.escape.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut this.reader).poll_read(cx, buf))?;
            let end = start + this.position.advance(&buf.filled()[start..]);
            this.held_back = Bytes::copy_from_slice(&buf.filled()[end..]);
            buf.set_filled(end);
        }
        this.pass_held_back(buf);
        Poll::Ready(Ok(()))
    }
}
