//! When a job runs, by its labels: Shoal's own, or those of swarm-cronjob.
use croner::{Cron, parser::CronParser};
use jiff::{
    SignedDuration,
    tz::{self, TimeZone, TimeZoneDatabase},
};
use shoal_labels::{
    CRONJOB_ENABLE as CRONJOB, CRONJOB_REPLICAS, CRONJOB_SCHEDULE, CRONJOB_SKIP_RUNNING, SCHEDULE,
    SCHEDULE_OVERLAP as OVERLAP, SCHEDULE_TIME_ZONE as TIME_ZONE,
};
use shoal_model::{MAX_REPLICAS, Mode, State, Timestamp, docker, row_digest};
use std::time::Duration;

/// Bounds of `@every`.
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);

/// What happens when a run is due and the last one has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overlap {
    Skip,
    Replace,
    Allow,
}

#[derive(Clone)]
pub(crate) enum Times {
    Cron(Box<Cron>, TimeZone),
    Every(Duration),
}

pub(crate) struct Schedule {
    times: Times,
    pub(crate) digest: u64,
    pub(crate) overlap: Overlap,
    pub(crate) replicas: u64,
}

pub(crate) fn label<'a>(spec: &'a docker::ServiceSpec, key: &str) -> Option<&'a str> {
    let value = spec.labels.as_ref()?.get(key)?.trim().trim_matches(['"', '\'']);
    Some(value).filter(|value| !value.is_empty())
}

fn is_true(spec: &docker::ServiceSpec, key: &str) -> bool {
    label(spec, key).is_some_and(shoal_labels::is_cronjob_flag_on)
}

/// Whether the service has swarm-cronjob's labels.
pub(crate) fn is_cronjob(spec: &docker::ServiceSpec) -> bool {
    is_true(spec, CRONJOB)
}

/// While swarm-cronjob itself is a service, its labels are left to it, or every job would run twice.
fn has_cronjob(state: &State) -> bool {
    let containers = state
        .services
        .values()
        .filter_map(|s| s.spec.task_template.as_ref()?.container_spec.as_ref());
    containers
        .filter_map(|container| container.image.as_deref())
        .any(|image| image.contains("swarm-cronjob"))
}

impl Schedule {
    /// The error names the label.
    pub(crate) fn of(
        state: &State,
        spec: &docker::ServiceSpec,
    ) -> Result<Option<Schedule>, String> {
        let wrong = |key: &str, why: &str| {
            format!("invalid label {key}={}: {why}", label(spec, key).unwrap_or_default())
        };
        let (key, overlap) = match label(spec, SCHEDULE) {
            Some(_) if Mode::of(spec).is_job() => (SCHEDULE, Overlap::Skip),
            Some(_) => {
                return Err(wrong(SCHEDULE, "it needs the mode replicated-job or global-job"));
            }
            None if !is_cronjob(spec) || has_cronjob(state) => return Ok(None),
            None if is_true(spec, CRONJOB_SKIP_RUNNING) => (CRONJOB_SCHEDULE, Overlap::Skip),
            None => (CRONJOB_SCHEDULE, Overlap::Replace),
        };
        let overlap = match label(spec, OVERLAP).map(str::to_ascii_lowercase).as_deref() {
            None => overlap,
            Some("skip") => Overlap::Skip,
            Some("replace") => Overlap::Replace,
            Some("allow") => Overlap::Allow,
            Some(_) => return Err(wrong(OVERLAP, "expected skip, replace or allow")),
        };
        let replicas = label(spec, CRONJOB_REPLICAS).map_or(Ok(1), str::parse).ok();
        let replicas = replicas.filter(|count| (1..=MAX_REPLICAS).contains(count));
        let replicas =
            replicas.ok_or_else(|| wrong(CRONJOB_REPLICAS, "expected a number from 1"))?;
        let (text, zone) =
            (label(spec, key).unwrap_or_default(), label(spec, TIME_ZONE).unwrap_or("UTC"));
        let times = Times::parse(text, zone).map_err(|why| wrong(key, &why))?;
        Ok(Some(Schedule {
            times,
            digest: row_digest(format!("{text} {zone}").as_bytes()),
            overlap,
            replicas,
        }))
    }

    /// The first run after this time.
    pub(crate) fn after(&self, time: Timestamp) -> Option<Timestamp> {
        self.times.after(time)
    }
}

impl Times {
    pub(crate) fn parse(text: &str, zone: &str) -> Result<Times, String> {
        let with_zone = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ="));
        let (zone, text) = with_zone.and_then(|rest| rest.split_once(' ')).unwrap_or((zone, text));
        let zone = time_zone(tz::db(), zone).map_err(|_| {
            format!("no time zone is named {zone:?}: expected one such as Europe/Berlin")
        })?;
        if let Some(interval) = text.strip_prefix("@every") {
            let interval =
                interval.trim().parse::<SignedDuration>().ok().and_then(|it| it.try_into().ok());
            let interval = interval.filter(|interval| INTERVALS.contains(interval));
            return interval
                .map(Times::Every)
                .ok_or_else(|| "expected a time from 1s to a year, such as 1h30m".to_owned());
        }
        // For swarm-cronjob such a day is no restriction, so that the other day field alone decides.
        let is_any =
            |field: &str| field.split(',').any(|part| ["*", "?", "*/1", "?/1"].contains(&part));
        let fields = text.split_whitespace().map(|field| if is_any(field) { "*" } else { field });
        let text = Vec::from_iter(fields).join(" ");
        let cron = CronParser::builder()
            .sloppy_ranges(true)
            .build()
            .parse(&text.replace("@midnight", "@daily"));
        Ok(Times::Cron(Box::new(cron.map_err(|error| error.to_string())?), zone))
    }

    pub(crate) fn after(&self, time: Timestamp) -> Option<Timestamp> {
        let second = jiff::Timestamp::from_second(time.0 / 1_000_000_000).ok()?;
        let next = match self {
            Times::Every(interval) => second.checked_add(*interval).ok()?,
            Times::Cron(cron, zone) => cron
                .find_next_occurrence(&second.to_zoned_datetime(zone.clone()), false)
                .ok()?
                .timestamp(),
        };
        next.as_nanosecond().try_into().ok().map(Timestamp)
    }
}

/// The host's rules follow changes of the law, but some distributions leave out older names. jiff
/// reads and caches them, which is the only file access below this crate.
fn time_zone(host: &TimeZoneDatabase, name: &str) -> Result<TimeZone, jiff::Error> {
    host.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name))
}

#[cfg(test)]
mod zone_tests;

/// Checks the schedule of a service, if it has one.
///
/// # Errors
/// If it is not understood, or never comes.
pub fn check_schedule(
    state: &State,
    spec: &docker::ServiceSpec,
    now: Timestamp,
) -> Result<(), String> {
    match Schedule::of(state, spec)? {
        Some(schedule) if schedule.after(now).is_none() => {
            Err(format!("the schedule of {} never comes", spec.name.as_deref().unwrap_or_default()))
        }
        _ => Ok(()),
    }
}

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
