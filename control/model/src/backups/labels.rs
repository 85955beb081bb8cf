//! Reads the labels that ask for backups.
use crate::{Times, TimesError, Timestamp};
use jiff::tz::TimeZone;
use shoal_labels::{BACKUP, BACKUP_KEEP, LabelMap};
use std::collections::BTreeSet;

/// Each period, with a time format that is equal within it.
const PERIODS: [(&str, &str); 6] = [
    ("last", "%F %T%.f"),
    ("hourly", "%F %H"),
    ("daily", "%F"),
    ("weekly", "%G %V"),
    ("monthly", "%Y %m"),
    ("yearly", "%Y"),
];

/// When a service's volumes are saved, and which snapshots stay.
#[derive(Clone, PartialEq, Debug)]
pub struct BackupPolicy {
    /// The schedule.
    pub times: Times,
    /// `None`: the cluster's retention applies. Without any rule, nothing is deleted.
    pub keep: Option<Vec<Rule>>,
}

/// Why the labels for backups are rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupLabelError {
    /// The schedule is invalid.
    #[error("invalid label {BACKUP}={0}: {1}")]
    Times(String, TimesError),
    /// The retention is invalid.
    #[error("invalid label {BACKUP_KEEP}={0}: {InvalidRetention}")]
    Keep(String),
    /// A retention is given without a schedule.
    #[error("label {BACKUP_KEEP} needs {BACKUP}, such as @daily")]
    Alone,
}

/// A text is no list of rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "expected all, or counts such as daily=7,weekly=4 of: {}",
    PERIODS.map(|(name, _)| name).join(", ")
)]
pub struct InvalidRetention;

impl BackupPolicy {
    /// `None`: the service has no backups.
    ///
    /// # Errors
    /// With the first label that is invalid.
    pub fn parse(labels: &impl LabelMap) -> Result<Option<BackupPolicy>, BackupLabelError> {
        if let Some(keep) = labels.text(BACKUP_KEEP) {
            labels.text(BACKUP).ok_or(BackupLabelError::Alone)?;
            retention(keep).map_err(|_| BackupLabelError::Keep(keep.to_owned()))?;
        }
        BackupPolicy::of_accepted(labels)
    }

    /// A retention that only a later version can read must neither stop backups nor delete any.
    pub(crate) fn of_accepted(
        labels: &impl LabelMap,
    ) -> Result<Option<BackupPolicy>, BackupLabelError> {
        let Some(text) = labels.text_unless_none(BACKUP) else { return Ok(None) };
        let times = times(text).map_err(|cause| BackupLabelError::Times(text.to_owned(), cause))?;
        let keep = labels.text(BACKUP_KEEP).map(|keep| retention(keep).unwrap_or_default());
        Ok(Some(BackupPolicy { times, keep }))
    }
}

/// Parses the schedule of a backup.
///
/// # Errors
/// If it is invalid, or never comes.
pub fn times(text: &str) -> Result<Times, TimesError> {
    let times = Times::parse(text.trim(), "UTC")?;
    times.after(Timestamp(0)).ok_or(TimesError::Never)?;
    Ok(times)
}

/// Parses rules such as `daily=7,weekly=4`.
///
/// # Errors
/// If one of them is invalid.
pub fn retention(text: &str) -> Result<Vec<Rule>, InvalidRetention> {
    let text = shoal_labels::word(text);
    let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty() && text != "all");
    rules.map(Rule::parse).collect::<Option<_>>().ok_or(InvalidRetention)
}

/// Keeps the newest snapshot of each of the last `count` periods that have one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    format: &'static str,
    count: usize,
}

impl Rule {
    fn parse(text: &str) -> Option<Rule> {
        let (period, count) = text.split_once('=')?;
        let (_, format) = PERIODS.into_iter().find(|(name, _)| *name == period.trim())?;
        let count = count.trim().parse::<u16>().ok()?.into();
        (count > 0).then_some(Rule { format, count })
    }

    /// The snapshots that stay. `times` are in the order in which they were made.
    pub fn kept(self, times: &[Timestamp]) -> Vec<Timestamp> {
        let mut periods = BTreeSet::new();
        let mut kept = Vec::from_iter(times.iter().rev().copied());
        kept.retain(|time| {
            let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
            periods.insert(TimeZone::UTC.to_datetime(time).strftime(self.format).to_string())
        });
        // As in restic, the oldest one stays while the count is not used up.
        kept.extend(times.first());
        kept.truncate(self.count);
        kept
    }
}
