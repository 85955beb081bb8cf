//! `--health-*` and `--no-healthcheck`.
use crate::args::ContainerSettings;
use shoal_model::docker;

/// Changes what the flags name. Without any, `check` stays as it is.
pub(crate) fn health(check: &mut Option<docker::HealthConfig>, s: &ContainerSettings) {
    let none = || Some(vec!["NONE".to_owned()]);
    if s.no_healthcheck {
        *check = Some(docker::HealthConfig { test: none(), ..Default::default() });
        return;
    }
    let times =
        [s.health_interval, s.health_timeout, s.health_start_period, s.health_start_interval];
    if s.health_cmd.is_none() && s.health_retries.is_none() && times.iter().all(Option::is_none) {
        return;
    }
    let check = check.get_or_insert_default();
    if check.test == none() {
        check.test = None; // back to the image's health check
    }
    if let Some(command) = &s.health_cmd {
        let test = ["CMD-SHELL", command].map(str::to_owned).to_vec();
        check.test = (!command.is_empty()).then_some(test);
    }
    check.interval = s.health_interval.or(check.interval);
    check.timeout = s.health_timeout.or(check.timeout);
    check.start_period = s.health_start_period.or(check.start_period);
    check.start_interval = s.health_start_interval.or(check.start_interval);
    check.retries = s.health_retries.or(check.retries);
}
