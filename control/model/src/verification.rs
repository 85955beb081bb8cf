//! Updates that go on only while the new tasks answer no worse than the old: their labels, and what is stored.
use crate::{
    ConfigError, MadeBy, Mode, OptionError, Service, Task, Timestamp, UpdateState, docker,
    is_proxied,
};
use serde::{Deserialize, Serialize};
pub use shoal_labels::VERIFY as VERIFY_LABEL;
use shoal_labels::{
    CANARY_OF, LabelMap as _, VERIFY_ERRORS as ERRORS, VERIFY_LATENCY as LATENCY,
    VERIFY_WAIT as WAIT, is_on, name, parse_flag, parse_time, read,
};
use std::time::Duration;

/// How much worse new tasks may be, from a service's labels.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Tolerance {
    /// The share of requests that may fail beyond that of the old tasks, from 0 to 1.
    pub errors: f64,
    /// How many times as long their answers may take. `None`: any time.
    pub latency: Option<f64>,
    /// How long a step waits for enough requests, and for new tasks to listen and to warm up.
    pub wait: Duration,
}

impl Default for Tolerance {
    fn default() -> Tolerance {
        Tolerance { errors: 0.01, latency: Some(2.0), wait: Duration::from_secs(30) }
    }
}

impl Tolerance {
    /// Reads the labels of a service. `None`: its updates are not verified.
    ///
    /// # Errors
    ///
    /// If a label is wrong or cannot work.
    pub fn of(spec: &docker::ServiceSpec) -> Result<Option<Tolerance>, ConfigError> {
        let labels = &spec.labels;
        let is_wanted = read(labels, VERIFY_LABEL, parse_flag)?;
        let default = Tolerance::default();
        let tolerance = Tolerance {
            errors: labels.value(ERRORS).map_or(Ok(default.errors), parse_errors)?,
            latency: labels.value(LATENCY).map_or(Ok(default.latency), parse_latency)?,
            wait: read(labels, WAIT, parse_time)?.unwrap_or(default.wait),
        };
        let detail = [ERRORS, LATENCY, WAIT].into_iter().find(|name| labels.value(name).is_some());
        match (is_wanted, detail) {
            (None, Some(label)) => {
                Err(OptionError::Alone { label, missing: concat!(name!(VERIFY), "=true") }.into())
            }
            (None | Some(false), _) => Ok(None),
            (Some(true), _) if Mode::of(spec).is_job() => Err(ConfigError::VerifiedJob),
            (Some(true), _) => Ok(Some(tolerance)),
        }
    }
}

fn parse_errors(value: &str) -> Result<f64, OptionError> {
    let word = shoal_labels::word(value);
    // Without its sign, 0.05 could be a share or a percentage.
    let percent = word.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    percent.map(|percent| percent / 100.0).ok_or_else(|| OptionError::Value {
        label: ERRORS,
        value: value.to_owned(),
        allowed: "0% to 100%, such as 0.5%",
    })
}

fn parse_latency(value: &str) -> Result<Option<f64>, OptionError> {
    let word = shoal_labels::word(value);
    if word == "off" {
        return Ok(None);
    }
    let factor = word.strip_suffix('x').unwrap_or(&word).trim().parse::<f64>().ok();
    let factor = factor.filter(|factor| (1.4..=100.0).contains(factor));
    factor.map(Some).ok_or_else(|| OptionError::Value {
        label: LATENCY,
        value: value.to_owned(),
        allowed: "a factor from 1.4x to 100x, or off",
    })
}

/// What has been decided about an update's new tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// The version of the specification that is judged. A rollback keeps it.
    pub version: u64,
    /// The tasks that were created until then have been judged.
    pub through: Timestamp,
    /// Steps whose tasks were no worse.
    pub passed: u32,
    /// Steps that have ended without a verdict.
    pub undecided: u32,
    /// The old tasks' recent attempts, for a leader that has not seen them: how many.
    pub old_count: u64,
    /// How many of them failed.
    pub old_errors: u64,
    /// How many got a status from 400 to 499.
    pub old_rejected: u64,
    /// How many had each class of latency.
    pub old_classes: Vec<u64>,
    /// The figures of the present step, or of the last one.
    pub figures: String,
    /// Whether they show that the new tasks are worse.
    pub is_worse: bool,
}

impl Service {
    /// Whether its updates are verified.
    pub fn verifies(&self) -> bool {
        is_on(&self.spec.labels, VERIFY_LABEL) && !self.mode().is_job()
    }

    /// Whether a proxy sees its requests. Otherwise only its own calls can verify an update.
    pub fn has_proxied_requests(&self) -> bool {
        is_proxied(&self.spec) || self.spec.labels.value(CANARY_OF).is_some()
    }

    /// What has been decided about its last update.
    pub fn verification(&self) -> Option<&Verification> {
        self.update_status.as_ref()?.verification.as_ref()
    }

    /// Whether it is being updated, and each step needs a verdict. A rollback needs none.
    pub fn is_on_probation(&self) -> bool {
        self.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating)
            && self.verifies()
            && self.verification().is_none_or(|verification| !verification.is_worse)
    }

    /// Whether an update has made the task in a step that has no verdict yet.
    pub fn awaits_verdict(&self, task: &Task) -> bool {
        task.made_by == MadeBy::Update
            && task.spec_version == self.spec_version
            && self.is_on_probation()
            && self.verification().is_none_or(|done| task.meta.created > done.through)
    }

    /// The figures by which the task's version was found worse, if the task was there then.
    pub fn verdict_against(&self, task: &Task) -> Option<&str> {
        let verdict = self.verification().filter(|verification| verification.is_worse)?;
        (task.spec_version == verdict.version && task.meta.created <= verdict.through)
            .then_some(&verdict.figures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HTTP_PORTS_LABEL;

    fn read(labels: &[(&str, &str)]) -> Result<Option<Tolerance>, String> {
        let labels = labels.iter().map(|(label, value)| (label.to_string(), value.to_string()));
        let spec = docker::ServiceSpec { labels: Some(labels.collect()), ..Default::default() };
        Tolerance::of(&spec).map_err(|error| error.to_string())
    }

    #[test]
    fn labels_are_read_in_any_case_and_with_spaces() {
        let on = [(VERIFY_LABEL, " True\r"), ("Traefik.HTTP.routers.web.rule", "Host(`a`)")];
        assert_eq!(read(&on), Ok(Some(Tolerance::default())));
        let all = [&on[..], &[(ERRORS, "0.5 %"), (LATENCY, "3X"), (WAIT, "1m30s")]].concat();
        let wait = Duration::from_secs(90);
        assert_eq!(read(&all), Ok(Some(Tolerance { errors: 0.005, latency: Some(3.0), wait })));
        assert_eq!(read(&[on[0], on[1], (LATENCY, "off")]).unwrap().unwrap().latency, None);
        assert_eq!(read(&[(VERIFY_LABEL, "false"), (WAIT, "5s")]), Ok(None));
    }

    #[test]
    fn a_wrong_label_is_refused_by_its_name_and_a_useless_one_with_the_reason() {
        for wrong in [
            (VERIFY_LABEL, "yes"),
            (ERRORS, "0.05"),
            (ERRORS, "nan%"),
            (LATENCY, "1x"),
            (LATENCY, "200ms"),
            (WAIT, "2h"),
        ] {
            let text = read(&[(HTTP_PORTS_LABEL, "80"), (VERIFY_LABEL, "true"), wrong]);
            assert!(text.unwrap_err().starts_with(&format!("label {}: ", wrong.0)), "{wrong:?}");
        }
        assert!(read(&[(WAIT, "5s")]).unwrap_err().contains("has no effect without"));
    }

    #[test]
    fn a_service_without_http_can_be_verified() {
        assert_eq!(read(&[(VERIFY_LABEL, "true")]), Ok(Some(Tolerance::default())));
    }
}
