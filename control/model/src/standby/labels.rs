//! Reads the labels that ask for a standby.
use super::Policy;
use shoal_common::durations;
use shoal_labels::{InvalidValue, LabelMap, STANDBY, STANDBY_PAUSE, STANDBY_TAKEOVER, parse_time};
use std::time::Duration;

const DEFAULT_PAUSE: Duration = Duration::from_secs(2);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_INTERVAL: Duration = Duration::from_secs(86_400);
const SHORTEST_TAKEOVER: Duration = Duration::from_secs(30);
const LONGEST_TAKEOVER: Duration = Duration::from_secs(7 * 86_400);

/// Why the labels for a standby are rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicyError {
    /// A value does not have its label's type.
    #[error(transparent)]
    Type(#[from] InvalidValue),
    /// The time for a takeover does not suit the interval.
    #[error(
        "label {STANDBY_TAKEOVER}: {value:?} is not allowed; specify a time from {least} to 168h"
    )]
    Takeover {
        /// The given value.
        value: String,
        /// The minimum for this interval.
        least: String,
    },
    /// A detail is given without the interval.
    #[error("label {0} needs {STANDBY}, such as 1m")]
    Alone(&'static str),
}

impl Policy {
    /// Reads the labels of a service, or those that a volume has kept. `None`: no standby.
    ///
    /// # Errors
    /// With the first label that is invalid.
    pub fn parse(labels: &impl LabelMap) -> Result<Option<Policy>, PolicyError> {
        if labels.text(STANDBY).is_none() {
            let mut details = [STANDBY_TAKEOVER, STANDBY_PAUSE].into_iter();
            let detail = details.find(|label| labels.text(label).is_some());
            return detail.map_or(Ok(None), |label| Err(PolicyError::Alone(label)));
        }
        let Some(text) = labels.text_unless_none(STANDBY) else { return Ok(None) };
        let interval = parse_time(STANDBY, text)?;
        if !(SHORTEST_INTERVAL..=LONGEST_INTERVAL).contains(&interval) {
            return Err(InvalidValue::new(STANDBY, text).into());
        }
        let pause = labels.text(STANDBY_PAUSE);
        let pause = pause.map_or(Ok(DEFAULT_PAUSE), |text| parse_time(STANDBY_PAUSE, text))?;
        let takeover = labels.text(STANDBY_TAKEOVER).map(|text| takeover(text, interval));
        Ok(Some(Policy { interval, pause, takeover: takeover.transpose()? }))
    }
}

fn takeover(text: &str, interval: Duration) -> Result<Duration, PolicyError> {
    // A copy is more than an interval old before the next round ends, and a failure takes time to show.
    let least = (interval * 2).max(SHORTEST_TAKEOVER);
    let time = parse_time(STANDBY_TAKEOVER, text)?;
    if (least..=LONGEST_TAKEOVER).contains(&time) {
        return Ok(time);
    }
    let least = durations::go(least.as_nanos().try_into().expect("at most two days"));
    Err(PolicyError::Takeover { value: text.to_owned(), least })
}
