//! Where a service's tasks serve Prometheus metrics, and what a node reports if they do not.
use crate::{Timestamp, docker};
use serde::{Deserialize, Serialize};
use shoal_labels::METRICS;
use std::{num::NonZeroU16, str::FromStr};

const DEFAULT_PATH: &str = "/metrics";
/// A longer path is rejected.
const MAX_PATH_BYTES: usize = 256;
/// What a path and a query may contain besides letters and digits (RFC 3986, 3.3 and 3.4).
const PATH_SYMBOLS: &str = "-._~%!$&'()*+,;=:@/?";

/// The value of the metrics label. It has no host, so it cannot lead away from the task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetricsEndpoint {
    /// The task's TCP port.
    pub port: u16,
    /// Starts with a slash, and may have a query.
    pub path: String,
}

/// Why a metrics label is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidEndpoint {
    /// The text before the first slash.
    #[error("label {METRICS}: {0:?} is not a port; specify a value such as 9100 or 8080/stats")]
    Port(String),
    /// A character that a URL cannot contain.
    #[error("label {METRICS}: the path contains {0:?}, which must be percent-encoded")]
    Character(char),
    /// The path exceeds its limit.
    #[error("label {METRICS}: the path is longer than {MAX_PATH_BYTES} bytes")]
    TooLong,
}

impl MetricsEndpoint {
    /// Reads a service's label, if it has one.
    ///
    /// # Errors
    /// If the label's value is invalid.
    pub fn of(spec: &docker::ServiceSpec) -> Result<Option<Self>, InvalidEndpoint> {
        let value = spec.labels.as_ref().and_then(|labels| labels.get(METRICS));
        value.map(|value| value.parse()).transpose()
    }
}

impl FromStr for MetricsEndpoint {
    type Err = InvalidEndpoint;

    fn from_str(value: &str) -> Result<Self, InvalidEndpoint> {
        let value = value.trim();
        let (port, path) = value.find('/').map_or((value, DEFAULT_PATH), |at| value.split_at(at));
        let port: NonZeroU16 = port.parse().map_err(|_| InvalidEndpoint::Port(port.to_owned()))?;
        if path.len() > MAX_PATH_BYTES {
            return Err(InvalidEndpoint::TooLong);
        }
        match path.chars().find(|c| !c.is_ascii_alphanumeric() && !PATH_SYMBOLS.contains(*c)) {
            Some(character) => Err(InvalidEndpoint::Character(character)),
            None => Ok(MetricsEndpoint { port: port.get(), path: path.to_owned() }),
        }
    }
}

/// A task whose last scrapes have all failed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailingScrape {
    /// The service's name.
    pub service: String,
    /// The task's name.
    pub task: String,
    /// Why the last scrape failed. It quotes no text that the task sent.
    pub reason: String,
    /// When the first of these scrapes failed.
    pub since: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::{InvalidEndpoint::*, *};

    #[test]
    fn the_path_is_optional_and_may_have_a_query() {
        for (value, path) in [("91", "/metrics"), ("91/", "/"), (" 91/a/b?c=%5B ", "/a/b?c=%5B")] {
            assert_eq!(value.parse(), Ok(MetricsEndpoint { port: 91, path: path.into() }));
        }
    }

    #[test]
    fn a_label_can_name_neither_a_host_nor_a_header() {
        let error = |value: &str| value.parse::<MetricsEndpoint>().unwrap_err();
        for port in ["", "0", "65536", "true", "db:80", "80@db", "80,81"] {
            assert_eq!(error(&format!("{port}/metrics")), Port(port.into()));
        }
        assert_eq!(error("80/a\r\nHost: db"), Character('\r'));
        assert_eq!(error("80/a b"), Character(' '));
        assert_eq!(error(&format!("80/{}", "a".repeat(MAX_PATH_BYTES))), TooLong);
    }
}
