//! Reads and writes durations. Pure.
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

/// The text is not a duration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not a duration such as 500ms, 90s, 1h30m or 7d")]
pub struct InvalidDuration(String);

/// Reads a duration in one of Shoal's own labels or flags: Go's format, optionally after a number
/// of days, or a number of seconds. Case and surrounding spaces do not matter.
///
/// # Errors
/// If the text has another format, or exceeds 292 years.
pub fn read(text: &str) -> Result<Duration, InvalidDuration> {
    let lower = text.trim().to_ascii_lowercase();
    if let Ok(seconds) = lower.parse::<u32>() {
        return Ok(Duration::from_secs(seconds.into()));
    }
    let of_go = |text: &str| Some(Duration::from_nanos(parse(text).ok()?.unsigned_abs()));
    let time = match lower.split_once('d') {
        Some((days, rest)) => {
            let rest = if rest.is_empty() { Some(Duration::ZERO) } else { of_go(rest) };
            days.parse::<u32>().ok().zip(rest).map(|(days, rest)| DAY * days + rest)
        }
        None => of_go(&lower),
    };
    let time = time.filter(|time| i64::try_from(time.as_nanos()).is_ok());
    time.ok_or_else(|| InvalidDuration(text.to_owned()))
}

/// Whole seconds, rounded up.
pub fn seconds_up(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

/// Reads a Go duration (`1h30m`, `500ms`, `5s`) as nanoseconds. Docker's flags and fields use this,
/// because a number alone can be a timestamp there.
///
/// # Errors
///
/// With a text that shows the format.
pub fn parse(text: &str) -> Result<i64, String> {
    let bad =
        || format!("time: invalid duration {text:?}: specify for example 500ms, 10s, 1m30s, 2h");
    if text == "0" {
        return Ok(0);
    }
    let mut rest = text;
    let mut total: f64 = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(bad)?;
        let number: f64 = rest[..digits].parse().map_err(|_| bad())?;
        rest = &rest[digits..];
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let unit = match &rest[..end] {
            "ns" => 1.0,
            "us" | "µs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return Err(bad()),
        };
        rest = &rest[end..];
        total += number * unit;
    }
    // 2⁶³ ns are 292 years.
    if text.is_empty() || total >= i64::MAX as f64 { Err(bad()) } else { Ok(total.round() as i64) }
}

/// Nanoseconds as Go writes a duration: `1m30s`, `1.5s`, `0s`.
pub fn go(nanos: i64) -> String {
    let (seconds, sign) = (nanos.unsigned_abs() as f64 / 1e9, if nanos < 0 { "-" } else { "" });
    if nanos != 0 && seconds < 1.0 {
        let (factor, unit) = match nanos.unsigned_abs() {
            0..1_000 => (1e9, "ns"),
            1_000..1_000_000 => (1e6, "µs"),
            _ => (1e3, "ms"),
        };
        // More digits would only be rounding errors.
        let number = (seconds * factor * 1e6).round() / 1e6;
        return format!("{sign}{number}{unit}");
    }
    let whole = nanos.unsigned_abs() / 1_000_000_000;
    let rest = nanos.unsigned_abs() % 1_000_000_000;
    let seconds = format!("{}.{rest:09}", whole % 60);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match (whole / 3600, whole / 60 % 60) {
        (0, 0) => format!("{sign}{seconds}s"),
        (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
        (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
    }
}

/// A duration in Docker's words: `5 seconds`, `About an hour`.
pub fn words(span: Duration) -> String {
    let seconds = span.as_secs();
    let hours = (span.as_secs_f64() / 3600.0).round() as u64;
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        120..3600 => format!("{} minutes", seconds / 60),
        _ => match hours {
            ..=1 => "About an hour".to_owned(),
            2..48 => format!("{hours} hours"),
            48..336 => format!("{} days", hours / 24),
            336..1440 => format!("{} weeks", hours / 24 / 7),
            1440..17520 => format!("{} months", hours / 24 / 30),
            _ => format!("{} years", hours / 24 / 365),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shoals_durations_have_days_bare_seconds_and_any_case() {
        for (text, millis) in [
            ("1d12h", 129_600_000),
            ("30D", 2_592_000_000),
            (" 90 ", 90_000),
            ("1.5M", 90_000),
            ("250ms", 250),
            ("0", 0),
        ] {
            assert_eq!(read(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for bad in ["", "d", "1day", "1h1d", "1d5", "-1s", "1.5", "999999d"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn go_durations_are_read() {
        assert_eq!(parse("5s"), Ok(5_000_000_000));
        assert_eq!(parse("1m30s"), Ok(90_000_000_000));
        assert_eq!(parse("1.5h"), Ok(5_400_000_000_000));
        assert_eq!(parse("0"), Ok(0));
        for bad in ["", "5", "s", "5x", "-1s", "9999999999h"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for (nanos, text) in [
            (0, "0s"),
            (5_000_000_000, "5s"),
            (90_000_000_000, "1m30s"),
            (3_600_000_000_000, "1h0m0s"),
            (1_500_000_000, "1.5s"),
            (250_000_000, "250ms"),
            (1_100, "1.1µs"),
            (10_000_000_000, "10s"),
        ] {
            assert_eq!(go(nanos), text);
        }
    }

    #[test]
    fn spans_have_docker_s_words() {
        for (seconds, text) in [
            (0, "Less than a second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (300, "5 minutes"),
            (3600, "About an hour"),
            (2 * 86_400, "2 days"),
            (30 * 86_400, "4 weeks"),
            (90 * 86_400, "3 months"),
        ] {
            assert_eq!(words(Duration::from_secs(seconds)), text);
        }
    }
}
