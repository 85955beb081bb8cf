//! Times that users give for `--since` and `--until`. Pure.
use crate::durations;
use chrono::{DateTime, Duration, NaiveDate, NaiveDateTime, TimeZone, Utc};

/// A time as the API takes it: seconds since 1970 with nine decimals. `42m` means 42 minutes before
/// `now`. A time without a zone is one of `zone`.
pub(crate) fn timestamp(
    text: &str,
    now: DateTime<Utc>,
    zone: &impl TimeZone,
) -> Result<String, String> {
    if text.parse::<f64>().is_ok() {
        return Ok(text.to_owned());
    }
    let time = match DateTime::parse_from_rfc3339(text) {
        Ok(time) => Some(time.to_utc()),
        Err(_) => local(text)
            .and_then(|time| Some(zone.from_local_datetime(&time).earliest()?.with_timezone(&Utc))),
    };
    let before = || Some(now - Duration::nanoseconds(durations::parse(text).ok()?));
    let time = time.or_else(before).ok_or_else(|| {
        format!(
            "invalid value for \"since\" or \"until\": {text:?}: specify a time like \
             2013-01-02T13:23:37Z or a span like 42m"
        )
    })?;
    Ok(format!("{}.{:09}", time.timestamp(), time.timestamp_subsec_nanos()))
}

fn local(text: &str) -> Option<NaiveDateTime> {
    let formats = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"];
    let time = formats.iter().find_map(|f| NaiveDateTime::parse_from_str(text, f).ok());
    let midnight = || NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?.and_hms_opt(0, 0, 0);
    time.or_else(midnight)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::FixedOffset;

    #[test]
    fn times_dates_and_spans_are_seconds_since_1970() {
        let now = DateTime::from_timestamp(1_700_000_000, 5).unwrap();
        let zone = FixedOffset::east_opt(3600).unwrap();
        for (text, expected) in [
            ("1700000000.5", "1700000000.5"),
            ("2023-11-14T22:13:20Z", "1700000000.000000000"),
            ("2023-11-14T22:13:20.25+01:00", "1699996400.250000000"),
            ("2023-11-14T23:13:20", "1700000000.000000000"),
            ("2023-11-14T23:13", "1699999980.000000000"),
            ("2023-11-14", "1699916400.000000000"),
            ("42m", "1699997480.000000005"),
        ] {
            assert_eq!(timestamp(text, now, &zone).as_deref(), Ok(expected), "{text}");
        }
        assert!(timestamp("soon", now, &zone).is_err());
    }
}
