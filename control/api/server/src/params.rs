//! Query parameters and bodies as Docker's clients send them.
use crate::{error::ApiError, server::heads::QUERY};
use axum::{
    body::{Body, Bytes, HttpBody},
    extract::FromRequestParts,
    http::{HeaderValue, request::Parts},
};
use bytes::BytesMut;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use shoal_model::{
    ErrorCode,
    gojson::{self, Parsed},
};
use std::{collections::BTreeMap, error::Error as _, iter::successors, time::Duration};
use tokio::time::timeout;

/// Maximum JSON body, bytes.
const MAX_JSON: usize = 2 << 20;

/// The same for a new container and for a service, bytes. With all ports of TCP and UDP the one has
/// 8 MiB, and the other 11 MiB.
const MAX_WITH_PORTS: usize = 16 << 20;

/// Maximum body that is read to be discarded, bytes. A client sends its whole body (a build's
/// files) before it reads the refusal.
const MAX_DISCARD: usize = 256 << 20;

/// Time limit for a request's body, the same as for its head. Without it, a client that sends half
/// a body would keep its connection.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);

/// The query parameters. A key may have several values.
#[derive(Clone, Debug, Default)]
pub struct Params(BTreeMap<String, Vec<String>>);

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Params, ApiError> {
        let moved = parts.headers.get(QUERY).map(|query| query.as_bytes());
        let query = moved.unwrap_or_else(|| parts.uri.query().unwrap_or_default().as_bytes());
        Ok(form_urlencoded::parse(query).into_owned().collect())
    }
}

impl FromIterator<(String, String)> for Params {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Params {
        let mut params = Params::default();
        for (key, value) in pairs {
            params.0.entry(key).or_default().push(value);
        }
        params
    }
}

impl Params {
    /// The value of a key, unless it is empty. The first of several counts, as in Docker, for
    /// which the policies of authorization plugins are written.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.first().map(String::as_str).filter(|v| !v.is_empty())
    }

    /// All values of a key.
    pub(crate) fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    /// A boolean as Docker reads it: false if missing, empty, `0`, `no`, `false` or `none`, else
    /// true.
    pub fn flag(&self, key: &str) -> bool {
        let value = self.get(key).unwrap_or_default().trim().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// The value of a key as a number. Any other value is an error.
    pub fn number<T: std::str::FromStr>(&self, key: &str) -> Result<Option<T>, ApiError> {
        let Some(text) = self.get(key) else { return Ok(None) };
        let bad = |_| ApiError::bad(format!("invalid value {text:?} for {key}: not a number"));
        text.parse().map(Some).map_err(bad)
    }

    /// The object version that an update is based on.
    pub(crate) fn version(&self, kind: &str) -> Result<u64, ApiError> {
        let text = self.get("version").unwrap_or_default();
        let bad = |e| ApiError::bad(format!("invalid {kind} version '{text}': {e}"));
        text.parse().map_err(bad)
    }

    /// `h` and `w` of a resize.
    pub(crate) fn terminal_size(&self) -> Result<(u16, u16), ApiError> {
        Ok((self.terminal_side("h", "height")?, self.terminal_side("w", "width")?))
    }

    fn terminal_side(&self, key: &str, name: &str) -> Result<u16, ApiError> {
        let text = self.get(key).unwrap_or_default();
        text.parse().map_err(|_| {
            let digits = text.strip_prefix('-').unwrap_or(text);
            let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            let reason = if is_number { "value out of range" } else { "invalid syntax" };
            ApiError::bad(format!("invalid resize {name} {text:?}: {reason}"))
        })
    }
}

/// Maximum length of the JSON body of a request to this path, bytes.
pub(crate) fn max_json(path: &str) -> usize {
    let is_service = path.contains("/services/") || path.contains("/shoal/stacks/");
    let lists_files = path.ends_with("/seed-preview");
    if is_service || lists_files || path.ends_with("/containers/create") {
        MAX_WITH_PORTS
    } else {
        MAX_JSON
    }
}

/// Like [`buffer`], but a body whose content type is not JSON fails when a handler reads it.
pub(crate) async fn buffer_json(
    max: usize,
    body: Body,
    content_type: Option<&HeaderValue>,
) -> Body {
    let body = buffer_up_to(max, body).await;
    match type_error(content_type).filter(|_| body.size_hint().exact() != Some(0)) {
        Some(refusal) => failing(ApiError::bad(refusal)),
        None => body,
    }
}

/// Reads a body to its end and returns one with the same content. A body longer than [`MAX_JSON`]
/// fails when a handler reads it. Reading stops at [`MAX_DISCARD`] and [`BODY_TIMEOUT`].
pub(crate) async fn buffer(body: Body) -> Body {
    buffer_up_to(MAX_JSON, body).await
}

/// Like [`buffer`], with another maximum length, bytes.
pub(crate) async fn buffer_up_to(max: usize, body: Body) -> Body {
    buffer_within(BODY_TIMEOUT, max, body).await
}

async fn buffer_within(limit: Duration, max: usize, body: Body) -> Body {
    match timeout(limit, read_all(max, body)).await {
        Ok(body) => body,
        Err(_) => failing(ApiError::bad("the request's body was not received in time")),
    }
}

async fn read_all(max: usize, body: Body) -> Body {
    let mut chunks = body.into_data_stream();
    let (mut kept, mut length) = (BytesMut::new(), 0);
    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else {
            return failing(ApiError::bad("the request's body is incomplete"));
        };
        length += chunk.len();
        if length > MAX_DISCARD {
            break;
        }
        if length <= max {
            kept.extend_from_slice(&chunk);
        }
    }
    match length > max {
        true => failing(
            ApiError::bad(format!("the request's body is longer than {max} bytes"))
                .with_code(ErrorCode::TooLarge),
        ),
        false => Body::from(kept.freeze()),
    }
}

/// Docker's error for a content type that is not JSON. A page in a browser can send other types to
/// a socket on this host without permission, but not JSON.
fn type_error(content_type: Option<&HeaderValue>) -> Option<String> {
    let Some(content_type) = content_type else {
        return Some("malformed Content-Type header (): must be 'application/json'".to_owned());
    };
    let text = String::from_utf8_lossy(content_type.as_bytes());
    (!is_json(content_type))
        .then(|| format!("unsupported Content-Type header ({text}): must be 'application/json'"))
}

/// Whether a content type is JSON. Authorization plugins see the bodies for which this is true, and
/// handlers read no others.
pub(crate) fn is_json(content_type: &HeaderValue) -> bool {
    let kind = content_type.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
    kind.trim_ascii().eq_ignore_ascii_case(b"application/json")
}

fn failing(error: ApiError) -> Body {
    Body::from_stream(futures_util::stream::iter([Err::<Bytes, _>(error)]))
}

/// Reads a body, whose length was checked when it was received.
#[shoal_common::boxed]
pub async fn bytes(body: Body) -> Result<Bytes, ApiError> {
    axum::body::to_bytes(body, MAX_WITH_PORTS).await.map_err(|error| {
        let mut causes = successors(error.source(), |&cause| cause.source());
        let own = causes.find_map(|cause| cause.downcast_ref::<ApiError>());
        own.cloned().unwrap_or_else(|| ApiError::bad(error.to_string()))
    })
}

/// Reads a JSON body as Docker does ([`gojson`]), ignoring unknown keys.
pub(crate) async fn json<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    Ok(given(body).await?.value)
}

/// Reads a JSON body and returns its unknown keys, too. A missing body is an empty object.
pub(crate) async fn given<T: DeserializeOwned>(body: Body) -> Result<Parsed<T>, ApiError> {
    read(&bytes(body).await?)
}

/// Like [`given`], for a body that was read already.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<Parsed<T>, ApiError> {
    let text = if body.is_empty() { b"{}" } else { body };
    gojson::from_slice(text).map_err(|e| ApiError::bad(format!("invalid JSON: {e}")))
}

/// Warnings about a body's unknown keys, except those that clients are known to send.
pub(crate) fn warnings(unknown: &[String], expected: &[&str]) -> Vec<String> {
    let unexpected = unknown.iter().filter(|key| !expected.contains(&key.as_str()));
    unexpected.map(|key| format!("unknown field {key} is ignored")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;

    #[tokio::test]
    async fn half_a_body_fails_after_the_time_limit() {
        let half = stream::iter([Ok::<_, std::io::Error>(Bytes::from("{\"Name\":"))]);
        let half = Body::from_stream(half.chain(stream::pending()));
        let given = buffer_within(Duration::from_millis(50), MAX_JSON, half).await;
        let refusal = bytes(given).await.unwrap_err();
        assert_eq!(refusal.status.as_u16(), 400);
        assert!(refusal.message.contains("was not received in time"), "{refusal}");
    }
}
