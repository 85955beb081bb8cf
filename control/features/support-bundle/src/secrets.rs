//! Finds the values that the redactor must know.
use crate::{host::Host, redactor::Redactor};
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::Value;
use shoal_common::programs::variables;
use shoal_model::{Content, State, alerts::RECEIVERS, backups, docker::TaskSpec};
use std::{collections::BTreeSet, fs};

/// The confidential values in the cluster's state. Tokens and keys are recognized by their shape.
pub(crate) fn of_cluster(state: &State) -> Vec<Content> {
    let mut values: Vec<Content> = Vec::new();
    let mut assignments: BTreeSet<&String> = BTreeSet::new();
    for secret in state.secrets.values() {
        values.extend(with_variables(&secret.content));
    }
    values.extend(state.configs.values().map(|config| config.content.clone()));
    for service in state.services.values() {
        for spec in service.previous_spec.iter().chain([&service.spec]) {
            assignments.extend(spec.task_template.iter().flat_map(environment));
        }
        for login in service.registry_auth.iter().chain(&service.previous_registry_auth) {
            values.extend(with_passwords(login));
        }
    }
    for task in state.tasks.values() {
        assignments.extend(environment(&task.spec));
    }
    values.extend(assignments.into_iter().map(|assignment| content(value_of(assignment))));
    values.extend(RECEIVERS.values(state).into_iter().map(|receiver| receiver.url));
    for backups::Settings { repository, .. } in backups::SETTINGS.values(state) {
        values.extend(with_variables(&repository.environment));
        values.extend([repository.location, repository.password]);
    }
    values
}

/// Adds the variables of this host's containers. It reads their files, so it needs no daemon.
pub(crate) fn add_containers(redactor: &mut Redactor, host: &Host) {
    for root in [&host.data_root, &host.exec_root] {
        for entry in fs::read_dir(root.join("containers")).into_iter().flatten().flatten() {
            let json = fs::read(entry.path().join("container.json")).unwrap_or_default();
            let container: Value = serde_json::from_slice(&json).unwrap_or_default();
            for assignment in container["spec"]["env"].as_array().into_iter().flatten() {
                redactor.add(value_of(assignment.as_str().unwrap_or_default()).as_bytes());
            }
        }
    }
}

fn environment(spec: &TaskSpec) -> &[String] {
    spec.container_spec.as_ref().and_then(|it| it.env.as_deref()).unwrap_or_default()
}

fn value_of(assignment: &str) -> &str {
    assignment.split_once('=').map_or("", |(_, value)| value)
}

/// A file, and its values if it consists of `NAME=VALUE` lines.
fn with_variables(file: &Content) -> Vec<Content> {
    let text = String::from_utf8_lossy(file.bytes());
    let mut values = vec![file.clone()];
    values.extend(variables(&text).into_iter().flatten().map(|(_, value)| content(value)));
    values
}

/// An `X-Registry-Auth` header, and the credentials in it.
fn with_passwords(login: &Content) -> Vec<Content> {
    let header = String::from_utf8_lossy(login.bytes());
    let header = header.trim_end_matches('=');
    let json =
        BASE64_URL_SAFE_NO_PAD.decode(header).or_else(|_| BASE64_STANDARD_NO_PAD.decode(header));
    let fields: Value = serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default();
    let mut values = vec![login.clone()];
    for (name, value) in fields.as_object().into_iter().flatten() {
        if !["username", "serveraddress"].contains(&name.to_lowercase().as_str()) {
            values.extend(value.as_str().map(content));
        }
    }
    values
}

fn content(text: &str) -> Content {
    Content::from(text.as_bytes().to_vec())
}
