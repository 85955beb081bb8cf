//! What a task has to serve before it counts as started.
use serde::{Deserialize, Serialize};
pub use shoal_labels::START_TIMEOUT as START_TIMEOUT_LABEL;
use std::time::Duration;

/// Ports of a task that are looked at. Further ones are not waited for.
pub const MAX_AWAITED_PORTS: usize = 32;

/// What a task inherits from the earlier tasks of its slot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Expectation {
    /// The ports that they have served.
    pub ports: Vec<u16>,
    /// Whether it fails if it does not serve in time. Otherwise it then counts as started.
    pub is_binding: bool,
    /// Whether they passed no readiness check either, so that it need not pass one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_withdrawn: bool,
}

/// Reads the value of [`START_TIMEOUT_LABEL`].
///
/// # Errors
///
/// With the text for the user, if it is no time.
pub fn start_timeout(value: &str) -> Result<Duration, String> {
    shoal_common::durations::read(value).map_err(|_| {
        format!(
            "label {START_TIMEOUT_LABEL}: {value:?} is not allowed; specify a time such as 10m, or 0s"
        )
    })
}
