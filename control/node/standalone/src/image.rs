//! What a container inherits from its image, for the stored request: `inspect` shows both merged.
//! The runtime merges them itself for what it executes. Pure.

use std::collections::BTreeSet;

use shoal_model::docker::{ContainerCreateBody, HealthConfig, ImageConfig};

use crate::error::{StandaloneError, invalid};
use crate::ports::expand_ranges;

/// Adds the image's configuration to that of the request, by Docker's rules. `ports` is false for
/// containers that cannot expose any.
pub(crate) fn inherit(
    config: &mut ContainerCreateBody,
    image: ImageConfig,
    ports: bool,
) -> Result<(), StandaloneError> {
    let empty = |list: &Option<Vec<String>>| list.as_ref().is_none_or(Vec::is_empty);
    for (own, inherited) in [
        (&mut config.user, image.user),
        (&mut config.working_dir, image.working_dir),
        (&mut config.stop_signal, image.stop_signal),
    ] {
        if own.as_ref().is_none_or(String::is_empty) {
            *own = inherited;
        }
    }
    let key = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let env = config.env.get_or_insert_default();
    for variable in image.env.into_iter().flatten() {
        if !env.iter().any(|own| key(own) == key(&variable)) {
            env.push(variable);
        }
    }
    let labels = config.labels.get_or_insert_default();
    for (name, value) in image.labels.into_iter().flatten() {
        labels.entry(name).or_insert(value);
    }
    let mut ports = image.exposed_ports.filter(|_| ports);
    expand_ranges(&mut ports)?;
    for (own, inherited) in
        [(&mut config.exposed_ports, ports), (&mut config.volumes, image.volumes)]
    {
        // There may be thousands of ports.
        let mut known: BTreeSet<String> = own.iter().flatten().cloned().collect();
        for entry in inherited.into_iter().flatten() {
            if known.insert(entry.clone()) {
                own.get_or_insert_default().push(entry);
            }
        }
    }
    if empty(&config.entrypoint) {
        if empty(&config.cmd) {
            config.cmd = image.cmd;
        }
        // An empty list, and not a missing one, drops the image's entry point.
        if config.entrypoint.is_none() {
            config.entrypoint = image.entrypoint;
        }
    }
    // The command line sends this for `--entrypoint ""`.
    if config.entrypoint.as_ref().is_some_and(|words| words.len() == 1 && words[0].is_empty()) {
        config.entrypoint = None;
    }
    if empty(&config.entrypoint) && empty(&config.cmd) {
        return invalid("no command specified");
    }
    config.healthcheck = health(config.healthcheck.take(), image.healthcheck);
    Ok(())
}

fn health(own: Option<HealthConfig>, image: Option<HealthConfig>) -> Option<HealthConfig> {
    let (Some(own), Some(image)) = (&own, &image) else { return own.or(image) };
    let number = |own: Option<i64>, image: Option<i64>| own.filter(|n| *n != 0).or(image);
    Some(HealthConfig {
        test: own.test.clone().filter(|test| !test.is_empty()).or(image.test.clone()),
        interval: number(own.interval, image.interval),
        timeout: number(own.timeout, image.timeout),
        retries: number(own.retries, image.retries),
        start_period: number(own.start_period, image.start_period),
        start_interval: number(own.start_interval, image.start_interval),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn merged(own: Value) -> Result<ContainerCreateBody, StandaloneError> {
        let image = json!({
            "User": "app", "Env": ["PATH=/bin", "A=1"], "Entrypoint": ["/entry"], "Cmd": ["serve"],
            "Labels": { "a": "image", "b": "image" }, "ExposedPorts": { "80/tcp": {} },
            "Volumes": { "/data": {} }, "Healthcheck": { "Test": ["CMD", "true"], "Retries": 3 },
        });
        let mut config: ContainerCreateBody = serde_json::from_value(own).unwrap();
        inherit(&mut config, serde_json::from_value(image).unwrap(), true)?;
        Ok(config)
    }

    #[test]
    fn the_request_overrides_the_image() {
        let own = json!({
            "Env": ["A=2", "B=3"], "Labels": { "a": "own" }, "ExposedPorts": { "90/tcp": {} },
            "Healthcheck": { "Interval": 5_000_000, "Retries": 0 },
        });
        let config = merged(own).unwrap();
        assert_eq!(config.user.unwrap(), "app");
        assert_eq!(config.env.unwrap(), ["A=2", "B=3", "PATH=/bin"]);
        let labels = config.labels.unwrap();
        assert_eq!((labels["a"].as_str(), labels["b"].as_str()), ("own", "image"));
        assert_eq!(config.exposed_ports.unwrap(), ["90/tcp", "80/tcp"]);
        assert_eq!(config.volumes.unwrap(), ["/data"]);
        let health = config.healthcheck.unwrap();
        assert_eq!((health.interval, health.retries), (Some(5_000_000), Some(3)));
        assert_eq!(health.test.unwrap(), ["CMD", "true"]);
    }

    #[test]
    fn a_container_has_all_ports_of_its_image_once() {
        let image = json!({ "ExposedPorts": { "1-65535/tcp": {} }, "Cmd": ["serve"] });
        let own = json!({ "ExposedPorts": { "80/tcp": {}, "53/udp": {} } });
        let mut config: ContainerCreateBody = serde_json::from_value(own).unwrap();
        inherit(&mut config, serde_json::from_value(image).unwrap(), true).unwrap();
        assert_eq!(config.exposed_ports.unwrap().len(), 65_536);
    }

    #[test]
    fn an_entry_point_drops_the_images_command() {
        for (own, entrypoint, command) in [
            (json!({}), Some("/entry"), Some("serve")),
            (json!({ "Cmd": ["x"] }), Some("/entry"), Some("x")),
            (json!({ "Entrypoint": ["/own"] }), Some("/own"), None),
            (json!({ "Entrypoint": [], "Cmd": ["x"] }), None, Some("x")),
            (json!({ "Entrypoint": [""], "Cmd": ["x"] }), None, Some("x")),
        ] {
            let config = merged(own.clone()).unwrap();
            let first = |list: &Option<Vec<String>>| list.iter().flatten().next().cloned();
            assert_eq!(first(&config.entrypoint).as_deref(), entrypoint, "{own}");
            assert_eq!(first(&config.cmd).as_deref(), command, "{own}");
        }
        let error = merged(json!({ "Entrypoint": [""] })).unwrap_err().to_string();
        assert_eq!(error, "no command specified");
    }
}
