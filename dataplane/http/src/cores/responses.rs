//! Responses as a server of HTTP/1.1 sends them (RFC 9112). The server may be hostile: what has two
//! readings is an error.
#[cfg(test)]
mod tests;

use super::headers;
use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header::*};
use hyper::{body::Frame, ext::ReasonPhrase};
use std::mem::MaybeUninit;

/// Bytes of a head.
/// The head is held in memory, and the client gets 502 for a longer one.
pub(crate) const MAX_HEAD: usize = 64 << 10;
/// Headers of a head.
pub(crate) const MAX_FIELDS: usize = 1024;
/// Headers that are parsed without an allocation, here and in hyper. There may be no more trailers.
pub(crate) const FIELDS_ON_STACK: usize = 100;
/// Room for at least so many. hyper takes the map for the next request, which gets forwarding headers.
const USUAL_FIELDS: usize = 12;
/// Bytes of the trailers, and of the line that begins a chunk.
const MAX_TRAILERS: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("it is not HTTP/1, or one of its headers is invalid")]
    Syntax,
    #[error("its head, its trailers or the line before a chunk are too long")]
    TooLarge,
    #[error("its length is unclear")]
    Length,
    #[error("its Transfer-Encoding is repeated, is not chunked, or is used with HTTP/1.0")]
    Coding,
}

/// Reads the responses of one connection: `head` until it gives one, then `body` until `has_ended`.
/// Each takes what it has understood from the start of `input`. `None` asks for more bytes.
#[derive(Default)]
pub(crate) struct Reader {
    next: Next,
    is_last: bool,
    /// Whether the status 100 has come since this was cleared.
    pub(crate) has_continue: bool,
    /// Bytes of the input that are known not to be enough.
    seen: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Next {
    #[default]
    Head,
    /// So many bytes, and never 0.
    Bytes(u64),
    /// All until the connection is closed.
    Rest,
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailers,
}

impl Reader {
    /// Skips interim responses. The result has no `Transfer-Encoding`, and at most one length.
    /// `is_bodiless`: the request was `HEAD`.
    pub(crate) fn head(
        &mut self,
        input: &mut Bytes,
        is_bodiless: bool,
    ) -> Result<Option<Response<()>>, Malformed> {
        while self.has_new_line(input, MAX_HEAD) {
            let mut fields = [const { MaybeUninit::uninit() }; FIELDS_ON_STACK];
            let mut more;
            let mut parsed = httparse::Response::new(&mut []);
            let start = &input[..input.len().min(MAX_HEAD)];
            let config = httparse::ParserConfig::default();
            let mut status =
                config.parse_response_with_uninit_headers(&mut parsed, start, &mut fields);
            if status == Err(httparse::Error::TooManyHeaders) {
                more = vec![MaybeUninit::uninit(); MAX_FIELDS];
                status = config.parse_response_with_uninit_headers(&mut parsed, start, &mut more);
            }
            let httparse::Status::Complete(length) = status? else { break };
            self.has_continue |= parsed.code == Some(100);
            let is_interim = matches!(parsed.code, Some(100 | 102..200));
            let response = (!is_interim).then(|| self.understand(&parsed, input, is_bodiless));
            self.take(input, length);
            if response.is_some() {
                return response.transpose();
            }
        }
        self.wait(input, MAX_HEAD)
    }

    fn understand(
        &mut self,
        parsed: &httparse::Response<'_, '_>,
        input: &Bytes,
        is_bodiless: bool,
    ) -> Result<Response<()>, Malformed> {
        let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
        let status = status.ok_or(Malformed::Syntax)?;
        let is_bodiless = is_bodiless || matches!(status.as_u16(), 101 | 204 | 304);
        let is_old = parsed.version == Some(0);
        let mut all = HeaderMap::with_capacity(parsed.headers.len().max(USUAL_FIELDS));
        let (mut length, mut is_chunked, mut closes, mut stays) = (None, false, false, !is_old);
        for field in &*parsed.headers {
            let name = name(field)?;
            match name {
                TRANSFER_ENCODING => {
                    if is_chunked || is_old || !field.value.eq_ignore_ascii_case(b"chunked") {
                        return Err(Malformed::Coding);
                    }
                    is_chunked = true;
                }
                CONTENT_LENGTH => {
                    // RFC 9110, 8.6 allows a list of equal numbers.
                    for text in field.value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                        let said = number(text, 10).ok_or(Malformed::Length)?;
                        match length.replace(said) {
                            None => drop(all.append(CONTENT_LENGTH, value(text, input)?)),
                            Some(earlier) if earlier == said => {}
                            Some(_) => return Err(Malformed::Length),
                        }
                    }
                }
                CONNECTION if field.value.eq_ignore_ascii_case(b"keep-alive") => stays = true,
                _ => {
                    if name == CONNECTION {
                        closes |= headers::has_entry(field.value, "close");
                        stays |= headers::has_entry(field.value, "keep-alive");
                    }
                    all.append(name, value(field.value, input)?);
                }
            }
        }
        if is_chunked && length.is_some() {
            // RFC 9112, 6.3.
            all.remove(CONTENT_LENGTH);
            closes = true;
        }
        self.next = match length {
            _ if is_bodiless => Next::Head,
            _ if is_chunked => Next::ChunkSize,
            Some(0) => Next::Head,
            Some(length) => Next::Bytes(length),
            None => Next::Rest,
        };
        self.is_last = closes || !stays || self.next == Next::Rest || status.as_u16() == 101;
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) = (status, all);
        if parsed.reason != status.canonical_reason()
            && let Some(Ok(reason)) = parsed.reason.map(|r| ReasonPhrase::try_from(r.as_bytes()))
        {
            response.extensions_mut().insert(reason);
        }
        Ok(response)
    }

    pub(crate) fn body(&mut self, input: &mut Bytes) -> Result<Option<Frame<Bytes>>, Malformed> {
        while !input.is_empty() {
            match self.next {
                Next::Head => break,
                Next::Rest => return Ok(Some(Frame::data(std::mem::take(input)))),
                Next::Bytes(owed) | Next::Chunk(owed) => {
                    let data = input.split_to(owed.min(input.len() as u64) as usize);
                    self.next = match (self.next, owed - data.len() as u64) {
                        (Next::Bytes(_), 0) => Next::Head,
                        (Next::Bytes(_), owed) => Next::Bytes(owed),
                        (_, 0) => Next::ChunkEnd,
                        (_, owed) => Next::Chunk(owed),
                    };
                    return Ok(Some(Frame::data(data)));
                }
                Next::ChunkEnd if *input == b"\r"[..] => break,
                Next::ChunkEnd if !input.starts_with(b"\r\n") => return Err(Malformed::Length),
                Next::ChunkEnd => {
                    input.advance(2);
                    self.next = Next::ChunkSize;
                }
                Next::ChunkSize => {
                    let mut unseen = input.iter().take(MAX_TRAILERS).skip(self.seen);
                    let Some(at) = unseen.position(|byte| *byte == b'\n') else {
                        return self.wait(input, MAX_TRAILERS);
                    };
                    let end = self.seen + at + 1;
                    let size = chunk_size(&input[..end]).ok_or(Malformed::Length)?;
                    self.take(input, end);
                    self.next = if size == 0 { Next::Trailers } else { Next::Chunk(size) };
                }
                Next::Trailers if input.starts_with(b"\r\n") => {
                    self.take(input, 2);
                    self.next = Next::Head;
                }
                Next::Trailers => return self.trailers(input),
            }
        }
        Ok(None)
    }

    fn trailers(&mut self, input: &mut Bytes) -> Result<Option<Frame<Bytes>>, Malformed> {
        let mut fields = [httparse::EMPTY_HEADER; FIELDS_ON_STACK];
        let start = &input[..input.len().min(MAX_TRAILERS)];
        if self.has_new_line(input, MAX_TRAILERS)
            && let httparse::Status::Complete((length, fields)) =
                httparse::parse_headers(start, &mut fields)?
        {
            // Unlike in a head, a line feed alone ends no line here.
            let mut lines = start[..length].split_inclusive(|byte| *byte == b'\n');
            if !lines.all(|line| line.ends_with(b"\r\n")) {
                return Err(Malformed::Syntax);
            }
            let all = fields.iter().map(|field| Ok((name(field)?, value(field.value, input)?)));
            let all = all.collect::<Result<_, Malformed>>()?;
            self.take(input, length);
            self.next = Next::Head;
            return Ok(Some(Frame::trailers(all)));
        }
        self.wait(input, MAX_TRAILERS)
    }

    /// Whether parsing is worth it. A server that sends byte by byte must not cost a parse for each.
    fn has_new_line(&self, input: &[u8], max: usize) -> bool {
        self.seen == 0 || input.len() >= max || input[self.seen..].contains(&b'\n')
    }

    fn take(&mut self, input: &mut Bytes, count: usize) {
        input.advance(count);
        self.seen = 0;
    }

    fn wait<T>(&mut self, input: &[u8], max: usize) -> Result<Option<T>, Malformed> {
        self.seen = input.len();
        if self.seen >= max { Err(Malformed::TooLarge) } else { Ok(None) }
    }

    /// The server has closed the connection. Returns whether that is the end of the body.
    pub(crate) fn handle_close(&mut self) -> bool {
        if self.next == Next::Rest {
            self.next = Next::Head;
        }
        self.has_ended()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.next == Next::Head
    }

    /// Whether the connection cannot serve another request after this response.
    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// The bytes of the body that are still to come, if that is known.
    pub(crate) fn owed(&self) -> Option<u64> {
        match self.next {
            Next::Head => Some(0),
            Next::Bytes(owed) => Some(owed),
            _ => None,
        }
    }
}

impl From<httparse::Error> for Malformed {
    fn from(error: httparse::Error) -> Malformed {
        match error {
            httparse::Error::TooManyHeaders => Malformed::TooLarge,
            _ => Malformed::Syntax,
        }
    }
}

fn name(field: &httparse::Header<'_>) -> Result<HeaderName, Malformed> {
    HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| Malformed::Syntax)
}

/// `text` is a part of `input`, and is not copied.
fn value(text: &[u8], input: &Bytes) -> Result<HeaderValue, Malformed> {
    HeaderValue::from_maybe_shared(input.slice_ref(text)).map_err(|_| Malformed::Syntax)
}

/// Nothing but digits, and below 2^63: hyper gives the largest lengths other meanings.
fn number(digits: &[u8], base: u32) -> Option<u64> {
    let add = |sum: i64, digit: &u8| {
        sum.checked_mul(base.into())?.checked_add(char::from(*digit).to_digit(base)?.into())
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty()).map(i64::cast_unsigned)
}

/// Extensions are ignored.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let line = line.strip_suffix(b"\r\n").filter(|line| !line.contains(&b'\r'))?;
    let mut size = line.split(|byte| *byte == b';').next()?;
    while let [rest @ .., b' ' | b'\t'] = size {
        size = rest;
    }
    number(size, 16)
}
