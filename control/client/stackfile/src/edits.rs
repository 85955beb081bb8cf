//! Changes of a converted service, by its short name. They keep the API's JSON out of their callers.

use super::Stack;
use serde_json::{Value, json};
use shoal_model::NodeNetwork;

impl Stack {
    /// Sets a label of the service itself, which replaces no task.
    pub fn set_label(&mut self, service: &str, name: &str, value: &str) {
        self.set(service, &["Labels", name], value.into());
    }

    /// Replaces the variables of its containers.
    pub fn set_variables(&mut self, service: &str, env: Vec<String>) {
        self.set(service, &["TaskTemplate", "ContainerSpec", "Env"], env.into());
    }

    /// Sets the counter whose change replaces all tasks.
    pub fn set_force_update(&mut self, service: &str, count: u64) {
        self.set(service, &["TaskTemplate", "ForceUpdate"], count.into());
    }

    pub(super) fn set_container_label(&mut self, service: &str, name: &str, value: &str) {
        self.set(service, &["TaskTemplate", "ContainerSpec", "Labels", name], value.into());
    }

    pub(super) fn set_node_network(&mut self, service: &str, network: NodeNetwork) {
        self.set(service, &["TaskTemplate", "Networks"], json!([{ "Target": network.as_str() }]));
    }

    fn set(&mut self, service: &str, path: &[&str], value: Value) {
        if let Some(spec) = self.services.get_mut(service) {
            *path.iter().fold(spec, |at, step| &mut at[*step]) = value;
        }
    }
}
