//! Filters: which nodes can take a task, and why others cannot.
use crate::{
    constraints::{Constraint, architecture},
    generic::Generic,
    port_swaps,
    spec::node_local_networks,
};
use shoal_model::{
    Availability, Load, Node, NodeState, Plugin, PluginKind, PortAddresses, Privileges,
    PublishedPort, State, Task,
    bugs::{self, Bug},
    docker, host_mode_ports,
};
use std::{borrow::Cow, fmt, sync::Arc};

mod description;

/// Requirements of one template's tasks.
pub(crate) struct Filters {
    nano_cpus: i64,
    memory_bytes: i64,
    pub(crate) generic: Generic,
    pub(crate) requirements: Arc<NodeRequirements>,
    pub(crate) host_ports: Vec<PublishedPort>,
    pub(crate) host_addresses: Option<Box<str>>,
    max_replicas: Option<u64>,
}

/// Requirements that do not depend on a node's load.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct NodeRequirements {
    plugins: Vec<Plugin>,
    privileges: Privileges,
    /// `None` if one is invalid; then no node satisfies them.
    constraints: Option<Vec<Constraint>>,
    /// Operating system and machine; `None` matches any.
    platforms: Vec<(Option<String>, Option<String>)>,
}

/// Why a node cannot take a task, in the order of the checks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Refusal {
    NotReady,
    Resources,
    Plugin,
    Constraint,
    Platform,
    Privilege,
    HostPort,
    MaxReplicas,
}

impl Filters {
    pub(crate) fn of(state: &State, task: &Task) -> Filters {
        let (nano_cpus, memory_bytes) = task.reservations();
        let placement = task.spec.placement.as_ref();
        let constraints = placement.and_then(|p| p.constraints.as_deref()).unwrap_or_default();
        let max_replicas = placement.and_then(|p| p.max_replicas).filter(|max| *max > 0);
        let service = state.services.get(&task.service_id);
        Filters {
            nano_cpus,
            memory_bytes,
            generic: Generic::of(&task.spec),
            requirements: Arc::new(NodeRequirements {
                plugins: plugins(state, task),
                privileges: Privileges::of(&task.spec).unwrap_or_default(),
                constraints: constraints.iter().map(|c| Constraint::parse(c).ok()).collect(),
                platforms: placement
                    .and_then(|p| p.platforms.as_deref())
                    .map_or_else(Vec::new, platforms),
            }),
            host_ports: service.map(|s| host_mode_ports(&s.spec)).unwrap_or_default(),
            host_addresses: service.and_then(|s| PortAddresses::for_tasks(&s.spec)).map(Box::from),
            max_replicas: max_replicas
                .and_then(|max| u64::try_from(max).ok())
                .filter(|_| !bugs::active(Bug::ForgetMaxReplicas)),
        }
    }

    /// Why the node cannot take the task; `None` if it can. `of_service` returns the number of
    /// tasks of the service on the node.
    pub(crate) fn refusal(
        &self,
        node: &Node,
        load: &Load,
        of_service: impl FnOnce() -> u64,
    ) -> Option<Refusal> {
        if !takes_tasks(node) {
            Some(Refusal::NotReady)
        } else if !self.resources_fit(node, load) {
            Some(Refusal::Resources)
        } else if let Some(refusal) = self.requirements.refusal(node) {
            Some(refusal)
        } else if self.lacks_port(load) {
            Some(Refusal::HostPort)
        } else if self.max_replicas.is_some_and(|max| of_service() >= max) {
            Some(Refusal::MaxReplicas)
        } else {
            None
        }
    }

    /// Whether the node has room for the task. The node must take tasks and satisfy the
    /// [`NodeRequirements`].
    pub(crate) fn has_room(
        &self,
        node: &Node,
        load: &Load,
        of_service: impl FnOnce() -> u64,
    ) -> bool {
        self.resources_fit(node, load)
            && !self.lacks_port(load)
            && self.max_replicas.is_none_or(|max| of_service() < max)
    }

    /// Whether a task on the node has one of the ports. Reads the shorter list: a service may have
    /// thousands, and is compared with every node.
    fn lacks_port(&self, load: &Load) -> bool {
        if self.host_ports.len() <= load.host_ports.len() {
            return self.host_ports.iter().any(|port| is_taken(load, port));
        }
        // The service's ports are sorted.
        load.host_ports.keys().any(|taken| {
            let key = (taken.protocol, taken.port);
            let found = self.host_ports.binary_search_by_key(&key, |p| (p.protocol, p.published));
            found.is_ok_and(|at| is_taken(load, &self.host_ports[at]))
        })
    }

    fn resources_fit(&self, node: &Node, load: &Load) -> bool {
        let cpus = node.description.as_ref().map_or(0, |d| d.nano_cpus);
        let memory = node.description.as_ref().map_or(0, |d| d.memory_bytes);
        // Resources that are not requested do not matter: a node may be overcommitted already.
        let fits = |asked: i64, used: i128, has: i64| {
            asked == 0 || used + i128::from(asked) <= i128::from(has)
        };
        fits(self.nano_cpus, load.nano_cpus, cpus)
            && fits(self.memory_bytes, load.memory_bytes, memory)
            && self.generic.fits(node, load)
    }
}

/// A node's load without the task's predecessor and swapped ports, which are gone before it starts.
pub(crate) fn load_for<'a>(
    state: &State,
    task: &Task,
    node: &Node,
    load: &'a Load,
) -> Cow<'a, Load> {
    let mut load = Cow::Borrowed(load);
    let is_here = |old: &&Task| old.is_wanted() && old.occupied_node() == Some(&node.id);
    if let Some(old) = state.predecessor(task).filter(is_here) {
        load.to_mut().remove(old);
        port_swaps::discount(state, old, load.to_mut());
    }
    load
}

fn is_taken(load: &Load, port: &PublishedPort) -> bool {
    port.taken().is_some_and(|port| load.host_ports.contains_key(&port))
        && !bugs::active(Bug::ShareHostPort)
}

impl NodeRequirements {
    pub(crate) fn refusal(&self, node: &Node) -> Option<Refusal> {
        if !self.plugins_present(node) {
            Some(Refusal::Plugin)
        } else if bugs::active(Bug::SkipConstraints) {
            None
        } else if !self.constraints.as_ref().is_some_and(|all| all.iter().all(|c| c.admits(node))) {
            Some(Refusal::Constraint)
        } else if !matches_platform(&self.platforms, node) {
            Some(Refusal::Platform)
        } else if self.privileges.missing_on(node).is_some() {
            Some(Refusal::Privilege)
        } else {
            None
        }
    }

    /// A node whose stored description lists no drivers is assumed to have all.
    fn plugins_present(&self, node: &Node) -> bool {
        let Some(has) = node.description.as_ref().map(|d| &d.plugins) else { return true };
        has.is_empty() || self.plugins.iter().all(|p| has.contains(p))
    }
}

/// Whether the node has one of the platforms. An empty list matches all nodes.
pub(crate) fn platform_fits(asked: &[docker::Platform], node: &Node) -> bool {
    matches_platform(&platforms(asked), node)
}

fn matches_platform(platforms: &[(Option<String>, Option<String>)], node: &Node) -> bool {
    if platforms.is_empty() {
        return true;
    }
    let Some(has) = node.description.as_ref() else { return false };
    let (os, machine) = (architecture(&has.os), architecture(&has.architecture));
    let is = |asked: &Option<String>, has: &str| asked.as_deref().is_none_or(|a| a == has);
    platforms.iter().any(|(o, m)| is(o, &os) && is(m, &machine))
}

/// CPU (10⁻⁹ cores) and memory (bytes) that a task of the template reserves.
pub(crate) fn reserved(template: Option<&docker::TaskSpec>) -> (i64, i64) {
    let asked = template.and_then(|t| t.resources.as_ref()).and_then(|r| r.reservations.as_ref());
    let of = |value: Option<i64>| value.unwrap_or(0).max(0);
    (of(asked.and_then(|r| r.nano_cpus)), of(asked.and_then(|r| r.memory_bytes)))
}

/// Platforms with normalised names.
fn platforms(all: &[docker::Platform]) -> Vec<(Option<String>, Option<String>)> {
    let word = |text: &Option<String>| text.as_deref().filter(|t| !t.is_empty()).map(architecture);
    all.iter().map(|p| (word(&p.os), word(&p.architecture))).collect()
}

/// Whether the node takes tasks: ready, active, with an overlay address and a supported version.
pub(crate) fn takes_tasks(node: &Node) -> bool {
    node.status.state == NodeState::Ready
        && (node.availability == Availability::Active || bugs::active(Bug::IgnoreDrain))
        && node.overlay.address.is_some()
        && !crate::too_old::is_too_old(node)
}

/// Drivers for the task's networks, volumes and log.
fn plugins(state: &State, task: &Task) -> Vec<Plugin> {
    let mut plugins = Vec::new();
    let mut need = |kind, name: Option<&str>, default: &str| {
        let name = name.filter(|n| !n.is_empty()).unwrap_or(default);
        // Docker's plugins are images, so their names may have a tag.
        let name = name.strip_suffix(":latest").unwrap_or(name);
        if !name.is_empty() {
            plugins.push(Plugin { kind, name: name.to_owned() });
        }
    };
    let of_cluster = task.networks.iter().filter_map(|at| state.networks.get(&at.network_id));
    let node_local = node_local_networks(state, task).map(|(network, _)| network);
    for network in of_cluster.chain(node_local) {
        need(PluginKind::Network, network.spec.driver.as_deref(), "overlay");
    }
    let container = task.spec.container_spec.as_ref();
    for mount in container.and_then(|c| c.mounts.as_deref()).unwrap_or_default() {
        if mount.typ == Some(docker::MountType::VOLUME) {
            let driver = mount.volume_options.as_ref().and_then(|v| v.driver_config.as_ref());
            need(PluginKind::Volume, driver.and_then(|d| d.name.as_deref()), "local");
        }
    }
    // Every daemon has its default log driver. `none` needs no driver.
    let log = task.spec.log_driver.as_ref().and_then(|d| d.name.as_deref());
    need(PluginKind::Log, log.filter(|name| *name != "none"), "");
    plugins
}

/// Number of nodes for each reason.
#[derive(Default)]
pub(crate) struct Refusals([usize; Refusal::ALL.len()]);

impl Refusals {
    pub(crate) fn count(&mut self, refusal: Refusal) {
        self.0[refusal as usize] += 1;
    }

    /// The reason of the nodes that passed the most filters, which need the smallest change.
    pub(crate) fn closest(&self) -> Option<Refusal> {
        Refusal::ALL.into_iter().rev().find(|refusal| self.0[*refusal as usize] > 0)
    }

    /// Docker's message for a task that no node can take.
    pub(crate) fn no_suitable_node(&self) -> String {
        match self.to_string() {
            reasons if reasons.is_empty() => "no suitable node".to_owned(),
            reasons => format!("no suitable node ({reasons})"),
        }
    }
}

/// In order of frequency.
impl fmt::Display for Refusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut counts: Vec<(usize, Refusal)> =
            self.0.into_iter().zip(Refusal::ALL).filter(|(count, _)| *count > 0).collect();
        counts.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        for (n, (count, refusal)) in counts.into_iter().enumerate() {
            write!(f, "{}{}", if n == 0 { "" } else { "; " }, refusal.explain(count))?;
        }
        Ok(())
    }
}

impl Refusal {
    const ALL: [Refusal; 8] = [
        Refusal::NotReady,
        Refusal::Resources,
        Refusal::Plugin,
        Refusal::Constraint,
        Refusal::Platform,
        Refusal::Privilege,
        Refusal::HostPort,
        Refusal::MaxReplicas,
    ];

    /// Swarm's messages.
    fn explain(self, count: usize) -> String {
        let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        match self {
            Refusal::NotReady => format!("{nodes} not available for new tasks"),
            Refusal::Resources => format!("insufficient resources on {nodes}"),
            Refusal::Plugin => format!("missing plugin on {nodes}"),
            Refusal::Constraint => format!("scheduling constraints not satisfied on {nodes}"),
            Refusal::Platform => format!("unsupported platform on {nodes}"),
            Refusal::Privilege => format!("device or privilege missing or not allowed on {nodes}"),
            Refusal::HostPort => format!("host-mode port already in use on {nodes}"),
            Refusal::MaxReplicas => "max replicas per node limit exceed".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
