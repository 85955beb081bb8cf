//! Status of the services that this node balances, from its table and counters. Pure.
use crate::tables::{Endpoints, NodeLinks, task_states};
use shoal_decisions::traffic::{ServiceStates, TrafficState};
use shoal_judge::Symptom;
use shoal_labels::{
    AFFINITY, AFFINITY_TIMEOUT, ALLOW_FROM, CANARY_HEADER, CANARY_OF, CANARY_WEIGHT, PREFER,
    PREFER_LOCAL, SPILL_AT, TRANSPORT,
};
use shoal_lb::{Counters, PortShares, Protocol, TcpSide, id, verdict_of};
use shoal_model::{
    BackendState, BalancedPort, BalancedResponses, BalancedService, BalancedTask, BalancedTraffic,
    BalancedVip, Balancer, NetAddresses, NodeTable, ServiceOptions, TableService, TableTask,
    Timestamp, Transport, address_before_port,
};
use std::{collections::BTreeMap, net::IpAddr};

/// Tables and counters of the node's load balancer.
pub(crate) struct StatusInput<'a> {
    pub(crate) table: &'a NodeTable,
    pub(crate) node: &'a NodeLinks,
    pub(crate) local: &'a Endpoints,
    pub(crate) hostname: &'a str,
    pub(crate) counters: &'a Counters,
    /// Monotonic time, ns.
    pub(crate) now: u64,
    /// Shares of new clients at published ports.
    pub(crate) shares: &'a PortShares,
    /// Open connections from this node's published ports, by task.
    pub(crate) published: &'a BTreeMap<u64, u64>,
}

/// Number of tasks' shares that are listed for one service. All its ports have the same, so further
/// ones are listed without.
const MAX_SHARES: usize = 10_000;

/// Builds the status of all services.
pub(crate) fn balancer(input: &StatusInput<'_>, time: Timestamp) -> Balancer {
    let of_cluster = input.table.services.iter().filter(|service| !service.is_container());
    let states = task_states(input.table, input.node, input.local);
    let mut services: Vec<_> = of_cluster.map(|s| service(input, s, states.of(s))).collect();
    services.sort_by(|a, b| a.name.cmp(&b.name));
    Balancer {
        time_nano: time,
        node: input.hostname.to_owned(),
        services,
        drops: input.counters.drops.iter().map(|(reason, n)| ((*reason).to_owned(), *n)).collect(),
    }
}

fn service(
    input: &StatusInput<'_>,
    service: &TableService,
    states: ServiceStates<'_, '_>,
) -> BalancedService {
    let network = |id: &str| {
        let found = input.table.networks.get(id);
        found.map_or_else(|| id.to_owned(), |network| network.name.clone())
    };
    let vips = service.vips.iter().flat_map(|vip| {
        let of = network(&vip.network_id);
        addresses(vip).map(move |address| BalancedVip { network: of.clone(), address })
    });
    let names: BTreeMap<u64, &str> =
        service.tasks.iter().map(|task| (id(&task.id), task.name.as_str())).collect();
    let with_shares = MAX_SHARES.div_ceil(service.tasks.len().max(1));
    let ports = service.all_ports().enumerate().filter_map(|(index, port)| {
        let protocol = match port.protocol {
            6 => Protocol::Tcp,
            17 => Protocol::Udp,
            _ => return None,
        };
        let shares = input.shares.get(&(protocol, port.published)).filter(|_| index < with_shares);
        let shares = shares.into_iter().flat_map(|shares| shares.iter());
        let addresses = service.addresses_of(port).into_iter().flatten();
        Some(BalancedPort {
            protocol: protocol.to_string(),
            published: port.published,
            target: port.target,
            addresses: addresses.copied().map(address_before_port).collect(),
            shares: shares.filter_map(|(t, s)| Some((names.get(t)?.to_string(), *s))).collect(),
        })
    });
    // A task without counters is in no map: it is only part of the history.
    let known = |task: &&TableTask| input.counters.backends.contains_key(&id(&task.id));
    let mut backends: Vec<_> =
        service.tasks.iter().filter(known).map(|task| backend(input, states, task)).collect();
    backends.sort_by(|a, b| a.name.cmp(&b.name));
    BalancedService {
        id: service.id.clone(),
        name: service.name.clone(),
        algorithm: service.options.algorithm.as_str().to_owned(),
        options: options(&service.options),
        virtual_ips: vips.collect(),
        ports: ports.collect(),
        backends,
    }
}

/// A service's other options, as the labels that set them.
fn options(options: &ServiceOptions) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let mut label = |name: &str, value: String| drop(labels.insert(name.to_owned(), value));
    if let Some(seconds) = options.affinity {
        label(AFFINITY, "client-ip".to_owned());
        label(AFFINITY_TIMEOUT, format!("{seconds}s"));
    }
    if options.prefer_local {
        label(PREFER_LOCAL, "true".to_owned());
    }
    if let Some(limit) = options.near_limit {
        label(PREFER, "near".to_owned());
        label(SPILL_AT, limit.to_string());
    }
    if let Some(seconds) = options.wait_seconds {
        label(shoal_labels::WAIT, format!("{seconds}s"));
    }
    if let Some(group) = options.group() {
        label(shoal_labels::GROUP, group.to_owned());
    }
    if options.transport == Transport::Direct {
        label(TRANSPORT, "direct".to_owned());
    }
    if let Some(canary) = &options.canary {
        label(CANARY_OF, canary.of.clone());
        label(CANARY_WEIGHT, canary.weight.to_string());
        if let Some((name, value)) = &canary.header {
            label(CANARY_HEADER, format!("{name}={value}"));
        }
    }
    if let Some(allowed) = options.policy() {
        label(ALLOW_FROM, allowed.join(","));
    }
    if options.watches_callers {
        label(shoal_labels::WATCH, "true".to_owned());
    }
    options.requests.iter().for_each(|(name, value)| label(name, value.clone()));
    options.clients.labels().for_each(|(name, clients)| label(name, clients));
    labels
}

/// The numbers of each service's tasks in the order of [`BackendState::ALL`], by the service's name.
pub type BackendCounts = BTreeMap<String, [u64; BackendState::ALL.len()]>;

/// Counts the tasks that [`balancer`] would list.
pub(crate) fn backend_counts(input: &StatusInput<'_>) -> BackendCounts {
    let states = task_states(input.table, input.node, input.local);
    let count = |service: &TableService| {
        let states = states.of(service);
        let all =
            Vec::from_iter(service.tasks.iter().filter_map(|task| standing(input, states, task)));
        let count = |wanted| all.iter().filter(|(state, _)| *state == wanted).count() as u64;
        (service.name.clone(), BackendState::ALL.map(count))
    };
    input.table.services.iter().filter(|service| !service.is_container()).map(count).collect()
}

/// A task's state and its open connections. `None`: it is in no map.
fn standing(
    input: &StatusInput<'_>,
    states: ServiceStates<'_, '_>,
    task: &TableTask,
) -> Option<(BackendState, u64)> {
    let hash = id(&task.id);
    let published = input.published.get(&hash).copied().unwrap_or(0);
    let active = u64::try_from(input.counters.backends.get(&hash)?.active).unwrap_or(0) + published;
    let of_task = input.counters.ejections.range((hash, 0)..=(hash, u16::MAX));
    let ejected = of_task.map(|(_, ejection)| ejection.until).any(|until| until > input.now);
    let verdict = input.counters.verdicts.get(&hash).and_then(|one| verdict_of(one, input.now));
    let ejected = ejected || verdict.is_some_and(|verdict| verdict.symptom != Symptom::Hasty);
    let is_used = states.gets_connections(task);
    let state = match states.state(task) {
        _ if is_used && ejected => BackendState::Ejected,
        _ if is_used => BackendState::Serving,
        TrafficState::Withdrawn => BackendState::Withdrawn,
        TrafficState::Unreachable => BackendState::Ejected,
        _ if active == 0 => BackendState::Out,
        _ => BackendState::Draining,
    };
    Some((state, active))
}

fn backend(
    input: &StatusInput<'_>,
    states: ServiceStates<'_, '_>,
    task: &TableTask,
) -> BalancedTask {
    let hash = id(&task.id);
    let stats = input.counters.backends.get(&hash).copied().unwrap_or_default();
    let tcp = |side| input.counters.tcp.get(&(hash, side)).copied().unwrap_or_default();
    let (client, server) = (tcp(TcpSide::Client), tcp(TcpSide::Server));
    let here = task.node_id == input.node.node_id;
    let peer = input.table.peers.get(&task.node_id);
    let node = if here { input.hostname } else { peer.map_or(&*task.node_id, |p| &p.hostname) };
    let (state, active) = standing(input, states, task).unwrap_or_default();
    let handshakes: u64 = client.handshakes.iter().sum();
    BalancedTask {
        id: task.id.clone(),
        name: task.name.clone(),
        node: node.to_owned(),
        addresses: task.networks.iter().flat_map(addresses).collect(),
        state,
        connections: stats.connections,
        active,
        refused: client.refused,
        unanswered: client.unanswered,
        retransmits: client.retransmits + server.retransmits,
        handshake_seconds: (handshakes > 0)
            .then(|| client.handshake_us as f64 / handshakes as f64 / 1e6),
        traffic: input.counters.traffic.get(&hash).map(|traffic| BalancedTraffic {
            received_bytes: traffic.rx_bytes,
            received_packets: traffic.rx_packets,
            sent_bytes: traffic.tx_bytes,
            sent_packets: traffic.tx_packets,
        }),
        responses: input.counters.responses.get(&hash).map(|stats| BalancedResponses {
            first: stats.first.iter().sum(),
            first_micros: stats.first_us,
            later: stats.later.iter().sum(),
            later_micros: stats.later_us,
            reset: stats.reset,
            closed: stats.closed,
            abandoned: stats.abandoned,
        }),
    }
}

fn addresses(at: &NetAddresses) -> impl Iterator<Item = IpAddr> + use<> {
    [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests::{node, table, task};
    use shoal_decisions::traffic::Silence;

    /// The state of the first task, which has an open connection.
    fn first_state(table: &NodeTable, node: &NodeLinks) -> BackendState {
        let mut counters = Counters::default();
        let stats = shoal_lb::BackendStats { active: 1, ..Default::default() };
        counters.backends.insert(id(&table.services[0].tasks[0].id), stats);
        let input = StatusInput {
            table,
            node,
            local: &Endpoints::new(),
            hostname: "node1",
            counters: &counters,
            now: 0,
            shares: &PortShares::default(),
            published: &BTreeMap::new(),
        };
        let state = balancer(&input, Timestamp(0)).services[0].backends[0].state;
        let counts = BackendState::ALL.map(|counted| u64::from(counted == state));
        assert_eq!(backend_counts(&input)["web"], counts, "the metric agrees");
        state
    }

    #[test]
    fn a_starting_task_counts_as_serving_only_while_its_stack_sends_it_connections() {
        let mut table = table(vec![task("a", "n2", false, 11)]);
        table.services[0].tasks[0].host_names = vec!["a".into()];
        assert_eq!(first_state(&table, &node()), BackendState::Draining);
        table.services[0].options.stack_networks = vec!["app".into()];
        assert_eq!(first_state(&table, &node()), BackendState::Serving);
    }

    #[test]
    fn a_silent_nodes_task_counts_as_ejected_unless_it_is_the_only_one() {
        let mut table = table(vec![task("a", "n2", true, 11)]);
        let mut node = node();
        node.silent.insert("k".into(), Silence::Brief);
        assert_eq!(first_state(&table, &node), BackendState::Serving);
        table.services[0].tasks.push(task("b", "n3", true, 12));
        assert_eq!(first_state(&table, &node), BackendState::Ejected);
    }

    #[test]
    fn options_are_shown_as_the_labels_that_set_them() {
        let asked = [
            ("shoal.lb.affinity", "client-ip"),
            ("shoal.lb.affinity-timeout", "90s"),
            ("shoal.lb.canary-of", "web"),
            ("shoal.lb.canary-weight", "10"),
            ("shoal.lb.prefer-local", "true"),
            ("shoal.lb.transport", "direct"),
            ("shoal.policy.allow-from", "api,outside"),
        ];
        let asked = asked.map(|(label, value)| (label.to_owned(), value.to_owned()));
        let asked = BTreeMap::from(asked);
        assert_eq!(options(&ServiceOptions::parse(&asked).unwrap()), asked);
        assert!(options(&ServiceOptions::default()).is_empty());
    }
}
