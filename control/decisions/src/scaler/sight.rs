//! Whether the leader sees all requests of a service. An idle node sends nothing, so silence alone does not
//! tell.
use crate::network_of;
use shoal_labels::name;
use shoal_model::{
    HTTP_PORTS_LABEL, Node, NodeState, Scaling, Service, State, attachments, connections_wait,
    uses_routing_mesh,
};
use std::collections::{BTreeMap, BTreeSet};

/// Where the leader's figures come from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sight {
    /// Ids of the nodes that would report requests if they had any.
    pub reporting: BTreeSet<String>,
    /// Ids of other nodes, whose proxy is down or which drop reports.
    pub incomplete: BTreeSet<String>,
    /// Ids of the services that the HTTP proxy has routes to.
    pub routed: BTreeSet<String>,
}

/// Why requests of a service may be unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Gap {
    /// It has neither HTTP ports nor a route.
    NoProxy,
    /// The node of this name has a session, but its version neither counts requests nor holds them.
    EarlierVersion(String),
    /// The node of this name has no session, and its containers may run.
    NoSession(String),
    /// The node of this name says that it misses requests.
    Incomplete(String),
}

impl Gap {
    /// Whether clients would do better with a task that is always there.
    pub(super) fn loses_requests(&self) -> bool {
        !matches!(self, Gap::NoSession(_))
    }

    /// The cause and the remedy.
    pub(super) fn words(&self) -> (String, &'static str) {
        match self {
            Gap::NoProxy => (
                "no proxy counts its requests".to_owned(),
                concat!(
                    "check that `shoal http routes` has its route, or add the label ",
                    name!(HTTP_PORTS)
                ),
            ),
            Gap::EarlierVersion(node) => {
                (format!("node {node} reports no requests"), "upgrade that node")
            }
            Gap::Incomplete(node) => (
                format!("node {node} does not count all requests"),
                "check why the node's proxy is not running, or reduce the node's load",
            ),
            Gap::NoSession(node) => (
                format!("node {node} may have callers, and does not respond"),
                "start its daemon, or remove the node",
            ),
        }
    }
}

/// The nodes that do not report, and may have callers.
pub(super) struct SilentNodes<'a> {
    state: &'a State,
    sight: &'a Sight,
    /// One for each network that has any, by its id.
    on: BTreeMap<&'a str, &'a Node>,
    /// One of them. Any node may get connections to a published port.
    any: Option<&'a Node>,
}

impl<'a> SilentNodes<'a> {
    pub(super) fn of(state: &'a State, sight: &'a Sight) -> SilentNodes<'a> {
        let ingress = state.ingress().map(|network| &network.id);
        let silent = |node: &&Node| node.is_alive() && !sight.reporting.contains(&node.id);
        let mut on = BTreeMap::new();
        for node in state.nodes.values().filter(silent) {
            let tasks = state.tasks_of_node(&node.id).filter(|t| !t.status.state.is_terminal());
            let of_tasks = tasks.flat_map(|task| task.addresses()).map(|at| &at.network_id);
            // Only proxies call services on `ingress`.
            let of_tasks = of_tasks.filter(|network| Some(*network) != ingress);
            let of_others = (node.attachments.iter())
                .flat_map(|one| one.networks.iter().map(|at| &at.network_id).chain(&one.reaches));
            on.extend(of_tasks.chain(of_others).map(|network| (network.as_str(), node)));
        }
        SilentNodes { state, sight, on, any: state.nodes.values().find(silent) }
    }

    pub(super) fn gap(&self, service: &Service, scaling: &Scaling) -> Option<Gap> {
        let (state, spec) = (self.state, &service.spec);
        let has_ports = spec.labels.as_ref().is_some_and(|all| all.contains_key(HTTP_PORTS_LABEL));
        let is_routed = self.sight.routed.contains(&service.id);
        let counts_connections = scaling.min == 0 && connections_wait(spec);
        let needs_proxy = !counts_connections || scaling.requests.is_some();
        if needs_proxy && !has_ports && !is_routed {
            return Some(Gap::NoProxy);
        }
        let own = attachments(spec).iter().filter_map(|at| network_of(state, at));
        let ingress = state.ingress().filter(|_| is_routed && uses_routing_mesh(spec));
        let node = own.chain(ingress).find_map(|network| self.on.get(network.id.as_str()));
        let entrance = if counts_connections && uses_routing_mesh(spec) { self.any } else { None };
        let node = node.copied().or(entrance)?;
        let name = node.hostname().to_owned();
        Some(match node.status.state {
            _ if self.sight.incomplete.contains(&node.id) => Gap::Incomplete(name),
            NodeState::Ready => Gap::EarlierVersion(name),
            _ => Gap::NoSession(name),
        })
    }
}
