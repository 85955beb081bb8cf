//! What routes are made from, copied from the state so that it need not be locked meanwhile. Pure.
use super::containers;
use shoal_decisions::network_of;
use shoal_labels::{ALLOW_FROM, HTTP_ALLOW};
use shoal_model::{
    ALLOW_CLIENTS, DENY_CLIENTS, DependencyKind, Network, OUTSIDE, Service, ServiceOptions, State,
    attachments, docker, option_labels, uses_routing_mesh,
};
use shoal_routes::{
    ContainerHost, HostError, Problem, RouteTable, ServiceLabels, ServiceNetwork, Settings,
    compile_with,
};
use std::collections::BTreeMap;

/// All that routes depend on.
#[derive(Clone, PartialEq)]
pub(super) struct Sources {
    pub(super) settings: Settings,
    services: BTreeMap<String, Labelled>,
    configs: Vec<(String, Option<Vec<u8>>)>,
    hosts: Vec<(ContainerHost, Vec<u8>)>,
    /// Id of that network.
    ingress: String,
}

/// What counts of a service.
#[derive(Clone, PartialEq)]
struct Labelled {
    name: String,
    created: i64,
    labels: BTreeMap<String, String>,
    target_ports: Vec<u16>,
    /// Id, name, whether it is internal, and the service's aliases there.
    networks: Vec<(String, String, bool, Vec<String>)>,
}

impl Sources {
    pub(super) fn of(state: &State, settings: Settings) -> Sources {
        let config = |name: &String| {
            let found = state.dependency_named(DependencyKind::Config, name);
            (name.clone(), found.map(|config| config.content.bytes().to_vec()))
        };
        Sources {
            services: state.services.values().map(|s| (s.id.clone(), labelled(state, s))).collect(),
            configs: settings.configs.iter().map(config).collect(),
            hosts: containers::hosts(state),
            ingress: state.ingress().map(|network| network.id.clone()).unwrap_or_default(),
            settings,
        }
    }

    /// Whether a service is as it was.
    pub(super) fn knows(&self, state: &State, id: &str) -> bool {
        self.services.get(id) == state.services.get(id).map(|s| labelled(state, s)).as_ref()
    }

    /// Whether the single containers and their nodes are as they were.
    pub(super) fn knows_containers(&self, state: &State) -> bool {
        self.hosts == containers::hosts(state)
    }

    pub(super) fn routes(&self) -> RouteTable {
        let services = self.services.iter().map(|(id, service)| service.labels(id));
        let configs = self.configs.iter().map(|(name, content)| (&**name, content.as_deref()));
        let hosts = Vec::from_iter(self.hosts.iter().map(|(host, report)| ContainerHost {
            containers: containers::parse(report),
            ..host.clone()
        }));
        let (services, configs) = (Vec::from_iter(services), Vec::from_iter(configs));
        let mut table = compile_with(&self.settings, &services, &configs, &hosts, &self.ingress);
        let routed = table.networks.keys().filter_map(|id| self.services.get(id));
        let problems: Vec<Problem> = routed.filter_map(policy_problem).collect();
        table.problems.extend(problems);
        table
    }
}

impl Labelled {
    fn labels<'a>(&'a self, id: &'a str) -> ServiceLabels<'a> {
        ServiceLabels {
            id,
            name: &self.name,
            created: self.created,
            labels: self.labels.iter().map(|(key, value)| (&**key, &**value)).collect(),
            target_ports: self.target_ports.clone(),
            networks: Vec::from_iter(self.networks.iter().map(|(id, name, internal, aliases)| {
                let aliases = aliases.iter().map(String::as_str).collect();
                ServiceNetwork { id, name, internal: *internal, aliases }
            })),
        }
    }
}

/// The routes of any state. There are none while the proxy is off.
pub(crate) fn routes_of(state: &State) -> RouteTable {
    match super::stored::settings(state) {
        Some(settings) => Sources::of(state, settings).routes(),
        None => RouteTable::default(),
    }
}

/// Refuses a host of another stack, if hosts are exclusive. `id` is the service's, if it exists.
pub(super) fn check_hosts(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), HostError> {
    let present = id.and_then(|id| state.services.get(id));
    let has_changed = present.is_none_or(|present| present.spec.labels != spec.labels);
    let settings = super::stored::settings(state).filter(Settings::has_exclusive_hosts);
    let Some(settings) = settings.filter(|_| has_changed) else { return Ok(()) };
    let all = Vec::from_iter(state.services.values().map(|one| (&one.id, labelled(state, one))));
    let all = Vec::from_iter(all.iter().map(|(id, one)| one.labels(id)));
    let new = ServiceLabels {
        id: id.unwrap_or_default(),
        name: spec.name.as_deref().unwrap_or_default(),
        created: present.map_or(i64::MAX, |present| present.meta.created.0),
        labels: spec.labels.iter().flatten().map(|(key, value)| (&**key, &**value)).collect(),
        ..ServiceLabels::default()
    };
    shoal_routes::check_hosts(&settings, &all, &new)
}

/// Policies know the proxy as `outside`, and do not know its clients.
fn policy_problem(service: &Labelled) -> Option<Problem> {
    let options = ServiceOptions::from_accepted_labels(&option_labels(&service.labels));
    let what = if !options.admits_outside() {
        format!("its policy keeps the proxy out: add {OUTSIDE} to {ALLOW_FROM}")
    } else if !options.clients.is_open() {
        format!(
            "{ALLOW_CLIENTS} and {DENY_CLIENTS} apply to its published ports, not to its routes: \
             use {HTTP_ALLOW} there"
        )
    } else {
        return None;
    };
    Some(Problem { origin: service.name.clone(), what })
}

fn labelled(state: &State, service: &Service) -> Labelled {
    let spec = &service.spec;
    let on = |network: &Network, aliases: Option<Vec<String>>| {
        let internal = network.spec.internal == Some(true);
        (network.id.clone(), network.name().to_owned(), internal, aliases.unwrap_or_default())
    };
    let own = attachments(spec).iter().filter_map(|attachment| {
        let network = network_of(state, attachment).filter(|network| !network.is_node_local())?;
        Some(on(network, attachment.aliases.clone()))
    });
    let ingress = state.ingress().filter(|_| uses_routing_mesh(spec));
    let ports = spec.endpoint_spec.iter().flat_map(|endpoint| endpoint.ports.iter().flatten());
    let tcp =
        ports.filter(|port| port.protocol != Some(docker::EndpointPortConfigProtocolEnum::UDP));
    Labelled {
        name: service.name().to_owned(),
        created: service.meta.created.0,
        labels: spec.labels.clone().into_iter().flatten().collect(),
        target_ports: tcp.filter_map(|port| port.target_port?.try_into().ok()).collect(),
        networks: own.chain(ingress.map(|ingress| on(ingress, None))).collect(),
    }
}
