//! Formats of values as Docker prints them. Pure.
use crate::durations;
use chrono::{DateTime, Utc};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use shoal_common::short_id;
use shoal_common::{DECIMAL_UNITS, scaled_size};
use std::time::Duration;

pub(crate) use shoal_model::pointers::{at, list, number};

/// Labels as lists show them: `a=1,b=2`.
pub(crate) fn labels(value: &Value, pointer: &str) -> String {
    let labels = value.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    let labels = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    labels.collect::<Vec<_>>().join(",")
}

/// An id without its algorithm, cut to 12 characters unless `full`.
pub(crate) fn id(id: &str, full: bool) -> String {
    if full { id } else { short_id(id) }.to_owned()
}

/// A task's name with its id shortened as in lists: `web.1.abcdefghijkl`.
pub(crate) fn task_name(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((slot, task)) => format!("{slot}.{}", id(task, false)),
        None => name.to_owned(),
    }
}

/// First letter in upper case.
pub(crate) fn title(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or_else(String::new, |c| c.to_ascii_uppercase().to_string() + chars.as_str())
}

/// Cut to `width` characters, the last one an ellipsis.
pub(crate) fn ellipsis(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// An image's name without its digest, if it has a tag.
pub(crate) fn image(name: &str) -> &str {
    match name.split_once('@') {
        Some((tagged, _)) if tagged.rsplit('/').next().is_some_and(|n| n.contains(':')) => tagged,
        _ => name,
    }
}

/// Units of 1,024 bytes and its powers.
const BINARY: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/// Bytes with up to 3 digits and a decimal unit: `1.23MB`.
pub(crate) fn size(bytes: i64) -> String {
    scaled_size(bytes, 1000.0, DECIMAL_UNITS, 3)
}

/// Bytes with up to 4 digits and a decimal unit, as Docker shows totals: `52.43MB`.
pub(crate) fn total_size(bytes: i64) -> String {
    scaled_size(bytes, 1000.0, DECIMAL_UNITS, 4)
}

/// Bytes with up to 4 digits and a binary unit: `3.842GiB`.
pub(crate) fn binary_size(bytes: i64) -> String {
    scaled_size(bytes, 1024.0, BINARY, 4)
}

/// Splits a text at its commas. A field in double quotes may contain some.
pub(crate) fn fields(text: &str) -> Result<Vec<String>, String> {
    let (mut fields, mut field, mut quoted) = (Vec::new(), String::new(), false);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted => quoted = false,
            '"' if field.is_empty() => quoted = true,
            ',' if !quoted => fields.push(std::mem::take(&mut field)),
            c => field.push(c),
        }
    }
    fields.push(field);
    if quoted { Err(format!("{text:?} has a quote that is not closed")) } else { Ok(fields) }
}

/// `linux/arm/v7` as a parameter of a request, which has platforms as JSON.
pub(crate) fn platform(text: &str) -> Result<String, String> {
    let platform = match *text.split('/').collect::<Vec<_>>() {
        [os, architecture] => json!({ "architecture": architecture, "os": os }),
        [os, architecture, variant] => {
            json!({ "architecture": architecture, "os": os, "variant": variant })
        }
        _ => {
            return Err(format!(
                "invalid platform {text:?}: specify os/arch[/variant], such as linux/amd64"
            ));
        }
    };
    Ok(escape(&platform.to_string()))
}

/// How long ago an RFC 3339 time was, in words. Empty for Go's zero time, which means "not set".
pub(crate) fn ago(time: &str, now: DateTime<Utc>) -> String {
    let time = DateTime::parse_from_rfc3339(time).ok().filter(|time| time.timestamp() >= 0);
    let Some(time) = time else { return String::new() };
    let span = now.signed_duration_since(time).to_std().unwrap_or(Duration::ZERO);
    format!("{} ago", durations::words(span))
}

/// RFC 3339, cut to whole seconds.
pub(crate) fn utc(time: shoal_model::Timestamp) -> String {
    DateTime::from_timestamp_nanos(time.0).to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}

/// An RFC 3339 time as Go prints it.
pub(crate) fn go_time(time: &str) -> String {
    let Ok(time) = DateTime::parse_from_rfc3339(time) else { return String::new() };
    let time = time.to_utc();
    let fraction = format!(".{:09}", time.timestamp_subsec_nanos());
    let fraction = fraction.trim_end_matches(['0', '.']);
    format!("{}{fraction} +0000 UTC", time.format("%Y-%m-%d %H:%M:%S"))
}

/// JSON as `docker inspect` prints it.
pub(crate) fn pretty(value: &impl serde::Serialize) -> String {
    let mut out = Vec::new();
    let format = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, format);
    value.serialize(&mut serializer).expect("JSON values always serialise");
    String::from_utf8_lossy(&out).into_owned()
}

/// A value for a query: everything but letters, digits and `-._~` escaped.
pub(crate) fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Sorts objects by their names at a JSON pointer.
pub(crate) fn sort_by_name(objects: &mut [Value], pointer: &str) {
    objects.sort_by(|a, b| natural(at(a, pointer), at(b, pointer)));
}

/// Compares names as people sort them: `web2` before `web10`.
pub(crate) fn natural(a: &str, b: &str) -> std::cmp::Ordering {
    let (mut a, mut b) = (a, b);
    loop {
        let (x, y) = (chunk(a), chunk(b));
        if x.is_empty() || y.is_empty() {
            return x.len().cmp(&y.len());
        }
        let order = match (x.parse::<u64>(), y.parse::<u64>()) {
            (Ok(m), Ok(n)) => m.cmp(&n),
            _ => x.cmp(y),
        };
        if order.is_ne() {
            return order;
        }
        (a, b) = (&a[x.len()..], &b[y.len()..]);
    }
}

/// The leading digits, or the leading other characters.
fn chunk(text: &str) -> &str {
    let digit = text.starts_with(|c: char| c.is_ascii_digit());
    let end = text.find(|c: char| c.is_ascii_digit() != digit).unwrap_or(text.len());
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_docker_s_digits() {
        for (bytes, text) in
            [(0, "0B"), (999, "999B"), (1000, "1kB"), (4_260_000, "4.26MB"), (123_456_789, "123MB")]
        {
            assert_eq!(size(bytes), text);
        }
        for (bytes, text) in [(0, "0B"), (1234, "1.234kB"), (52_430_000, "52.43MB")] {
            assert_eq!(total_size(bytes), text);
        }
        for (bytes, text) in [(512, "512B"), (4 << 30, "4GiB"), (16_673_300_480, "15.53GiB")] {
            assert_eq!(binary_size(bytes), text);
        }
    }

    #[test]
    fn a_time_has_only_the_digits_that_it_needs() {
        assert_eq!(go_time("2025-01-02T03:04:05.120Z"), "2025-01-02 03:04:05.12 +0000 UTC");
        assert_eq!(go_time("2025-01-02T03:04:00+01:00"), "2025-01-02 02:04:00 +0000 UTC");
    }

    #[test]
    fn a_quoted_field_may_contain_commas() {
        let of = |text| fields(text).unwrap();
        assert_eq!(of("a=b,c"), ["a=b", "c"]);
        assert_eq!(of(r#""device=0,1","x ""y""",z"#), ["device=0,1", "x \"y\"", "z"]);
        assert_eq!(of(""), [""]);
        assert!(fields("\"a").is_err());
    }

    #[test]
    fn a_platform_is_sent_as_json() {
        let json = |text: &str| text.replace("%22", "").replace("%3A", ":").replace("%2C", ",");
        let parsed = |text| platform(text).map(|escaped| json(&escaped));
        assert_eq!(parsed("linux/arm/v7").unwrap(), "%7Barchitecture:arm,os:linux,variant:v7%7D");
        assert_eq!(parsed("linux/amd64").unwrap(), "%7Barchitecture:amd64,os:linux%7D");
        assert!(parsed("linux").is_err() && parsed("a/b/c/d").is_err());
    }

    #[test]
    fn a_digest_is_hidden_behind_a_tag() {
        assert_eq!(image("busybox:1@sha256:ab"), "busybox:1");
        assert_eq!(image("host:5000/x@sha256:ab"), "host:5000/x@sha256:ab");
    }

    #[test]
    fn numbers_in_names_sort_as_numbers() {
        let mut names = ["web10", "web2", "db", "web"];
        names.sort_by(|a, b| natural(a, b));
        assert_eq!(names, ["db", "web", "web2", "web10"]);
    }

    #[test]
    fn long_texts_end_in_an_ellipsis() {
        assert_eq!(ellipsis("abcdef", 4), "abc…");
        assert_eq!(ellipsis("abcd", 4), "abcd");
    }
}
