//! Requests as a server of HTTP/1.1 gets them (RFC 9112).
use super::{
    headers,
    spelling::{self, Spelling},
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header::*};
use std::time::Duration;

/// The head of a request. What it says of the body and of the connection comes from the other
/// fields, whatever `headers` has.
pub(crate) struct Head<'a> {
    pub(crate) method: &'a Method,
    /// With the query.
    pub(crate) path: &'a [u8],
    pub(crate) host: &'a HeaderValue,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) spelling: Option<&'a Spelling>,
    /// For so long the body waits for the server's status 100.
    pub(crate) patience: Option<Duration>,
    /// That by which the body is read here. `None`: it is sent in chunks.
    pub(crate) length: Option<u64>,
    /// The protocol to which it asks to switch.
    pub(crate) upgrade: Option<&'a HeaderValue>,
}

impl Head<'_> {
    /// Returns whether the connection may serve another request after this one.
    pub(crate) fn write(&self, bytes: &mut Vec<u8>) -> bool {
        bytes.extend_from_slice(self.method.as_str().as_bytes());
        bytes.push(b' ');
        if self.path.is_empty() || self.path.starts_with(b"?") {
            bytes.push(b'/');
        }
        bytes.extend_from_slice(self.path);
        bytes.extend_from_slice(b" HTTP/1.1\r\n");
        line(bytes, b"Host: ", self.host.as_bytes());
        let mut says_length = has_content(self.method);
        let mut is_kept = true;
        for (name, value) in self.headers {
            match *name {
                HOST | TRANSFER_ENCODING => {}
                CONTENT_LENGTH => says_length = true,
                CONNECTION | UPGRADE if self.upgrade.is_some() => {}
                _ => {
                    is_kept &= name != CONNECTION || !headers::has_entry(value.as_bytes(), "close");
                    field(bytes, name, value, self.spelling);
                }
            }
        }
        match self.length {
            Some(0) if !says_length => {}
            Some(length) => {
                line(bytes, b"Content-Length: ", itoa::Buffer::new().format(length).as_bytes());
            }
            None => bytes.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
        }
        if let Some(protocol) = self.upgrade {
            line(bytes, b"Connection: Upgrade\r\nUpgrade: ", protocol.as_bytes());
        }
        bytes.extend_from_slice(b"\r\n");
        is_kept
    }

    /// How its body is written.
    pub(crate) fn framing(&self) -> Framing {
        self.length.map(Framing::Length).unwrap_or_else(|| {
            let named = headers::list(self.headers, TRAILER).filter_map(|name| name.parse().ok());
            Framing::Chunks(named.filter(may_trail).collect())
        })
    }
}

/// Whether servers expect a length even if it is 0.
pub(crate) fn has_content(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

/// RFC 9110, 6.5.1.
fn may_trail(name: &HeaderName) -> bool {
    let of_content = [CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE];
    let of_message = [HOST, MAX_FORWARDS, TE, TRAILER, TRANSFER_ENCODING];
    let others = [AUTHORIZATION, CACHE_CONTROL, SET_COOKIE];
    !(of_content.contains(name) || of_message.contains(name) || others.contains(name))
}

fn line(bytes: &mut Vec<u8>, start: &[u8], value: &[u8]) {
    bytes.extend_from_slice(start);
    bytes.extend_from_slice(value);
    bytes.extend_from_slice(b"\r\n");
}

fn field(bytes: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue, sent: Option<&Spelling>) {
    spelling::write(bytes, name, sent);
    line(bytes, b": ", value.as_bytes());
}

/// Writes a body: `data` any number of times, then `end`.
pub(crate) enum Framing {
    /// With the bytes that are still owed.
    Length(u64),
    /// With the trailers that the head has announced. Others are left out.
    Chunks(Vec<HeaderName>),
}

/// The server would take the difference for a part of another request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WrongLength;

impl Framing {
    pub(crate) fn data(&mut self, data: &[u8], bytes: &mut Vec<u8>) -> Result<(), WrongLength> {
        match self {
            Framing::Length(owed) => {
                *owed = owed.checked_sub(data.len() as u64).ok_or(WrongLength)?;
                bytes.extend_from_slice(data);
            }
            // An empty chunk would end the body.
            Framing::Chunks(_) if data.is_empty() => {}
            Framing::Chunks(_) => line(bytes, format!("{:X}\r\n", data.len()).as_bytes(), data),
        }
        Ok(())
    }

    pub(crate) fn end(
        &self,
        trailers: Option<&HeaderMap>,
        bytes: &mut Vec<u8>,
    ) -> Result<(), WrongLength> {
        match self {
            Framing::Length(0) => {}
            Framing::Length(_) => return Err(WrongLength),
            Framing::Chunks(announced) => {
                bytes.extend_from_slice(b"0\r\n");
                let all = trailers.into_iter().flatten();
                for (name, value) in all.filter(|(name, _)| announced.contains(name)) {
                    field(bytes, name, value, None);
                }
                bytes.extend_from_slice(b"\r\n");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod properties;

#[cfg(test)]
mod tests {
    use super::*;

    fn map(lines: &[&str]) -> HeaderMap {
        let pairs = lines.iter().map(|line| line.split_once(": ").unwrap());
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn written(
        method: Method,
        lines: &[&str],
        length: Option<u64>,
        parts: &[&str],
    ) -> Result<String, WrongLength> {
        let (host, headers) = (&HeaderValue::from_static("a"), &map(lines));
        let head = Head {
            method: &method,
            path: b"?q",
            host,
            headers,
            spelling: None,
            patience: None,
            length,
            upgrade: None,
        };
        let (mut bytes, mut framing) = (Vec::new(), head.framing());
        head.write(&mut bytes);
        parts.iter().try_for_each(|part| framing.data(part.as_bytes(), &mut bytes))?;
        framing.end(Some(&map(&["x-sum: 1", "x-other: 2", "host: b"])), &mut bytes)?;
        Ok(String::from_utf8(bytes).unwrap().replace("\r\n", "|"))
    }

    #[test]
    fn the_server_is_told_one_host_and_the_length_that_is_sent() {
        let said = ["host: b", "content-length: 9", "transfer-encoding: chunked", "x-a-b: c"];
        assert_eq!(
            written(Method::GET, &said, Some(2), &["a", "b"]).unwrap(),
            "GET /?q HTTP/1.1|Host: a|X-A-B: c|Content-Length: 2||ab"
        );
        assert_eq!(written(Method::GET, &[], Some(0), &[]).unwrap(), "GET /?q HTTP/1.1|Host: a||");
        assert!(written(Method::PUT, &[], Some(0), &[]).unwrap().ends_with("Length: 0||"));
    }

    #[test]
    fn a_body_of_another_length_is_an_error() {
        for body in ["a", "abc"] {
            assert_eq!(written(Method::PUT, &[], Some(2), &[body]), Err(WrongLength));
        }
    }

    #[test]
    fn chunks_end_only_once_and_with_the_trailers_that_were_announced_and_are_allowed() {
        let said = ["content-length: 9", "trailer: X-Sum, Host"];
        assert_eq!(
            written(Method::GET, &said, None, &["", "0123456789"]).unwrap(),
            "GET /?q HTTP/1.1|Host: a|Trailer: X-Sum, Host|Transfer-Encoding: chunked||A|0123456789|0|X-Sum: 1||"
        );
    }
}
