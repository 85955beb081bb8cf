//! Accepts request heads that Docker's clients write and that the HTTP library refuses, since it is
//! stricter than Go's.
//!
//! Scripts put JSON into the query without escaping it (`…?filters={"health":["unhealthy"]}`), and
//! dockerode puts a whole specification there. The library refuses such a URI. So the query is
//! moved from the request line into the header [`QUERY`], where [`crate::params`] reads it.
//!
//! Docker answers a request for a session on its bare connection, also if the client has not asked
//! for an upgrade. The library cannot do that. So such a request gets the header [`SESSION`] and
//! those of an upgrade, and if [`crate::session`] uses them, the client receives the status 200.
//!
//! All other bytes pass unchanged. The end of each message is tracked, so that a body is not
//! mistaken for a head. This also shows what the connection waits for from its client, which
//! [`Waits`] records.
use super::limiter::{Awaited, Waits};
use bytes::{Buf, BytesMut};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The header for a query that was removed from the request line.
pub(crate) const QUERY: &str = "shoal-query";

/// The header of a request that may become a session though its client has not asked for an upgrade.
pub(crate) const SESSION: &str = "shoal-session";
/// Reason in the response to such a request if it becomes a session.
pub(crate) const SESSION_REASON: &[u8] = b"Hijacked";
/// The beginning of that response, and the part of it that is the status.
const SESSION_HEAD: &[u8] = b"HTTP/1.1 101 Hijacked\r\n";
const STATUS: std::ops::Range<usize> = 9..12;

/// Maximum head, bytes: Go's limit (`DefaultMaxHeaderBytes`). A longer one passes unchanged, and
/// the library refuses it.
pub(super) const MAX_HEAD: usize = 1 << 20;
/// Maximum request target that stays in the request line, bytes; the library's limit is 65,534.
const MAX_TARGET: usize = 32 << 10;
/// Bytes read at once while a head is incomplete.
const READ: usize = 8 << 10;
/// The first bytes of a client that speaks HTTP/2 (RFC 9113, 3.4).
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection whose heads are rewritten while they are read.
pub(super) struct Heads<S> {
    connection: S,
    /// Which part of a message comes next.
    framing: Framing,
    /// Received, and not processed yet.
    ahead: BytesMut,
    /// Length of the part of `ahead` that does not contain the end of a head.
    searched: usize,
    /// Ready for the reader.
    out: BytesMut,
    waits: Arc<Waits>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Framing {
    /// The head of a request.
    Head,
    /// The rest of a body: `left` bytes. With `then_raw` the connection is upgraded after it.
    Body { left: u64, then_raw: bool },
    /// A body in chunks.
    Chunks { at: Chunk, then_raw: bool },
    /// Bytes that pass unchanged to the end of the connection.
    Raw,
    /// HTTP/2, which passes unchanged, too.
    Http2,
    /// After a line feed without a carriage return in a trailer. The library would read on, over what
    /// a proxy before the API may take for the next head.
    Malformed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Chunk {
    /// In the line with the chunk's size, as read so far. `digits` is false after the last digit.
    Size { size: u64, digits: bool },
    /// In the chunk's data and the line end after it: so many bytes are left.
    Data(u64),
    /// In the trailer. `empty`: the current line has no characters so far.
    Trailer { empty: bool },
    /// After the carriage return of such a line.
    TrailerEnd { empty: bool },
}

const NEW_CHUNK: Chunk = Chunk::Size { size: 0, digits: true };

impl Framing {
    fn after(then_raw: bool) -> Framing {
        if then_raw { Framing::Raw } else { Framing::Head }
    }

    /// Returns how many of the bytes belong to the current message.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        match *self {
            Framing::Head | Framing::Malformed => 0,
            Framing::Raw | Framing::Http2 => bytes.len(),
            Framing::Body { left, then_raw } => {
                let passed =
                    usize::try_from(left).map_or(bytes.len(), |left| left.min(bytes.len()));
                let left = left - passed as u64;
                *self = match left {
                    0 => Framing::after(then_raw),
                    left => Framing::Body { left, then_raw },
                };
                passed
            }
            Framing::Chunks { mut at, then_raw } => {
                let mut passed = 0;
                while passed < bytes.len() {
                    if let Chunk::Data(left) = at {
                        let rest = (bytes.len() - passed) as u64;
                        passed += left.min(rest) as usize;
                        at = if left > rest { Chunk::Data(left - rest) } else { NEW_CHUNK };
                        continue;
                    }
                    let byte = bytes[passed];
                    if let (Chunk::Trailer { .. }, b'\n') = (at, byte) {
                        *self = Framing::Malformed;
                        return passed;
                    }
                    passed += 1;
                    match next(at, byte) {
                        Some(next) => at = next,
                        None => {
                            *self = Framing::after(then_raw);
                            return passed;
                        }
                    }
                }
                *self = Framing::Chunks { at, then_raw };
                passed
            }
        }
    }
}

/// The state after a byte of a line; `None` at the end of the message.
fn next(at: Chunk, byte: u8) -> Option<Chunk> {
    Some(match (at, byte) {
        (Chunk::Size { size: 0, .. }, b'\n') => Chunk::Trailer { empty: true },
        // Includes the line end after the data.
        (Chunk::Size { size, .. }, b'\n') => Chunk::Data(size.saturating_add(2)),
        (Chunk::Size { size, digits }, byte) => match (byte as char).to_digit(16) {
            Some(digit) if digits => {
                let size = size.saturating_mul(16).saturating_add(digit.into());
                Chunk::Size { size, digits }
            }
            _ => Chunk::Size { size, digits: false },
        },
        (Chunk::TrailerEnd { empty: true }, b'\n') => return None,
        (Chunk::TrailerEnd { .. }, b'\n') => Chunk::Trailer { empty: true },
        (Chunk::Trailer { empty }, b'\r') => Chunk::TrailerEnd { empty },
        (Chunk::Trailer { .. } | Chunk::TrailerEnd { .. }, _) => Chunk::Trailer { empty: false },
        (Chunk::Data(left), _) => Chunk::Data(left),
    })
}

impl<S> Heads<S> {
    pub(super) fn new(connection: S, waits: Arc<Waits>) -> Heads<S> {
        let (ahead, out) = (BytesMut::new(), BytesMut::new());
        Heads { connection, framing: Framing::Head, ahead, searched: 0, out, waits }
    }

    /// Moves a complete head to `out`, if one was received.
    fn take_head(&mut self) -> bool {
        let from = self.searched.saturating_sub(3);
        let ends = |at: usize| {
            let rest = &self.ahead[at..];
            let blank = if rest.starts_with(b"\n\r\n") { 3 } else { 2 };
            (blank == 3 || rest.starts_with(b"\n\n")).then_some(at + blank)
        };
        let Some(end) = (from..self.ahead.len()).find_map(ends) else {
            self.searched = self.ahead.len();
            return false;
        };
        let head = self.ahead.split_to(end);
        self.searched = 0;
        self.framing = framing(&head);
        self.out = rewritten(&head).unwrap_or(head);
        true
    }

    /// Passes everything unchanged from now on.
    fn give_up(&mut self) {
        self.framing = Framing::Raw;
        self.out = std::mem::take(&mut self.ahead);
    }
}

/// What follows a head.
fn framing(head: &[u8]) -> Framing {
    let (mut length, mut chunked, mut then_raw) = (0, false, false);
    for line in head.split(|byte| *byte == b'\n').skip(1) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
        if name.eq_ignore_ascii_case(b"content-length") {
            length = str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            chunked = value.to_ascii_lowercase().ends_with(b"chunked");
        } else if name.eq_ignore_ascii_case(b"upgrade") {
            then_raw = true;
        }
    }
    match (chunked, length) {
        (true, _) => Framing::Chunks { at: NEW_CHUNK, then_raw },
        (false, 0) => Framing::after(then_raw),
        (false, left) => Framing::Body { left, then_raw },
    }
}

/// Whether a request may be for a session with input: `/containers/{id}/attach?stdin=1`,
/// `/exec/{id}/start`.
fn may_have_input(method: &[u8], path: &[u8], query: &[u8]) -> bool {
    let is_of = |kind: &[u8]| path.split(|byte| *byte == b'/').any(|part| part == kind);
    let attach = path.ends_with(b"/attach") && is_of(b"containers");
    let start = path.ends_with(b"/start") && is_of(b"exec");
    method == b"POST" && (start || attach && query.windows(5).any(|word| word == b"stdin"))
}

fn has_upgrade(headers: &[u8]) -> bool {
    let is_upgrade =
        |line: &[u8]| line.get(..8).is_some_and(|name| name.eq_ignore_ascii_case(b"upgrade:"));
    headers.split(|byte| *byte == b'\n').any(is_upgrade)
}

/// The head with its query in a header, if the request line cannot contain it, and with those of a
/// session. `None` if it stays as it is.
fn rewritten(head: &[u8]) -> Option<BytesMut> {
    let line_end = head.iter().position(|byte| *byte == b'\n')? + 1;
    let (line, rest) = head.split_at(line_end);
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let (method, target, version) = (words.next()?, words.next()?, words.next()?);
    let mark = target.iter().position(|byte| *byte == b'?').unwrap_or(target.len());
    let (path, query) = (&target[..mark], target.get(mark + 1..).unwrap_or_default());
    // The characters that RFC 3986 allows in a query.
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/?%".contains(byte);
    let moved = mark < target.len() && (target.len() > MAX_TARGET || !query.iter().all(plain));
    // The library upgrades no connection of HTTP/1.0.
    let session = version.starts_with(b"HTTP/1.1")
        && may_have_input(method, path, query)
        && !has_upgrade(rest);
    if !moved && !session {
        return None;
    }
    let mut out = BytesMut::with_capacity(head.len() + 64);
    for part in [method, b" ", if moved { path } else { target }, b" ", version] {
        out.extend_from_slice(part);
    }
    if moved {
        for part in [QUERY.as_bytes(), b": ", query, b"\r\n"] {
            out.extend_from_slice(part);
        }
    }
    if session {
        for part in [SESSION.as_bytes(), b": 1\r\nupgrade: tcp\r\n"] {
            out.extend_from_slice(part);
        }
    }
    out.extend_from_slice(rest);
    Some(out)
}

impl<S: AsyncRead + Unpin> Heads<S> {
    /// Receives the first bytes, which show whether the client speaks HTTP/2.
    pub(super) async fn find_protocol(&mut self) -> io::Result<()> {
        self.waits.received(Some(Awaited::Head));
        while self.ahead.len() < HTTP2.len() && HTTP2.starts_with(&self.ahead) {
            self.ahead.reserve(READ);
            if self.connection.read_buf(&mut self.ahead).await? == 0 {
                break;
            }
        }
        if self.ahead.starts_with(HTTP2) {
            self.framing = Framing::Http2;
        }
        Ok(())
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if !self.out.is_empty() {
                let length = self.out.len().min(buf.remaining());
                buf.put_slice(&self.out[..length]);
                self.out.advance(length);
                return Poll::Ready(Ok(()));
            }
            if self.framing == Framing::Malformed {
                // To the library the connection ends within the body.
                return Poll::Ready(Ok(()));
            }
            if self.framing != Framing::Head && !self.ahead.is_empty() {
                let passed = self.framing.pass(&self.ahead);
                self.out = self.ahead.split_to(passed);
                continue;
            }
            if self.framing != Framing::Head {
                let before = buf.filled().len();
                ready!(Pin::new(&mut self.connection).poll_read(cx, buf))?;
                let read = &buf.filled()[before..];
                let passed = self.framing.pass(read);
                // What follows is the next head.
                self.ahead.extend_from_slice(&read[passed..]);
                buf.set_filled(before + passed);
                return Poll::Ready(Ok(()));
            }
            if self.take_head() {
                continue;
            }
            if self.ahead.len() > MAX_HEAD {
                self.give_up();
                continue;
            }
            let mut piece = [0; READ];
            let mut piece = ReadBuf::new(&mut piece);
            ready!(Pin::new(&mut self.connection).poll_read(cx, &mut piece))?;
            match piece.filled() {
                [] if self.ahead.is_empty() => return Poll::Ready(Ok(())),
                [] => self.give_up(),
                read => self.ahead.extend_from_slice(read),
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Heads<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let received = self.poll_bytes(cx, buf);
        let missing = match self.framing {
            Framing::Head | Framing::Http2 => Awaited::Head,
            _ => Awaited::Body,
        };
        self.waits.received(received.is_pending().then_some(missing));
        received
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Heads<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // A session's request was read to its end, so that its output is not mistaken for this.
        let session = self.framing == Framing::Head && bytes.starts_with(SESSION_HEAD);
        let sent = if session {
            let mut head = bytes.to_vec();
            head[STATUS].copy_from_slice(b"200");
            Pin::new(&mut self.connection).poll_write(cx, &head)
        } else {
            Pin::new(&mut self.connection).poll_write(cx, bytes)
        };
        if session && matches!(sent, Poll::Ready(Ok(_))) {
            self.framing = Framing::Raw;
        }
        self.waits.sent(sent.is_pending());
        sent
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(head) = bytes.first().filter(|first| first.starts_with(SESSION_HEAD)) {
            return self.poll_write(cx, head);
        }
        let sent = Pin::new(&mut self.connection).poll_write_vectored(cx, bytes);
        self.waits.sent(sent.is_pending());
        sent
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}

#[cfg(test)]
mod tests;
