//! The times at which jobs and backups run.
use crate::Timestamp;
use croner::{Cron, parser::CronParser};
use jiff::{
    SignedDuration,
    tz::{self, TimeZone, TimeZoneDatabase},
};
use std::time::Duration;

/// Bounds of `@every`.
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);

/// A cron expression or an interval.
#[derive(Clone, PartialEq, Debug)]
pub enum Times {
    /// The times that match.
    Cron {
        /// The expression.
        pattern: Box<Cron>,
        /// The zone is looked up at each use, so that an update of the host's rules applies.
        zone: String,
    },
    /// `@every`.
    Every(Duration),
}

/// Why a schedule is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TimesError {
    /// The time zone does not exist.
    #[error("no time zone is named {0:?}: expected one such as Europe/Berlin")]
    Zone(String),
    /// The time after `@every` is invalid.
    #[error("expected a time from 1s to a year, such as 1h30m")]
    Interval,
    /// The cron expression is invalid, in its parser's words.
    #[error("{0}")]
    Pattern(String),
    /// The expression is valid, but names a day such as 30 February.
    #[error("no date matches this schedule")]
    Never,
}

impl Times {
    /// `zone` applies unless the text begins with its own.
    ///
    /// # Errors
    /// If the zone or the expression is invalid.
    pub fn parse(text: &str, zone: &str) -> Result<Times, TimesError> {
        let with_zone = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ="));
        let (zone, text) = with_zone.and_then(|rest| rest.split_once(' ')).unwrap_or((zone, text));
        time_zone(tz::db(), zone).map_err(|_| TimesError::Zone(zone.to_owned()))?;
        if let Some(text) = text.strip_prefix("@every") {
            let interval = text.trim().parse::<SignedDuration>().ok();
            let interval = interval.and_then(|interval| interval.try_into().ok());
            let interval = interval.filter(|interval| INTERVALS.contains(interval));
            return interval.map(Times::Every).ok_or(TimesError::Interval);
        }
        // For swarm-cronjob such a day is no restriction, so that the other day field alone decides.
        let is_any =
            |field: &str| field.split(',').any(|part| ["*", "?", "*/1", "?/1"].contains(&part));
        let fields = text.split_whitespace().map(|field| if is_any(field) { "*" } else { field });
        let text = Vec::from_iter(fields).join(" ").replace("@midnight", "@daily");
        let pattern = CronParser::builder().sloppy_ranges(true).build().parse(&text);
        let pattern = pattern.map_err(|error| TimesError::Pattern(error.to_string()))?;
        Ok(Times::Cron { pattern: Box::new(pattern), zone: zone.to_owned() })
    }

    /// The first match after this time.
    pub fn after(&self, time: Timestamp) -> Option<Timestamp> {
        let second = jiff::Timestamp::from_second(time.0 / 1_000_000_000).ok()?;
        let next = match self {
            Times::Every(interval) => second.checked_add(*interval).ok()?,
            Times::Cron { pattern, zone } => {
                let start = second.to_zoned_datetime(time_zone(tz::db(), zone).ok()?);
                pattern.find_next_occurrence(&start, false).ok()?.timestamp()
            }
        };
        next.as_nanosecond().try_into().ok().map(Timestamp)
    }
}

/// The host's rules follow changes of the law, but some distributions leave out older names. jiff
/// reads and caches them, which is the only file access in this crate.
fn time_zone(host: &TimeZoneDatabase, name: &str) -> Result<TimeZone, jiff::Error> {
    host.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name))
}

#[cfg(test)]
mod zone_tests;

#[cfg(test)]
mod tests {
    use super::*;

    /// Day, hour and minute of the next runs, in UTC.
    fn runs(text: &str, from: &str) -> Vec<String> {
        let times = Times::parse(text, "europe/berlin").unwrap();
        let from = Timestamp(from.parse::<jiff::Timestamp>().unwrap().as_nanosecond() as i64);
        let all = std::iter::successors(times.after(from), |last| {
            times.after(Timestamp(last.0 + 5_000_000))
        });
        let shown =
            |time: Timestamp| jiff::Timestamp::from_nanosecond(time.0.into()).unwrap().to_string();
        all.take(3).map(|time| shown(time)[8..16].to_owned()).collect()
    }

    #[test]
    fn a_nightly_job_runs_once_in_the_nights_in_which_summer_time_begins_and_ends() {
        assert_eq!(runs("30 2 * * *", "2027-03-27T00:00Z"), ["27T01:30", "28T01:00", "29T00:30"]);
        assert_eq!(runs("30 2 * * *", "2027-10-30T00:00Z"), ["30T00:30", "31T00:30", "01T01:30"]);
        assert_eq!(runs("30 2 * * *", "2027-10-31T01:10Z")[0], "01T01:30");
        assert_eq!(runs("30 * * * *", "2027-10-31T00:00Z"), ["31T00:30", "31T01:30", "31T02:30"]);
    }

    #[test]
    fn the_forms_of_swarm_cronjob_are_read() {
        for (text, first) in [
            ("0 0/20 * * * ?", "01T00:20"),
            ("CRON_TZ=Asia/Tokyo 0 12 * * mon", "04T03:00"),
            ("0 3 */1 * 1", "04T02:00"),
            ("0 0 3 9 * */1", "09T02:00"),
            ("0 3 2,* * 1", "04T02:00"),
            ("@every 1h30m", "01T01:30"),
            ("@midnight", "01T23:00"),
        ] {
            assert_eq!(runs(text, "2027-01-01T00:00Z")[0], first, "{text}");
        }
        assert_eq!(runs("0 0 30 2 *", "2027-01-01T00:00Z"), [""; 0]);
        for text in ["", "daily", "61 * * * *", "@every 0s", "TZ=Mars * * * * *"] {
            assert!(Times::parse(text, "UTC").is_err(), "{text}");
        }
    }
}
