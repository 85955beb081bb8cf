//! Docker's frames for standard output and standard error, and log lines in them.
use crate::{error::ApiError, params::Params, times};
use axum::{
    body::{Body, Bytes},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::{BufMut, BytesMut};
use futures_util::{Stream, StreamExt};
use shoal_model::{LogOptions, Timestamp};
use std::{collections::BTreeMap, convert::Infallible};

/// Content type of a stream in frames.
pub(crate) const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";
/// Content type of a stream without frames (terminals).
pub(crate) const RAW: &str = "application/vnd.docker.raw-stream";

/// A frame: `[1 or 2, 0, 0, 0, length as u32 big-endian]` and the payload.
pub(crate) fn frame(stderr: bool, payload: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(8 + payload.len());
    out.put_u32(if stderr { 2 << 24 } else { 1 << 24 });
    // Payloads are log lines and reads of at most 64 KiB.
    out.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    out.put_slice(payload);
    out.freeze()
}

/// A frame of Docker's third stream: an error of the daemon in the middle of an answer.
pub(crate) fn error_frame(message: &str) -> Bytes {
    let mut out = BytesMut::from(&frame(false, message.as_bytes())[..]);
    out[0] = 3;
    out.freeze()
}

/// The prefix of log lines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefix {
    /// `timestamps=1`.
    pub(crate) timestamps: bool,
}

impl Prefix {
    /// `<time> <details> <line>`, with time and details only on request.
    pub(crate) fn put(self, time: Timestamp, details: Option<&str>, line: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(line.len() + 40);
        if self.timestamps {
            out.extend_from_slice(times::rfc3339_fixed(time).as_bytes());
            out.push(b' ');
        }
        if let Some(details) = details {
            out.extend_from_slice(details.as_bytes());
            out.push(b' ');
        }
        out.extend_from_slice(line);
        out
    }
}

/// The details of a log line as Docker writes them: `KEY=VALUE,KEY=VALUE`, sorted and escaped.
pub(crate) fn details(attributes: &BTreeMap<String, String>) -> String {
    let pairs = attributes.iter().map(|(key, value)| format!("{}={}", escape(key), escape(value)));
    pairs.collect::<Vec<_>>().join(",")
}

/// Escapes text as Go's `url.QueryEscape` does.
fn escape(text: &str) -> String {
    let text: String = form_urlencoded::byte_serialize(text.as_bytes()).collect();
    text.replace('*', "%2A").replace("%7E", "~")
}

/// The parameters of a logs request.
pub(crate) fn log_options(params: &Params) -> Result<(LogOptions, Prefix), ApiError> {
    let (stdout, stderr) = (params.flag("stdout"), params.flag("stderr"));
    if !stdout && !stderr {
        return Err(ApiError::bad("Bad parameters: you must choose at least one stream"));
    }
    // Docker takes any negative number and any other word for "all".
    let tail = params.get("tail").and_then(|text| text.parse().ok());
    let since = time_param(params, "since")?;
    let options = LogOptions { stdout, stderr, follow: params.flag("follow"), tail, since };
    Ok((options, Prefix { timestamps: params.flag("timestamps") }))
}

/// A `since` or `until` parameter. 0 means that it is not set.
pub(crate) fn time_param(params: &Params, key: &str) -> Result<Option<Timestamp>, ApiError> {
    match params.get(key) {
        None | Some("0") => Ok(None),
        Some(text) => times::parse(text)
            .map(Some)
            .ok_or_else(|| ApiError::bad(format!("invalid value {text:?} for {key}"))),
    }
}

/// A response that streams.
pub(crate) fn streaming(
    content_type: &'static str,
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let body = Body::from_stream(chunks.map(Ok::<_, Infallible>));
    (StatusCode::OK, [(header::CONTENT_TYPE, content_type)], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_begins_with_its_stream_and_length() {
        assert_eq!(&frame(false, b"hi\n")[..], b"\x01\0\0\0\0\0\0\x03hi\n");
        assert_eq!(&frame(true, b"")[..], b"\x02\0\0\0\0\0\0\0");
    }

    #[test]
    fn details_are_sorted_and_escaped_as_by_docker() {
        let attributes = [("tier", "a b,c=d"), ("env", "~*/é"), ("tag", "")];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(details(&attributes.into()), "env=~%2A%2F%C3%A9,tag=,tier=a+b%2Cc%3Dd");
        assert_eq!(details(&BTreeMap::new()), "");
    }

    #[test]
    fn time_stands_before_details_and_details_before_the_line() {
        let t = Timestamp(1_700_000_000_000_000_000);
        assert_eq!(
            Prefix { timestamps: true }.put(t, Some("a=b"), b"x\n"),
            b"2023-11-14T22:13:20.000000000Z a=b x\n"
        );
        assert_eq!(Prefix { timestamps: false }.put(t, None, b"x"), b"x");
    }
}
