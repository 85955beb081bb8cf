//! Whose an object is: it belongs to the stack in its label, and without that label to the stack with
//! whose name and an underscore its own name begins.
use shoal_model::{Dependency, Network, Service, State, Task, access::Permit, docker};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

/// The label that `stack deploy` gives to all objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
pub(crate) const ALL_STACKS: &str = "*";

/// The part of a cluster that a viewer or deployer has.
pub struct Scope<'a> {
    pub(crate) state: &'a State,
    pub(crate) permit: &'a Permit,
    others: OnceCell<BTreeSet<&'a str>>,
    pub(crate) grants: OnceCell<BTreeMap<&'a str, Vec<docker::Mount>>>,
}

/// Whether a name begins with a stack's and an underscore.
pub(crate) fn is_below(stack: &str, name: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

pub(crate) fn name_of(spec: &docker::ServiceSpec) -> &str {
    spec.name.as_deref().unwrap_or_default()
}

pub(crate) fn label_of(spec: &docker::ServiceSpec) -> Option<&str> {
    spec.labels.as_ref()?.get(STACK_LABEL).map(String::as_str)
}

pub(crate) fn container_of(spec: &docker::ServiceSpec) -> Option<&docker::TaskSpecContainerSpec> {
    spec.task_template.as_ref()?.container_spec.as_ref()
}

pub(crate) fn stacks_of_services(state: &State) -> BTreeSet<&str> {
    state.services.values().filter_map(|service| label_of(&service.spec)).collect()
}

impl<'a> Scope<'a> {
    /// The scope of a token in this state.
    pub fn new(state: &'a State, permit: &'a Permit) -> Scope<'a> {
        Scope { state, permit, others: OnceCell::new(), grants: OnceCell::new() }
    }

    /// The stacks that have services, and are not the token's.
    pub(crate) fn others(&self) -> &BTreeSet<&'a str> {
        self.others.get_or_init(|| {
            let mut all = stacks_of_services(self.state);
            all.retain(|stack| !self.permit.stacks.iter().any(|own| own == stack));
            all
        })
    }

    /// The token's stack that has an object with this name and this value of the stack's label.
    pub(crate) fn stack_of(&self, name: &str, label: Option<&str>) -> Option<&'a str> {
        let mut stacks = self.permit.stacks.iter().map(String::as_str);
        stacks.find(|stack| match label {
            _ if *stack == ALL_STACKS => true,
            Some(label) => label == *stack,
            // A stack such as `shop_eu` may have been deployed after the token for `shop` was made.
            None => is_below(stack, name) && !self.others().iter().any(|it| is_below(it, name)),
        })
    }

    /// Whether it has an object with this name and this value of the stack's label.
    pub fn has(&self, name: &str, label: Option<&str>) -> bool {
        self.stack_of(name, label).is_some()
    }

    /// Whether the token is for all stacks.
    pub fn has_all_stacks(&self) -> bool {
        self.permit.stacks.iter().any(|stack| stack == ALL_STACKS)
    }

    /// Whether it has a service.
    pub fn has_service(&self, service: &Service) -> bool {
        self.has(service.name(), label_of(&service.spec))
    }

    /// The same by the name, also for a service that was removed.
    pub fn has_service_named(&self, name: &str) -> bool {
        match self.state.service_named(name) {
            Some(service) => self.has_service(service),
            None => self.has(name, None),
        }
    }

    /// Whether it has a task, also of a service that was removed.
    pub fn has_task(&self, task: &Task) -> bool {
        if let Some(service) = self.state.services.get(&task.service_id) {
            return self.has_service(service);
        }
        let labels = task.spec.container_spec.as_ref().and_then(|it| it.labels.as_ref());
        self.has(&task.name, labels.and_then(|all| all.get(STACK_LABEL)).map(String::as_str))
    }

    /// Whether it has a secret or config.
    pub fn has_dependency(&self, one: &Dependency) -> bool {
        !one.is_hidden() && self.has(&one.name, one.labels.get(STACK_LABEL).map(String::as_str))
    }

    /// Whether it has a network.
    pub fn has_network(&self, network: &Network) -> bool {
        let label = network.spec.labels.as_ref().and_then(|all| all.get(STACK_LABEL));
        self.has(network.name(), label.map(String::as_str))
    }

    /// Whether its services may join a network of others with this name.
    pub fn shares_network(&self, name: &str) -> bool {
        self.permit.networks.iter().any(|shared| shared == name)
    }

    /// The services that it does not have.
    pub(crate) fn foreign_services(&self) -> impl Iterator<Item = &'a Service> {
        self.state.services.values().filter(|service| !self.has_service(service))
    }
}
