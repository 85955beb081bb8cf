//! `network_mode: service:NAME` and `container:NAME`: the network namespace of another service.

use super::{Condition, Need, OWN, Remarks, Stack, StackError, routes, values::scalar};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use shoal_labels::{NETWORK_OF, NETWORK_WAIT, PLACEMENT_GROUP};
use shoal_model::{NodeNetwork, PlacementGroup, attachments, docker};
use std::collections::BTreeMap;

/// Why a service cannot have the network that it asks for. It must not run outside that network.
#[derive(Debug, thiserror::Error)]
enum SharingError {
    #[error("{0} is not a service of this stack: add it to the file, or enable its profile")]
    Unknown(String),
    #[error("the references form a cycle")]
    Circle,
    #[error("the service cannot have `ports` or `networks` of its own: move them to {0}")]
    OwnNetwork(String),
    #[error("{0} has no network to share: put it on a network with `internal: true`")]
    Isolated(String),
    #[error("a global service needs {0} on each node: set `deploy.mode: global` on both services")]
    NotGlobal(String),
    #[error("{0}")]
    Unreadable(String),
}

/// The keys that matter here. Their forms were checked by the conversion.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Definition {
    network_mode: Value,
    container_name: Value,
    networks: Value,
    ports: Option<Vec<Value>>,
    hostname: Value,
    dns: Value,
}

impl Definition {
    fn has_own_network(&self) -> bool {
        self.ports.as_ref().is_some_and(|ports| !ports.is_empty())
            || ![Value::Null, json!([]), json!({})].contains(&self.networks)
    }
}

struct Definitions<'a> {
    all: BTreeMap<&'a str, Definition>,
    /// The services by the names of their containers.
    containers: BTreeMap<String, &'a str>,
    project: &'a str,
}

/// Gives the converted services the networks that they share, and makes each follow its owner.
pub(super) fn apply(
    services: &Map<String, Value>,
    project: &str,
    stack: &mut Stack,
    needs: &mut BTreeMap<String, Vec<Need>>,
    remarks: &mut Remarks,
) -> Result<(), StackError> {
    let wrong = |name: &str, reason: String| StackError::Service {
        key: format!("{name}.network_mode"),
        reason,
    };
    let mut definitions =
        Definitions { all: BTreeMap::new(), containers: BTreeMap::new(), project };
    for (name, service) in services {
        let definition = Definition::deserialize(service);
        definitions.all.insert(name, definition.map_err(|e| wrong(name, e.to_string()))?);
        for container in definitions.container_names(name) {
            definitions.containers.entry(container).or_insert(name);
        }
    }
    for (name, needs) in needs {
        definitions.join(name, stack, needs, remarks).map_err(|e| wrong(name, e.to_string()))?;
    }
    Ok(())
}

impl Definitions<'_> {
    fn join(
        &self,
        name: &str,
        stack: &mut Stack,
        needs: &mut Vec<Need>,
        remarks: &mut Remarks,
    ) -> Result<(), SharingError> {
        let Some(owner) = self.owner_of(name)? else { return Ok(()) };
        let definition = &self.all[name];
        if definition.has_own_network() {
            return Err(SharingError::OwnNetwork(owner.to_owned()));
        }
        let mut of_owner = typed(&stack.services[owner])?;
        let is_global = |spec| shoal_model::Mode::of(spec).is_global();
        let mut own = typed(&stack.services[name])?;
        if is_global(&own) && !is_global(&of_owner) {
            return Err(SharingError::NotGlobal(owner.to_owned()));
        }
        let is_on = |network: NodeNetwork| {
            NodeNetwork::exclusive(attachments(&of_owner)) == Some(network)
                || self.all[owner].network_mode == network.as_str()
                    && !self.all[owner].has_own_network()
        };
        if is_on(NodeNetwork::None) {
            return Err(SharingError::Isolated(owner.to_owned()));
        }
        let labels = of_owner.labels.as_ref().filter(|_| PlacementGroup::of(&of_owner).is_some());
        let group = labels.map_or(owner, |labels| &labels[PLACEMENT_GROUP]).to_owned();
        let network = if is_on(NodeNetwork::Host) { NodeNetwork::Host } else { NodeNetwork::None };
        for spec in [&mut of_owner, &mut own] {
            spec.labels.get_or_insert_default().insert(PLACEMENT_GROUP.to_owned(), group.clone());
        }
        let template = own.task_template.get_or_insert_default();
        let target = Some(network.as_str().to_owned());
        template.networks =
            Some(vec![docker::NetworkAttachmentConfig { target, ..Default::default() }]);
        if network == NodeNetwork::None {
            name_owner(template.container_spec.get_or_insert_default(), owner, needs);
        }
        stack.services.insert(owner.to_owned(), json!(of_owner));
        stack.services.insert(name.to_owned(), json!(own));
        stack.dropped_by_docker.push(format!("services.{name}.network_mode"));
        if network == NodeNetwork::Host {
            return Ok(());
        }
        needs.retain(|need| need.service != owner);
        needs.push(Need {
            service: owner.to_owned(),
            condition: Condition::Created,
            is_required: true,
            restarts: false,
        });
        let why = format!("the service has the network of {owner}, so set that there");
        for (key, value) in [("hostname", &definition.hostname), ("dns", &definition.dns)] {
            if !value.is_null() {
                remarks.lose(&format!("services.{name}.{key}"), &why);
            }
        }
        let is_routed = own.labels.iter().flatten().any(|(it, _)| shoal_labels::asks_for_route(it));
        if is_routed || routes::copy(&mut own) {
            remarks.lose(&format!("the route in the labels of services.{name}"), &why);
        }
        Ok(())
    }

    /// The service at the end of a chain of `network_mode`. `None` if it has its own network.
    fn owner_of(&self, name: &str) -> Result<Option<&str>, SharingError> {
        let mut owner = None;
        for _ in 0..=self.all.len() {
            let mode = self.all[owner.unwrap_or(name)].network_mode.as_str().unwrap_or_default();
            let Some((kind, target)) = mode.split_once(':') else { return Ok(owner) };
            let found = match kind {
                "service" => self.all.get_key_value(target).map(|(service, _)| *service),
                "container" => self.containers.get(target).copied(),
                _ => None,
            };
            owner = Some(found.ok_or_else(|| SharingError::Unknown(mode.to_owned()))?);
        }
        Err(SharingError::Circle)
    }

    /// The names that the versions of Compose give to a service's container.
    fn container_names(&self, service: &str) -> Vec<String> {
        let project = self.project;
        match scalar(&self.all[service].container_name) {
            Ok(given) if !given.is_empty() => vec![given],
            _ => vec![format!("{project}-{service}-1"), format!("{project}_{service}_1")],
        }
    }
}

/// The node waits for the owner, also after a restart. So both services can be created at once, and
/// the scheduler knows the data of both when it chooses their node.
fn name_owner(container: &mut docker::TaskSpecContainerSpec, owner: &str, needs: &[Need]) {
    let labels = container.labels.get_or_insert_default();
    labels.insert(NETWORK_OF.to_owned(), format!("{OWN}{owner}"));
    if needs.iter().any(|need| need.service == owner && need.condition == Condition::Healthy) {
        labels.insert(NETWORK_WAIT.to_owned(), "healthy".to_owned());
    }
}

fn typed(spec: &Value) -> Result<docker::ServiceSpec, SharingError> {
    super::typed::service(spec).map_err(SharingError::Unreadable)
}
