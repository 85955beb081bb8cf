//! The configuration of an image that is made from a container. Pure.
use serde_json::Value;
use shoal_containers::{ContainerInfo, ContainerSpec};
use shoal_model::{docker::ContainerConfig, gojson};
use std::collections::{BTreeSet, HashMap};

/// Labels that connect a container with its task.
const TASK_LABELS: &str = "com.docker.swarm.";

/// The configuration with which a container runs: its own fields, else those of its image.
/// `image` is the image's `config`.
pub(super) fn of_container(container: &ContainerInfo, image: &Value) -> ContainerConfig {
    let image: ContainerConfig = gojson::from_value(image).unwrap_or_default();
    let spec = &container.spec;
    let request = spec.request.as_ref().map(|request| &request["Config"]);
    let request: Option<ContainerConfig> = request.and_then(|c| gojson::from_value(c).ok());
    let request = request.unwrap_or_default();
    let labels = container.labels.iter().filter(|(key, _)| !key.starts_with(TASK_LABELS));
    // A single container has an empty list for what it lacks. In Docker's images it is missing.
    let any = |words: &Vec<String>| !words.is_empty();
    let mut own = ContainerConfig {
        labels: Some(labels.map(|(key, value)| (key.clone(), value.clone())).collect()),
        env: Some(spec.env.clone()),
        cmd: command(spec, &image).filter(any),
        entrypoint: spec.entrypoint.clone().or_else(|| image.entrypoint.clone()).filter(any),
        user: spec.user.clone(),
        working_dir: spec.working_dir.clone(),
        stop_signal: spec.stop_signal.clone(),
        exposed_ports: request.exposed_ports,
        volumes: request.volumes,
        healthcheck: request.healthcheck,
        on_build: request.on_build,
        shell: request.shell,
        ..ContainerConfig::default()
    };
    fill(&mut own, image);
    own
}

/// A container with an entry point of its own does not use the image's command.
fn command(spec: &ContainerSpec, image: &ContainerConfig) -> Option<Vec<String>> {
    match (&spec.command, &spec.entrypoint) {
        (Some(command), _) => Some(command.clone()),
        (None, Some(_)) => None,
        (None, None) => image.cmd.clone(),
    }
}

/// Adds the command of a container to a configuration that has none, and everything that
/// [`fill`] adds.
pub(super) fn complete(config: &mut ContainerConfig, container: ContainerConfig) {
    if is_empty(&config.entrypoint) {
        if is_empty(&config.cmd) {
            config.cmd.clone_from(&container.cmd);
        }
        if config.entrypoint.is_none() {
            config.entrypoint.clone_from(&container.entrypoint);
        }
    }
    fill(config, container);
}

/// Adds fields that a configuration lacks. Variables, labels, ports and volumes are added one by
/// one.
fn fill(config: &mut ContainerConfig, other: ContainerConfig) {
    default(&mut config.user, other.user);
    default(&mut config.working_dir, other.working_dir);
    default(&mut config.stop_signal, other.stop_signal);
    config.exposed_ports = union(config.exposed_ports.take(), other.exposed_ports);
    config.volumes = union(config.volumes.take(), other.volumes);
    let mut env = config.env.take().unwrap_or_default();
    let key = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let known: BTreeSet<String> = env.iter().map(|entry| key(entry)).collect();
    env.extend(other.env.into_iter().flatten().filter(|entry| !known.contains(&key(entry))));
    config.env = (!env.is_empty()).then_some(env);
    let mut labels: HashMap<String, String> = other.labels.unwrap_or_default();
    labels.extend(config.labels.take().into_iter().flatten());
    config.labels = Some(labels);
    if let Some(check) = &mut config.healthcheck {
        let other = other.healthcheck.unwrap_or_default();
        default(&mut check.test, other.test);
        default(&mut check.interval, other.interval);
        default(&mut check.timeout, other.timeout);
        default(&mut check.start_period, other.start_period);
        default(&mut check.start_interval, other.start_interval);
        default(&mut check.retries, other.retries);
    } else {
        config.healthcheck = other.healthcheck;
    }
}

/// Replaces a missing value, or one that means that it is not set.
fn default<T: Default + PartialEq>(value: &mut Option<T>, other: Option<T>) {
    if is_empty(value) {
        *value = other;
    }
}

fn is_empty<T: Default + PartialEq>(value: &Option<T>) -> bool {
    value.as_ref().is_none_or(|value| *value == T::default())
}

fn union(one: Option<Vec<String>>, other: Option<Vec<String>>) -> Option<Vec<String>> {
    let all: BTreeSet<String> = one.into_iter().chain(other).flatten().collect();
    (!all.is_empty()).then(|| all.into_iter().collect())
}

/// The part of a configuration that belongs into an image, as JSON.
pub(super) fn of_image(config: ContainerConfig) -> Value {
    let config = ContainerConfig {
        hostname: None,
        domainname: None,
        attach_stdin: None,
        attach_stdout: None,
        attach_stderr: None,
        tty: None,
        open_stdin: None,
        stdin_once: None,
        image: None,
        network_disabled: None,
        stop_timeout: None,
        ..config
    };
    serde_json::to_value(config).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn config(json: Value) -> ContainerConfig {
        gojson::from_value(&json).unwrap()
    }

    #[test]
    fn what_a_request_leaves_out_comes_from_the_container() {
        let mut new =
            config(json!({ "Env": ["A=2"], "Hostname": "h", "ExposedPorts": { "1/tcp": {} },
            "Healthcheck": { "Interval": 5 } }));
        complete(
            &mut new,
            config(json!({
                "Env": ["A=1", "B=1"], "Cmd": ["run"], "Entrypoint": ["sh"], "User": "me",
                "Labels": { "a": "b" }, "ExposedPorts": { "2/tcp": {} },
                "Healthcheck": { "Test": ["CMD", "x"], "Interval": 7 },
            })),
        );
        let expected = json!({
            "Env": ["A=2", "B=1"], "Cmd": ["run"], "Entrypoint": ["sh"], "User": "me",
            "Labels": { "a": "b" }, "ExposedPorts": { "1/tcp": {}, "2/tcp": {} },
            "Healthcheck": { "Test": ["CMD", "x"], "Interval": 5 },
        });
        assert_eq!(of_image(new), expected);
    }

    #[test]
    fn a_new_entry_point_does_not_get_the_former_command() {
        let container = config(json!({ "Cmd": ["run"], "Entrypoint": ["sh"] }));
        let mut new = config(json!({ "Entrypoint": ["other"] }));
        complete(&mut new, container.clone());
        assert_eq!((new.cmd, new.entrypoint), (None, Some(vec!["other".to_owned()])));
        let mut new = config(json!({ "Cmd": ["other"] }));
        complete(&mut new, container);
        assert_eq!(new.entrypoint, Some(vec!["sh".to_owned()]));
    }
}
