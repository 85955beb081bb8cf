//! Updates that go on only while the new tasks answer no worse than the old: their labels, and what is stored.
use crate::{
    MadeBy, Mode, Service, Task, Timestamp, UpdateState, docker,
    options::{CANARY_OF, HTTP_PORTS_LABEL, seconds},
};
use serde::{Deserialize, Serialize};
pub use shoal_labels::VERIFY as VERIFY_LABEL;
use shoal_labels::{VERIFY_ERRORS as ERRORS, VERIFY_LATENCY as LATENCY, VERIFY_WAIT as WAIT};
use std::time::Duration;

/// The longest wait of a step, seconds.
const MAX_WAIT: u32 = 3_600;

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
    /// With the text for the user, if a label is wrong or cannot work.
    pub fn of(spec: &docker::ServiceSpec) -> Result<Option<Tolerance>, String> {
        let labels = || spec.labels.iter().flatten();
        let mut own: Vec<_> = labels()
            .filter(|(label, _)| [VERIFY_LABEL, ERRORS, LATENCY, WAIT].contains(&label.as_str()))
            .collect();
        own.sort();
        let mut tolerance = Tolerance::default();
        for (label, value) in &own {
            tolerance.set(label, value)?;
        }
        if let Some((label, _)) = own.first().filter(|(label, _)| *label != VERIFY_LABEL) {
            return Err(format!(
                "label {label} has no effect without {VERIFY_LABEL}=true: add that, or remove this"
            ));
        }
        if !is_wanted(spec) {
            return Ok(None);
        }
        if Mode::of(spec).is_job() {
            return Err(format!("label {VERIFY_LABEL}: a job is not updated in steps"));
        }
        Ok(Some(tolerance))
    }

    fn set(&mut self, label: &str, value: &str) -> Result<(), String> {
        let refused =
            |allowed| format!("label {label}: {value:?} is not allowed; specify {allowed}");
        let word = shoal_labels::word(value);
        let number = |text: &str| text.trim().parse::<f64>().ok();
        match label {
            VERIFY_LABEL => drop(word.parse::<bool>().map_err(|_| refused("true or false"))?),
            ERRORS => {
                // Without its sign, 0.05 could be a share or a percentage.
                let percent = word.strip_suffix('%').and_then(number);
                let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
                self.errors = percent.ok_or_else(|| refused("0% to 100%, such as 0.5%"))? / 100.0;
            }
            LATENCY if word == "off" => self.latency = None,
            LATENCY => {
                let factor = number(word.strip_suffix('x').unwrap_or(&word));
                let factor = factor.filter(|factor| (1.4..=100.0).contains(factor));
                let allowed = "a factor from 1.4x to 100x, or off";
                self.latency = Some(factor.ok_or_else(|| refused(allowed))?);
            }
            WAIT => {
                let time = seconds(&word).filter(|time| *time <= MAX_WAIT);
                let time = time.ok_or_else(|| refused("a time from 1s to 1h, such as 1m30s"))?;
                self.wait = Duration::from_secs(time.into());
            }
            _ => {}
        }
        Ok(())
    }
}

fn is_wanted(spec: &docker::ServiceSpec) -> bool {
    let value = spec.labels.as_ref().and_then(|labels| labels.get(VERIFY_LABEL));
    value.is_some_and(|value| shoal_labels::is_true(value))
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
        is_wanted(&self.spec) && !self.mode().is_job()
    }

    /// Whether a proxy sees its requests. Otherwise only its own calls can verify an update.
    pub fn has_proxied_requests(&self) -> bool {
        self.spec.labels.iter().flatten().any(|(label, _)| {
            [HTTP_PORTS_LABEL, CANARY_OF].contains(&label.as_str())
                || shoal_labels::asks_for_route(label)
        })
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

    fn read(labels: &[(&str, &str)]) -> Result<Option<Tolerance>, String> {
        let labels = labels.iter().map(|(label, value)| (label.to_string(), value.to_string()));
        Tolerance::of(&docker::ServiceSpec { labels: Some(labels.collect()), ..Default::default() })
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
