//! When a job runs, according to Shoal's labels or swarm-cronjob's.
use crate::{Mode, Times, TimesError, docker::ServiceSpec, row_digest};
use shoal_labels::{
    CRONJOB_ENABLE, CRONJOB_REPLICAS, CRONJOB_SCHEDULE, CRONJOB_SKIP_RUNNING, InvalidValue,
    LabelMap as _, Overlap, SCHEDULE, SCHEDULE_OVERLAP, SCHEDULE_TIME_ZONE, is_cronjob_flag_on,
    parse_integer,
};

/// The runs of a job.
#[derive(Clone, PartialEq, Debug)]
pub struct Schedule {
    /// When they start.
    pub times: Times,
    /// Changes with the times.
    pub digest: u64,
    /// What happens while the last run continues.
    pub overlap: Overlap,
    /// The tasks of a run, for swarm-cronjob's services.
    pub replicas: u64,
}

/// Why a service's schedule is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScheduleError {
    /// The service is no job.
    #[error("invalid label {SCHEDULE}={0}: it needs the mode replicated-job or global-job")]
    Mode(String),
    /// The times are invalid.
    #[error("invalid label {label}={value}: {cause}")]
    Times {
        /// The label with the times.
        label: &'static str,
        /// Its value.
        value: String,
        /// What is wrong with it.
        cause: TimesError,
    },
    /// Another label does not have its type.
    #[error(transparent)]
    Type(#[from] InvalidValue),
}

/// The schedule that a service's labels ask for.
#[derive(Clone, PartialEq, Debug)]
pub struct ScheduleRequest {
    /// Whether it has only swarm-cronjob's labels. That program may be running, so an error in them
    /// does not always reject the service.
    pub is_foreign: bool,
    /// The schedule, or why it cannot run.
    pub schedule: Result<Schedule, ScheduleError>,
}

impl ScheduleRequest {
    /// `None` if the service has no schedule.
    pub fn of(spec: &ServiceSpec) -> Option<ScheduleRequest> {
        let is_on = |label| spec.labels.text(label).is_some_and(is_cronjob_flag_on);
        let own = spec.labels.text(SCHEDULE);
        let schedule = match own {
            Some(_) if Mode::of(spec).is_job() => parse(spec, SCHEDULE, Overlap::Skip),
            Some(value) => Err(ScheduleError::Mode(value.to_owned())),
            None if !is_on(CRONJOB_ENABLE) => return None,
            None if is_on(CRONJOB_SKIP_RUNNING) => parse(spec, CRONJOB_SCHEDULE, Overlap::Skip),
            None => parse(spec, CRONJOB_SCHEDULE, Overlap::Replace),
        };
        Some(ScheduleRequest { is_foreign: own.is_none(), schedule })
    }
}

fn parse(
    spec: &ServiceSpec,
    label: &'static str,
    default_overlap: Overlap,
) -> Result<Schedule, ScheduleError> {
    let labels = &spec.labels;
    let overlap = labels.text(SCHEDULE_OVERLAP).map_or(Ok(default_overlap), Overlap::parse)?;
    let replicas = labels.text(CRONJOB_REPLICAS);
    let replicas = replicas.map_or(Ok(1), |count| parse_integer(CRONJOB_REPLICAS, count))?;
    let text = labels.text(label).unwrap_or("");
    let zone = labels.text(SCHEDULE_TIME_ZONE).unwrap_or("UTC");
    let times = Times::parse(text, zone).map_err(|cause| ScheduleError::Times {
        label,
        value: text.to_owned(),
        cause,
    })?;
    let digest = row_digest(format!("{text} {zone}").as_bytes());
    Ok(Schedule { times, digest, overlap, replicas })
}
