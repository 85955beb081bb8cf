//! Timers that the environment may set, so that tests need not sit them out.

use crate::durations;
use std::{env, time::Duration};

/// Returns the duration in an environment variable, or `default` if it has no positive one.
pub fn timer(variable: &str, default: Duration) -> Duration {
    let nanos = env::var(variable).ok().and_then(|text| durations::parse(&text).ok());
    nanos
        .filter(|nanos| *nanos > 0)
        .map_or(default, |nanos| Duration::from_nanos(nanos.unsigned_abs()))
}
