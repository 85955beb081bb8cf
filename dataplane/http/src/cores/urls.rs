//! Paths and URLs as the middlewares change them. Paths are percent-encoded, as they are sent.
use super::headers::split_host;
use percent_encoding::{
    AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode,
};
use std::borrow::Cow;

/// What cannot stand in a URL.
const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
const NOT_IN_PATH: &AsciiSet = &NOT_IN_URL.add(b'?').add(b'#');
const NOT_IN_VALUE: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub(crate) fn decoded(path: &str) -> Cow<'_, str> {
    percent_decode_str(path).decode_utf8_lossy()
}

pub(crate) fn as_url(text: &str) -> String {
    utf8_percent_encode(text, NOT_IN_URL).to_string()
}

pub(crate) fn as_query_value(text: &str) -> String {
    utf8_percent_encode(text, NOT_IN_VALUE).to_string()
}

/// A path of text that a middleware has made. `None` if it has a segment `.` or `..`: so
/// `/api../admin` without `/api` does not lead out of what its router was meant for.
pub(crate) fn as_path(text: &str) -> Option<String> {
    let slash = if text.starts_with('/') { "" } else { "/" };
    let climbs = decoded(text).split('/').any(|segment| matches!(segment, "." | ".."));
    (!climbs).then(|| format!("{slash}{}", utf8_percent_encode(text, NOT_IN_PATH)))
}

/// The rest of the path, if it begins with the prefix when it is decoded.
pub(crate) fn without_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let mut rest = path.as_bytes();
    for wanted in prefix.bytes() {
        let byte = percent_encoding::percent_decode(rest).next().filter(|byte| *byte == wanted)?;
        let is_escape = rest[0] == b'%' && (byte != b'%' || rest.starts_with(b"%25"));
        rest = &rest[if is_escape { 3 } else { 1 }..];
    }
    str::from_utf8(rest).ok()
}

/// Where a request goes that is not at this scheme and port yet.
pub(crate) fn with_scheme(
    (scheme, host, target): (&str, &str, &str),
    new_scheme: &str,
    new_port: Option<u16>,
) -> Option<String> {
    let (host, port) = split_host(host)?;
    let unusual = |scheme: &str, port: Option<u16>| {
        port.filter(|port| !matches!((scheme, port), ("http", 80) | ("https", 443)))
    };
    let new_port = unusual(new_scheme, new_port);
    if scheme == new_scheme && unusual(scheme, port.parse().ok()) == new_port {
        return None;
    }
    let port = new_port.map(|port| format!(":{port}")).unwrap_or_default();
    Some(format!("{new_scheme}://{host}{port}{target}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_found_in_any_encoding_and_the_rest_keeps_its_own() {
        assert_eq!(without_prefix("/caf%C3%a9/a%2Fb", "/café"), Some("/a%2Fb"));
        assert_eq!(without_prefix("/100%25/x", "/100%"), Some("/x"));
        assert_eq!(without_prefix("/100%", "/100%"), Some(""));
        assert_eq!(without_prefix("/ap", "/api"), None);
    }

    #[test]
    fn a_new_path_neither_climbs_nor_begins_a_query() {
        for climbing in ["../admin", "/a/%2e%2E/b", "/a/..%2fb", "."] {
            assert_eq!(as_path(climbing), None, "{climbing}");
        }
        assert_eq!(as_path("a b?c").unwrap(), "/a%20b%3Fc");
        assert_eq!(as_path("").unwrap(), "/");
    }

    #[test]
    fn a_request_is_redirected_until_scheme_and_port_are_right() {
        let to = |scheme, host, port| with_scheme((scheme, host, "/a?b"), "https", port);
        assert_eq!(to("http", "a.test:8080", None).unwrap(), "https://a.test/a?b");
        assert_eq!(to("https", "[::1]", Some(8443)).unwrap(), "https://[::1]:8443/a?b");
        assert_eq!(to("https", "a.test:443", None), None);
        assert_eq!(to("https", "a.test", Some(443)), None);
    }
}
