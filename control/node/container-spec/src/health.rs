//! The health check of a container.

use crate::error::SpecError;
use shoal_containers::HealthSpec;
use shoal_model::docker;
use std::time::Duration;

/// Docker's shortest time in a health check, ns.
const MIN_TIME: i64 = 1_000_000;

/// Checks Docker's bounds: a time is zero or at least a millisecond.
///
/// # Errors
/// If a time or the number of retries is out of bounds.
pub fn check_health(check: &docker::HealthConfig) -> Result<(), SpecError> {
    for (name, time) in [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ] {
        if time.is_some_and(|time| time != 0 && time < MIN_TIME) {
            return Err(SpecError::Invalid(format!(
                "{name} in Healthcheck cannot be less than 1ms"
            )));
        }
    }
    if check.retries.is_some_and(|retries| retries < 0) {
        return Err(SpecError::Invalid("Retries in Healthcheck cannot be negative".to_owned()));
    }
    Ok(())
}

/// Converts a health check. A field that is zero or missing is inherited from the image.
pub fn health(check: &docker::HealthConfig) -> HealthSpec {
    let time = |ns: Option<i64>| ns.and_then(|ns| u64::try_from(ns).ok()).map(Duration::from_nanos);
    HealthSpec {
        test: check.test.clone().unwrap_or_default(),
        interval: time(check.interval),
        timeout: time(check.timeout),
        start_period: time(check.start_period),
        start_interval: time(check.start_interval),
        retries: check.retries.and_then(|n| u32::try_from(n).ok()),
    }
}
