//! What a manager says about a deployment before anything has changed.
use crate::{DependencySpec, comparable, docker};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The changes that a client wants checked, in the order in which it would make them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Deployment {
    /// New secrets.
    pub secrets: Vec<DependencySpec>,
    /// New configs.
    pub configs: Vec<DependencySpec>,
    /// The names of the services to remove.
    pub removed: Vec<String>,
    /// New networks.
    pub networks: Vec<docker::NetworkCreateRequest>,
    /// Created or updated, by their names. They refer to secrets and configs by name, too.
    pub services: Vec<docker::ServiceSpec>,
    /// Whether the client sends registry credentials.
    pub with_registry_auth: bool,
    /// The `X-Registry-Auth` header for each service, by its name.
    pub logins: BTreeMap<String, String>,
}

/// What a specification would change in its service.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Preview {
    /// The paths of the fields that differ, without their values, which may be passwords.
    pub fields: Vec<String>,
    /// The tasks that would be replaced.
    pub replaces: Replaces,
    /// Whether the registry credentials differ from the stored ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_new_login: bool,
    /// The id of the loaded image that new tasks would run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_image: Option<String>,
    /// The id of the loaded image that the present tasks run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_image: Option<String>,
    /// What the update would say about standbys and backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<String>,
}

/// The tasks that an update replaces.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Replaces {
    /// No task.
    #[default]
    None,
    /// The tasks whose nodes do not fit the new placement.
    Misplaced,
    /// Every task.
    All,
}

/// The image name of a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageInUse {
    /// As the specification has it.
    pub name: String,
    /// The id of the loaded image that the service runs now.
    pub running: Option<String>,
}

/// [`comparable`] for a whole specification, whose update settings have their own defaults.
pub fn comparable_spec(spec: &docker::ServiceSpec) -> Value {
    let mut whole = comparable(json!(spec));
    // A missing block updates one task at a time, but a missing number in a block means all.
    let update = spec.update_config.as_ref().map_or(1, |block| block.parallelism.unwrap_or(0));
    let rollback = spec.rollback_config.as_ref().map_or(1, |block| block.parallelism.unwrap_or(0));
    for (block, parallelism) in [("UpdateConfig", update), ("RollbackConfig", rollback)] {
        let defaults = json!({ "FailureAction": "pause", "Order": "stop-first", "Delay": 0 });
        if let Value::Object(fields) = &mut whole[block] {
            fields.retain(|name, value| defaults[name] != *value);
        }
        whole[block]["Parallelism"] = parallelism.into();
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updating_all_tasks_at_once_differs_from_the_default_however_that_is_spelled() {
        let with = |block: Value| {
            comparable_spec(&serde_json::from_value(json!({ "UpdateConfig": block })).unwrap())
        };
        assert_ne!(with(json!({ "Parallelism": 0 })), with(Value::Null));
        assert_eq!(with(json!({ "Parallelism": 1, "Order": "stop-first" })), with(Value::Null));
    }
}
