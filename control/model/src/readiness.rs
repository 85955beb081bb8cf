//! What a task has to serve before it counts as started.
use serde::{Deserialize, Serialize};
pub use shoal_labels::START_TIMEOUT as START_TIMEOUT_LABEL;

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
