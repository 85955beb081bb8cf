//! Options of the log driver `fluentd`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_common::{durations, parse_bool};

use crate::server::server;
use crate::size::size;

/// Server and port if none is given.
const HOST: &str = "127.0.0.1";
const PORT: u16 = 24224;
/// Options that are durations. Failed entries are sent again in any case, with the time limits of
/// all log drivers. So these are only checked.
const SPANS: [&str; 4] = [
    "fluentd-async-reconnect-interval",
    "fluentd-read-timeout",
    "fluentd-retry-wait",
    "fluentd-write-timeout",
];

/// Where and how entries are sent to Fluentd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fluentd {
    /// The server.
    pub address: FluentdAddress,
    /// Whether the time of an entry has nanoseconds, and not only seconds.
    pub nanoseconds: bool,
    /// Whether the server confirms each entry. An entry without confirmation is sent again.
    pub confirmed: bool,
}

/// A Fluentd server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FluentdAddress {
    /// `host:port`
    Tcp(String),
    /// `host:port`
    Tls(String),
    /// A Unix socket of the host.
    Unix(PathBuf),
}

impl Fluentd {
    /// Whether the driver has an option of this name.
    pub(crate) fn has_option(key: &str) -> bool {
        const OPTIONS: [&str; 7] = [
            "fluentd-address",
            "fluentd-async",
            // The name of `fluentd-async` in older versions of Docker.
            "fluentd-async-connect",
            "fluentd-buffer-limit",
            "fluentd-max-retries",
            "fluentd-request-ack",
            "fluentd-sub-second-precision",
        ];
        OPTIONS.contains(&key) || SPANS.contains(&key)
    }

    pub(crate) fn parse(options: &BTreeMap<String, String>) -> Result<Fluentd, String> {
        let option = |key: &str| options.get(key).map(String::as_str).unwrap_or_default();
        let bad =
            |key: &str, wanted: &str| format!("log option {key}={}: not {wanted}", option(key));
        let forms = "of the form host:port, tcp://host:port, tls://host:port or unix:///path";
        let address =
            address(option("fluentd-address")).ok_or_else(|| bad("fluentd-address", forms))?;
        let flag = |key: &str| match option(key) {
            "" => Ok(false),
            text => parse_bool(text).ok_or_else(|| bad(key, "true or false")),
        };
        // Entries are always sent by a thread of their own.
        flag("fluentd-async")?;
        flag("fluentd-async-connect")?;
        for key in SPANS {
            let text = option(key);
            if !text.is_empty() {
                durations::parse(text).map_err(|e| format!("invalid value for {key}: {e}"))?;
            }
        }
        let retries = option("fluentd-max-retries");
        if !retries.is_empty() && retries.parse::<u32>().is_err() {
            return Err(bad("fluentd-max-retries", "a number"));
        }
        let limit = option("fluentd-buffer-limit");
        if !limit.is_empty() && size(limit, 1024.0).is_none() {
            return Err(bad("fluentd-buffer-limit", "a size such as 1m"));
        }
        Ok(Fluentd {
            address,
            nanoseconds: flag("fluentd-sub-second-precision")?,
            confirmed: flag("fluentd-request-ack")?,
        })
    }
}

fn address(text: &str) -> Option<FluentdAddress> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
    let host = if rest.is_empty() || rest.starts_with(':') { HOST } else { "" };
    let server = || server(&format!("{host}{rest}"), Some(PORT));
    match scheme {
        "tcp" => server().map(FluentdAddress::Tcp),
        "tls" => server().map(FluentdAddress::Tls),
        "unix" if rest.len() > 1 && rest.starts_with('/') => {
            Some(FluentdAddress::Unix(rest.into()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_dockers_defaults() {
        let tcp = |text: &str| Some(FluentdAddress::Tcp(text.to_owned()));
        for (text, expected) in [
            ("", tcp("127.0.0.1:24224")),
            (":24225", tcp("127.0.0.1:24225")),
            ("logs.example", tcp("logs.example:24224")),
            ("tcp://[2001:db8::1]:99", tcp("[2001:db8::1]:99")),
            ("tls://a", Some(FluentdAddress::Tls("a:24224".to_owned()))),
            ("unix:///run/fluent.sock", Some(FluentdAddress::Unix("/run/fluent.sock".into()))),
            ("unix:///", None),
            ("udp://a", None),
            ("tcp://a/b", None),
        ] {
            assert_eq!(address(text), expected, "{text:?}");
        }
    }

    #[test]
    fn options_are_checked() {
        let parse = |key: &str, value: &str| {
            let options = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            Fluentd::parse(&options)
        };
        assert!(parse("fluentd-request-ack", "true").unwrap().confirmed);
        assert!(parse("fluentd-sub-second-precision", "1").unwrap().nanoseconds);
        for (key, value) in [
            ("fluentd-async", "true"),
            ("fluentd-retry-wait", "1s"),
            ("fluentd-max-retries", "30"),
            ("fluentd-buffer-limit", "8m"),
        ] {
            assert!(parse(key, value).is_ok(), "{key}");
            assert!(parse(key, "much").unwrap_err().contains(key), "{key}");
        }
    }
}
