//! A stack with its name, in the API's types. Deployments work only with this form.

use super::{BindSource, Condition, Intent, NAMESPACE, Need, OWN, Stack, StackError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_labels::NETWORK_OF;
use shoal_model::{docker, gojson};
use std::collections::{BTreeMap, BTreeSet};

/// What a project asks for. The maps have the file's keys, and the specifications have full names.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct TypedStack {
    /// The stack's name.
    pub name: String,
    /// What Compose calls the project. It is the stack's name until the caller sets it.
    pub compose_name: String,
    /// The services of the active profiles.
    pub services: BTreeMap<String, TypedService>,
    /// The keys of all services, each after the services that it needs.
    pub order: Vec<String>,
    /// The keys of the services of other profiles. The caller sets them.
    pub left_out: Vec<String>,
    /// The stack's own networks that a service uses.
    pub networks: BTreeMap<String, docker::NetworkCreateRequest>,
    /// The stack's own configs, with their contents.
    pub configs: BTreeMap<String, docker::ConfigSpec>,
    /// The stack's own secrets. The caller adds their contents.
    pub secrets: BTreeMap<String, docker::SecretSpec>,
    /// All declared volumes, including external and unused ones.
    pub volumes: BTreeMap<String, DeclaredVolume>,
    /// How the source of each bind mount was written, by its absolute path.
    pub bind_sources: BTreeMap<String, BindSource>,
}

/// A service of a [`TypedStack`].
#[derive(Clone, Default, PartialEq, Debug)]
pub struct TypedService {
    /// What the definition means to Swarm. It names secrets and configs without their IDs.
    pub spec: docker::ServiceSpec,
    /// What the definition means to Compose.
    pub intent: Intent,
    /// The services that it waits for.
    pub needs: Vec<Need>,
    /// The TCP ports of its `expose`.
    pub exposed: BTreeSet<u16>,
    /// Whether another service waits for it to complete.
    pub has_to_end: bool,
}

/// An entry of the file's `volumes`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct DeclaredVolume {
    /// The source that its mounts have.
    pub name: String,
    /// Whether the file expects it to exist.
    pub is_external: bool,
    /// Whether its name is the same in every stack and project. Otherwise it is `STACK_KEY`.
    pub has_own_name: bool,
}

impl Stack {
    /// Puts the stack's name in front of its names, and labels what belongs to it.
    pub fn typed(mut self, stack: &str) -> Result<TypedStack, StackError> {
        // A bundle records no order.
        if self.order.is_empty() {
            self.order.extend(self.services.keys().map(|key| (key.clone(), Vec::new())));
        }
        let mut typed = TypedStack {
            name: stack.to_owned(),
            compose_name: stack.to_owned(),
            services: BTreeMap::new(),
            order: self.order.iter().map(|(key, _)| key.clone()).collect(),
            left_out: Vec::new(),
            networks: read_all("networks", &self.networks)?,
            configs: read_all("configs", &self.configs)?,
            secrets: read_all("secrets", &self.secrets)?,
            volumes: self.volumes,
            bind_sources: self.bind_sources,
        };
        let mut needs = BTreeMap::from_iter(self.order);
        let awaited =
            needs.values().flatten().filter(|need| need.condition == Condition::Completed);
        let awaited = BTreeSet::from_iter(awaited.map(|need| need.service.clone()));
        for (key, spec) in read_all("services", &self.services)? {
            let service = TypedService {
                spec,
                intent: self.intents.remove(&key).unwrap_or_default(),
                needs: needs.remove(&key).unwrap_or_default(),
                exposed: self.exposed.remove(&key).unwrap_or_default(),
                has_to_end: awaited.contains(&key),
            };
            typed.services.insert(key, service);
        }
        Namespace(stack).apply(&mut typed);
        Ok(typed)
    }
}

/// Reads requests as the daemon would.
fn read_all<T: DeserializeOwned>(
    part: &str,
    requests: &BTreeMap<String, Value>,
) -> Result<BTreeMap<String, T>, StackError> {
    let read = |(key, request): (&String, &Value)| match gojson::from_value(request) {
        Ok(typed) => Ok((key.clone(), typed)),
        Err(error) => Err(StackError::Object(format!("{part}.{key}: {error}"))),
    };
    requests.iter().map(read).collect()
}

/// The name of a stack.
#[derive(Clone, Copy)]
struct Namespace<'a>(&'a str);

impl Namespace<'_> {
    fn apply(self, stack: &mut TypedStack) {
        for (key, service) in &mut stack.services {
            self.apply_to_service(key, &mut service.spec);
        }
        for network in stack.networks.values_mut() {
            self.qualify(Some(&mut network.name));
            self.label(network.labels.get_or_insert_default());
        }
        for config in stack.configs.values_mut() {
            self.qualify(config.name.as_mut());
            self.label(config.labels.get_or_insert_default());
        }
        for secret in stack.secrets.values_mut() {
            self.qualify(secret.name.as_mut());
            self.label(secret.labels.get_or_insert_default());
        }
        for volume in stack.volumes.values_mut() {
            self.qualify(Some(&mut volume.name));
        }
    }

    fn apply_to_service(self, key: &str, spec: &mut docker::ServiceSpec) {
        spec.name = Some(format!("{}{OWN}{key}", self.0));
        self.label(spec.labels.get_or_insert_default());
        let template = spec.task_template.get_or_insert_default();
        for network in template.networks.iter_mut().chain(&mut spec.networks).flatten() {
            self.qualify(network.target.as_mut());
        }
        let container = template.container_spec.get_or_insert_default();
        let labels = container.labels.get_or_insert_default();
        self.label(labels);
        self.qualify(labels.get_mut(NETWORK_OF));
        for secret in container.secrets.iter_mut().flatten() {
            self.qualify(secret.secret_name.as_mut());
        }
        for config in container.configs.iter_mut().flatten() {
            self.qualify(config.config_name.as_mut());
        }
        for mount in container.mounts.iter_mut().flatten() {
            self.qualify(mount.source.as_mut());
            // Only the stack's own volumes have labels.
            let options = mount.volume_options.as_mut();
            if let Some(labels) = options.and_then(|options| options.labels.as_mut()) {
                self.label(labels);
            }
        }
    }

    fn qualify(self, name: Option<&mut String>) {
        if let Some(name) = name.filter(|name| name.starts_with(OWN)) {
            name.insert_str(0, self.0);
        }
    }

    fn label(self, labels: &mut impl Extend<(String, String)>) {
        labels.extend([(NAMESPACE.to_owned(), self.0.to_owned())]);
    }
}

/// Reads one converted service.
pub(super) fn service(request: &Value) -> Result<docker::ServiceSpec, String> {
    gojson::from_value(request).map_err(|error| error.to_string())
}
