//! The first process of a container: command, environment, terminal, health check.

use std::time::Duration;

use shoal_container_spec::check_health;
use shoal_containers::{ContainerSpec, HealthSpec, TerminalSize, parse_signal};
use shoal_model::docker;

use crate::error::{StandaloneError, invalid};

/// Grace period for `StopTimeout` −1, which means that the container is never killed.
const NEVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Sets what the request says itself. The runtime takes the rest from the image.
pub(super) fn convert(
    config: &docker::ContainerCreateBody,
    host: &docker::HostConfig,
    spec: &mut ContainerSpec,
) -> Result<(), StandaloneError> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    spec.working_dir = given(&config.working_dir);
    if let Some(path) = spec.working_dir.as_ref().filter(|path| !path.starts_with('/')) {
        return invalid(format!(
            "the working directory '{path}' is invalid, it needs to be an absolute path"
        ));
    }
    spec.user = given(&config.user);
    spec.groups = list(&host.group_add);
    spec.env = list(&config.env);
    if let Some(entry) = spec.env.iter().find(|entry| entry.is_empty() || entry.starts_with('=')) {
        return invalid(format!("invalid environment variable: {entry}"));
    }
    spec.labels = config.labels.clone().into_iter().flatten().collect();
    spec.tty = config.tty == Some(true);
    spec.open_stdin = config.open_stdin == Some(true);
    spec.stdin_once = config.stdin_once == Some(true);
    spec.terminal_size = terminal_size(host.console_size.as_deref().unwrap_or_default())?;
    spec.stop_signal = given(&config.stop_signal);
    if let Some(signal) = spec.stop_signal.as_ref().filter(|name| parse_signal(name).is_none()) {
        return invalid(format!("invalid signal: {signal}"));
    }
    if let Some(seconds) = config.stop_timeout {
        spec.stop_grace = u64::try_from(seconds).map_or(NEVER, Duration::from_secs);
    }
    spec.health = match &config.healthcheck {
        Some(check) => Some(health(check, config.shell.as_deref().unwrap_or_default())?),
        None => None,
    };
    spec.read_only = host.readonly_rootfs == Some(true);
    spec.init = host.init;
    Ok(())
}

/// `ConsoleSize` is height and width; zero means that it is unknown.
fn terminal_size(size: &[usize]) -> Result<Option<TerminalSize>, StandaloneError> {
    match size {
        [] | [0, 0] => Ok(None),
        [rows, columns] => match (u16::try_from(*rows), u16::try_from(*columns)) {
            (Ok(rows), Ok(columns)) => Ok(Some(TerminalSize { rows, columns })),
            _ => invalid(format!("invalid ConsoleSize: {rows} x {columns}")),
        },
        _ => invalid("invalid ConsoleSize: it is a list of height and width"),
    }
}

/// The health check, with the request's own shell if it has one.
fn health(check: &docker::HealthConfig, shell: &[String]) -> Result<HealthSpec, StandaloneError> {
    check_health(check)?;
    let mut health = shoal_container_spec::health(check);
    // The runtime only knows the image's shell.
    if !shell.is_empty() && health.test.first().is_some_and(|kind| kind == "CMD-SHELL") {
        health.test = [&["CMD".to_owned()][..], shell, &health.test[1..]].concat();
    }
    Ok(health)
}
