//! The labels that say how a service's requests are sent: ports, further attempts, and limits.
use crate::values;
use serde::{Deserialize, Serialize};
use shoal_labels::{HTTP_MAX_REQUESTS, HTTP_PORTS, HTTP_RETRIES, HTTP_RETRY_ON, HTTP_TIMEOUT};
use std::num::NonZero;

/// Ports of one service. More are refused.
pub const MAX_HTTP_PORTS: usize = 32;
/// Further attempts of one request. More are refused.
const MAX_RETRIES: u32 = 5;
/// The highest fixed limit. No proxy holds that many requests.
const MAX_FIXED_REQUESTS: u32 = 1_000_000;
const DEFAULT_CAUSES: &str = "502,503,504,reset,unavailable";
/// The statuses of gRPC in the order of their numbers, from 1.
const GRPC_STATUSES: [&str; 16] = [
    "cancelled",
    "unknown",
    "invalid-argument",
    "deadline-exceeded",
    "not-found",
    "already-exists",
    "permission-denied",
    "resource-exhausted",
    "failed-precondition",
    "aborted",
    "out-of-range",
    "unimplemented",
    "internal",
    "unavailable",
    "data-loss",
    "unauthenticated",
];

/// What `shoal.http.ports`, `retries`, `retry-on`, `timeout` and `max-requests` say.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestOptions {
    /// The ports of the VIP whose requests are balanced, in ascending order.
    pub ports: Vec<u16>,
    /// How often a request is sent again after one of [`RequestOptions::retry_on`].
    pub retries: u32,
    /// The failures after which it is.
    pub retry_on: RetryOn,
    /// For a task to begin its response once it has the whole request, milliseconds.
    pub timeout_ms: Option<u64>,
    /// How many requests may wait for a response.
    #[serde(skip_serializing_if = "MaxRequests::is_adaptive")]
    pub max_requests: MaxRequests,
}

/// How many of one proxy's requests may wait for a service's response heads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MaxRequests {
    /// The proxy finds a limit while the service is overloaded.
    #[default]
    Adaptive,
    /// This many, at all times.
    Fixed(NonZero<u32>),
    /// Any number.
    Off,
}

/// Failures of requests that a task may have processed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryOn {
    /// Ranges of statuses of HTTP, with both ends.
    pub statuses: Vec<(u16, u16)>,
    /// Statuses of gRPC that come in place of a response.
    pub grpc: Vec<u8>,
    /// The connection or the stream ended before the response.
    pub reset: bool,
    /// [`RequestOptions::timeout_ms`] has passed.
    pub timeout: bool,
    /// Whether methods such as POST are sent again, too. The statuses of gRPC count without it.
    pub non_idempotent: bool,
}

impl RequestOptions {
    pub(crate) const LABELS: [&str; 5] =
        [HTTP_PORTS, HTTP_RETRIES, HTTP_RETRY_ON, HTTP_TIMEOUT, HTTP_MAX_REQUESTS];

    /// Reads these labels among those of a service.
    ///
    /// # Errors
    ///
    /// With a sentence that names the first of them that is wrong.
    pub fn read<'a>(
        labels: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<RequestOptions, String> {
        let (mut options, mut retries, mut causes) = (RequestOptions::default(), None, None);
        for (label, value) in labels {
            let value = unquoted(value);
            let read = match label {
                HTTP_PORTS => ports(value).map(|ports| options.ports = ports),
                HTTP_RETRIES => count(value).map(|count| retries = Some(count)),
                HTTP_RETRY_ON => RetryOn::read(value).map(|read| causes = Some(read)),
                HTTP_TIMEOUT => {
                    values::duration(value).map(|ms| options.timeout_ms = (ms > 0).then_some(ms))
                }
                HTTP_MAX_REQUESTS => MaxRequests::read(value).map(|max| options.max_requests = max),
                _ => Ok(()),
            };
            read.map_err(|cause| format!("label {label}: {cause}"))?;
        }
        options.retries = retries.unwrap_or(causes.is_some().into());
        if options.retries > 0 {
            options.retry_on = causes.map_or_else(|| RetryOn::read(DEFAULT_CAUSES), Ok)?;
        }
        if options.retry_on.timeout && options.timeout_ms.is_none() {
            return Err(format!("label {HTTP_RETRY_ON}: timeout needs the label {HTTP_TIMEOUT}"));
        }
        Ok(options)
    }
}

impl MaxRequests {
    fn read(text: &str) -> Result<MaxRequests, String> {
        match text.parse::<NonZero<u32>>() {
            Ok(count) if count.get() <= MAX_FIXED_REQUESTS => Ok(MaxRequests::Fixed(count)),
            _ if text.eq_ignore_ascii_case("off") => Ok(MaxRequests::Off),
            _ => Err(format!("{text:?} is not off or a number from 1 to {MAX_FIXED_REQUESTS}")),
        }
    }

    fn is_adaptive(&self) -> bool {
        *self == MaxRequests::Adaptive
    }
}

impl RetryOn {
    fn read(text: &str) -> Result<RetryOn, String> {
        let mut causes = RetryOn::default();
        for entry in entries(text) {
            let word = entry.to_ascii_lowercase().replace('_', "-");
            let grpc = GRPC_STATUSES.iter().zip(1..).find(|(name, _)| **name == word);
            match (word.as_str(), word.parse(), grpc) {
                ("5xx", ..) => causes.statuses.push((500, 599)),
                ("reset", ..) => causes.reset = true,
                ("timeout", ..) => causes.timeout = true,
                ("non-idempotent", ..) => causes.non_idempotent = true,
                (_, Ok(status @ 400..600), _) => causes.statuses.push((status, status)),
                (.., Some((_, number))) => causes.grpc.push(number),
                _ => {
                    return Err(format!(
                        "{entry:?} is not 5xx, a status from 400 to 599, a status of gRPC such as \
                         unavailable, reset, timeout or non-idempotent"
                    ));
                }
            }
        }
        if causes == (RetryOn { non_idempotent: causes.non_idempotent, ..RetryOn::default() }) {
            return Err(format!("it specifies no failure, as in {DEFAULT_CAUSES}"));
        }
        causes.statuses.sort_unstable();
        causes.statuses.dedup();
        causes.grpc.sort_unstable();
        causes.grpc.dedup();
        Ok(causes)
    }
}

fn unquoted(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'))
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    let all = text.split(|c: char| c == ',' || c.is_whitespace());
    all.map(unquoted).filter(|entry| !entry.is_empty())
}

fn ports(text: &str) -> Result<Vec<u16>, String> {
    let port = |entry: &str| match entry.to_ascii_lowercase().split_once('/') {
        None => values::port(entry),
        Some((port, "tcp" | "http" | "grpc")) => values::port(port),
        Some(_) => Err(format!("{entry:?} does not end with /tcp, /http or /grpc")),
    };
    let mut ports = entries(text).map(port).collect::<Result<Vec<_>, _>>()?;
    ports.sort_unstable();
    ports.dedup();
    match ports.len() {
        0 => Err("it is empty".to_owned()),
        1..=MAX_HTTP_PORTS => Ok(ports),
        _ => Err(format!("it has more than {MAX_HTTP_PORTS} ports")),
    }
}

fn count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| *count <= MAX_RETRIES);
    count.ok_or_else(|| format!("{text:?} is not a number from 0 to {MAX_RETRIES}"))
}
