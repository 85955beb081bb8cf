//! Single values of labels and files. Each error is a clause that quotes the value.
use crate::Scheme;
use http::{HeaderName, HeaderValue, uri::PathAndQuery};
use ipnetwork::IpNetwork;
use shoal_common::durations;
use std::{net::IpAddr, str::FromStr};

/// An address, or a subnet with its prefix length.
pub(crate) fn subnet(text: &str) -> Result<IpNetwork, String> {
    // The library alone would also take `10.1` for an address.
    let is_whole = text.split('/').next().is_some_and(|address| address.parse::<IpAddr>().is_ok());
    let subnet = text.parse().ok().filter(|_| is_whole);
    subnet.ok_or_else(|| format!("{text:?} is not an address or subnet"))
}

pub(crate) fn header_name(text: &str) -> Result<HeaderName, String> {
    text.parse().map_err(|_| format!("{text:?} is not a valid header name"))
}

pub(crate) fn port(text: &str) -> Result<u16, String> {
    let port = text.trim().parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| format!("{text:?} is not a port from 1 to 65535"))
}

/// Go's `strconv.ParseBool`.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    shoal_labels::parse_traefik_flag(text)
        .ok_or_else(|| format!("{text:?} is neither true nor false"))
}

pub(crate) fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a whole number in the allowed range"))
}

pub(crate) fn status(text: &str) -> Result<u16, String> {
    let status = text.trim().parse().ok().filter(|status| (100..600).contains(status));
    status.ok_or_else(|| format!("{text:?} is not a status from 100 to 599"))
}

/// A duration in milliseconds, rounded up.
pub(crate) fn duration(text: &str) -> Result<u64, String> {
    let time = durations::read(text).map_err(|error| error.to_string())?;
    Ok(time.as_nanos().div_ceil(1_000_000) as u64)
}

pub(crate) fn scheme(text: &str) -> Result<Scheme, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "http" => Ok(Scheme::Http),
        "https" => Ok(Scheme::Https),
        "h2c" => Ok(Scheme::H2c),
        _ => Err(format!("{text:?} is not http, https or h2c")),
    }
}

/// The value of a header. Line breaks, which long values in YAML have, become spaces as in Go.
pub(crate) fn header_value(text: &str) -> Result<String, String> {
    let line = text.replace(['\r', '\n'], " ").trim().to_owned();
    // It is not quoted, since it may be a token.
    HeaderValue::from_bytes(line.as_bytes())
        .map(|_| line)
        .map_err(|_| "it has a control character".to_owned())
}

/// A path with its query, as the proxy can send it.
pub(crate) fn target(text: &str) -> Result<String, String> {
    let target = format!("/{}", text.trim().strip_prefix('/').unwrap_or(text.trim()));
    let is_sendable = target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
        && target.parse::<PathAndQuery>().is_ok();
    if is_sendable { Ok(target) } else { Err(format!("{text:?} is not a valid URL path")) }
}

/// Whether a certificate can have this name: an address, a host's name, or a wildcard.
pub(crate) fn is_host(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.parse::<IpAddr>().is_ok()
        || (name.len() <= 253 && name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label))
}

/// Such a name, in lower case and without a last dot.
pub(crate) fn host(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
    if is_host(&name) {
        Ok(name)
    } else if name.is_ascii() {
        Err(format!(
            "{text:?} is not a host name such as shop.example, without scheme, port or path"
        ))
    } else {
        Err(format!("{text:?} is not ASCII: write it with xn--"))
    }
}

/// Above this cost, which is the highest of `htpasswd`, one wrong password takes many seconds.
const MAX_BCRYPT_COST: u8 = 17;

/// A line of `htpasswd`. Errors quote no hash, nor what may be a password.
pub(crate) fn user(text: &str) -> Result<(String, String), String> {
    let text = text.trim_start_matches('\u{feff}');
    let (name, hash) = text.split_once(':').ok_or("an entry is not NAME:HASH")?;
    if name.is_empty() || name.contains(char::is_control) {
        return Err("an entry has no name, or a control character in it".to_owned());
    }
    let is_made_of = |text: &str, length: usize, others: &[u8]| {
        text.len() == length
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || others.contains(&b))
    };
    let is_hash = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2x" | "2y", cost, rest] if is_made_of(cost, 2, b"") => {
            if !cost.parse().is_ok_and(|cost| (4..=MAX_BCRYPT_COST).contains(&cost)) {
                return Err(format!(
                    "the cost of the hash of {name:?} is not 4 to {MAX_BCRYPT_COST}"
                ));
            }
            is_made_of(rest, 53, b"./")
        }
        ["", "apr1" | "1", salt, rest] => salt.len() <= 8 && is_made_of(rest, 22, b"./"),
        _ => (hash.strip_prefix("{SHA}").and_then(|rest| rest.strip_suffix('=')))
            .is_some_and(|rest| is_made_of(rest, 27, b"+/")),
    };
    if is_hash {
        return Ok((name.to_owned(), hash.to_owned()));
    }
    let advice = if hash.contains("$$") {
        "each $ is doubled only in stack files"
    } else {
        "`htpasswd -nB NAME` makes one, and in a stack file each $ is doubled"
    };
    Err(format!("the hash of {name:?} is not bcrypt, apr1 or SHA-1 ({advice})"))
}

/// The entries of a list with commas or line breaks between them, without empty ones.
pub(crate) fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n', '\r']).map(str::trim).filter(|entry| !entry.is_empty())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_header_may_have_any_text_without_control_characters() {
        assert_eq!(super::header_value("café\nolé").unwrap(), "café olé");
        assert!(super::header_value("a\0b").is_err());
    }
}
