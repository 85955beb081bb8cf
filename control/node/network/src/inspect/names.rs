//! Resolves the addresses and ids in the programs' events to services, tasks and nodes. Pure.
use crate::tables::{Endpoints, NodeLinks};
use shoal_dns::RefusedName;
use shoal_lb::{Event, EventHook, EventSource, EventVerdict, id};
use shoal_model::{Flow, FlowEnd, NodeTable, Timestamp, Verdict, exits::Via};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// Names by address, task and network namespace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Names {
    /// Tasks, VIPs and nodes.
    addresses: BTreeMap<IpAddr, FlowEnd>,
    /// Tasks by the hash of their id.
    tasks: BTreeMap<u64, FlowEnd>,
    /// Tasks of this node by the cookie of their network namespace.
    namespaces: BTreeMap<u64, FlowEnd>,
    /// Services by protocol and published port.
    ports: BTreeMap<(u8, u16), String>,
    /// The exits of services, by the services' names.
    exits: BTreeMap<String, NamedExit>,
    /// The node's own addresses.
    own: Vec<IpAddr>,
    hostname: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct NamedExit {
    via: Via,
    hostname: String,
}

impl Names {
    /// Names from a node's table. `hostname` is the node's own.
    pub(crate) fn new(
        table: &NodeTable,
        node: &NodeLinks,
        local: &Endpoints,
        hostname: &str,
    ) -> Names {
        let mut names = Names {
            hostname: hostname.to_owned(),
            own: node.addresses.clone(),
            ..Names::default()
        };
        let node_end = |name: &str| FlowEnd { node: Some(name.to_owned()), ..FlowEnd::default() };
        let mut nodes = BTreeMap::from([(node.node_id.as_str(), hostname)]);
        for peer in &table.peers {
            nodes.insert(&peer.node_id, &peer.hostname);
            for address in [peer.endpoint.ip(), peer.overlay.into()] {
                names.addresses.insert(address, node_end(&peer.hostname));
            }
        }
        for address in node.addresses.iter().copied().chain(table.overlay.map(IpAddr::V4)) {
            names.addresses.insert(address, node_end(hostname));
        }
        for service in &table.services {
            for vip in service.all_vips() {
                let end = FlowEnd { service: Some(service.name.clone()), ..FlowEnd::default() };
                names.add(vip, &end);
            }
            if let Some(exit) = &service.options.exit
                && let Some(hostname) = nodes.get(exit.node_id.as_str())
            {
                let named = NamedExit { via: exit.via.clone(), hostname: (*hostname).to_owned() };
                names.exits.insert(service.name.clone(), named);
            }
            for port in service.all_ports() {
                names.ports.insert((port.protocol, port.published), service.name.clone());
            }
            for task in &service.tasks {
                let end = FlowEnd {
                    service: Some(service.name.clone()),
                    task: Some(task.name.clone()),
                    node: nodes.get(task.node_id.as_str()).map(|name| (*name).to_owned()),
                    ..FlowEnd::default()
                };
                task.networks.iter().for_each(|at| names.add(at, &end));
                if let Some(endpoint) = local.get(&task.id) {
                    names.namespaces.insert(endpoint.netns_cookie, end.clone());
                }
                names.tasks.insert(id(&task.id), end);
            }
        }
        names
    }

    fn add(&mut self, at: &shoal_model::NetAddresses, end: &FlowEnd) {
        for address in [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)].into_iter().flatten() {
            self.addresses.insert(address, end.clone());
        }
    }

    /// Converts an event that happened at `time`.
    pub(crate) fn flow(&self, event: &Event, time: Timestamp) -> Flow {
        let source = match event.source {
            None => FlowEnd::default(),
            Some(EventSource::Address(address)) => self.end(address),
            // A process of the host has only the node's name.
            Some(EventSource::Namespace(cookie)) => {
                let host = || FlowEnd { node: Some(self.hostname.clone()), ..FlowEnd::default() };
                self.namespaces.get(&cookie).cloned().unwrap_or_else(host)
            }
        };
        let mut destination =
            event.destination.map(|address| self.end(address)).unwrap_or_default();
        if let Some(address) = event.destination.filter(|address| self.own.contains(&address.ip()))
        {
            destination.service = self.ports.get(&(event.protocol, address.port())).cloned();
        }
        Flow {
            time_nano: time,
            verdict: verdict(event.verdict),
            reason: event.reason.map(str::to_owned),
            hook: hook(event.hook).to_owned(),
            protocol: protocol(event.protocol),
            exit: self.exit(&source, &destination),
            source,
            destination,
            backend: event.task.map(|task| self.tasks.get(&task).cloned().unwrap_or_default()),
        }
    }

    /// The node through which a flow leaves, if it is a task's to a destination that takes an exit.
    fn exit(&self, source: &FlowEnd, destination: &FlowEnd) -> Option<String> {
        let exit = self.exits.get(source.service.as_ref()?)?;
        let address = destination.address.filter(|address| !self.own.contains(address))?;
        (destination.service.is_none() && exit.via.covers(address)).then(|| exit.hostname.clone())
    }

    /// Converts a query that a name server has refused at `time`.
    pub(crate) fn refused_query(&self, query: &RefusedName, time: Timestamp) -> Flow {
        Flow {
            time_nano: time,
            verdict: Verdict::Refused,
            reason: Some(query.reason.as_str().to_owned()),
            hook: "resolver".to_owned(),
            protocol: "dns".to_owned(),
            exit: None,
            source: self.tasks.get(&id(&query.task)).cloned().unwrap_or_default(),
            destination: FlowEnd { name: Some(query.name.clone()), ..FlowEnd::default() },
            backend: None,
        }
    }

    /// Address and name of one end.
    pub(crate) fn end(&self, address: SocketAddr) -> FlowEnd {
        let known = self.addresses.get(&address.ip()).cloned().unwrap_or_default();
        FlowEnd { address: Some(address.ip()), port: address.port(), ..known }
    }
}

impl Names {
    /// A task's name, by its id.
    pub(crate) fn task(&self, task: &str) -> Option<String> {
        self.tasks.get(&id(task))?.task.clone()
    }
}

fn verdict(verdict: EventVerdict) -> Verdict {
    match verdict {
        EventVerdict::Forwarded => Verdict::Forwarded,
        EventVerdict::Dropped => Verdict::Dropped,
        EventVerdict::Refused => Verdict::Refused,
        EventVerdict::Retried => Verdict::Retried,
        EventVerdict::Ejected => Verdict::Ejected,
    }
}

fn hook(place: EventHook) -> &'static str {
    match place {
        EventHook::Socket => "socket",
        EventHook::Container => "container",
        EventHook::Overlay => "overlay",
        EventHook::Uplink => "uplink",
    }
}

/// Name of an IP protocol, or its number (IANA, "Protocol Numbers").
fn protocol(number: u8) -> String {
    match number {
        0 => "unknown".to_owned(),
        1 => "icmp".to_owned(),
        6 => "tcp".to_owned(),
        17 => "udp".to_owned(),
        58 => "icmpv6".to_owned(),
        132 => "sctp".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::LocalEndpoint;
    use shoal_model::{NetAddresses, PublishedPort, TableService, TableTask};
    use std::time::Duration;

    fn at(host: u8) -> NetAddresses {
        NetAddresses {
            network_id: "app".into(),
            v4: [10, 0, 1, host].into(),
            v6: None,
            aliases: Vec::new(),
        }
    }

    fn names() -> Names {
        let task = |id: &str, host: u8| TableTask {
            id: id.into(),
            name: format!("web.1.{id}"),
            host_names: Vec::new(),
            slot: 1,
            node_id: "here".into(),
            serving: true,
            ended: false,
            admission: Default::default(),
            networks: vec![at(host)],
        };
        let service = TableService {
            options: Default::default(),
            id: "s".into(),
            name: "web".into(),
            vips: vec![at(2)],
            ports: vec![PublishedPort { protocol: 6, published: 8080, target: 80 }],
            tasks: vec![task("a", 3)],
        };
        let table = NodeTable { services: vec![service].into(), ..NodeTable::default() };
        let node = NodeLinks {
            node_id: "here".into(),
            addresses: vec!["192.0.2.1".parse().unwrap()],
            ..NodeLinks::default()
        };
        let endpoint = LocalEndpoint {
            mtu: 1_420,
            max_mtu: None,
            ports: vec![],
            outside: vec![],
            attachments: None,
            netns: "/x".into(),
            netns_cookie: 77,
            host_ifname: "v".into(),
            ifindex: 1,
            mac: [0; 6],
            host_mac: [0; 6],
            networks: vec![at(3)],
            resolvers: vec![],
            serving: true,
            container: None,
            children: vec![],
        };
        Names::new(&table, &node, &Endpoints::from([("a".into(), endpoint)]), "alpha")
    }

    fn event(source: EventSource, destination: &str) -> Event {
        Event {
            time: Duration::ZERO,
            verdict: EventVerdict::Forwarded,
            reason: None,
            hook: EventHook::Socket,
            task: Some(id("a")),
            source: Some(source),
            destination: Some(destination.parse().unwrap()),
            protocol: 6,
        }
    }

    #[test]
    fn a_socket_is_named_by_its_container_and_a_vip_by_its_service() {
        let flow = names().flow(&event(EventSource::Namespace(77), "10.0.1.2:80"), Timestamp(1));
        assert_eq!(flow.source.task.as_deref(), Some("web.1.a"));
        assert_eq!(flow.destination.service.as_deref(), Some("web"));
        assert_eq!(flow.destination.task, None);
        let backend = flow.backend.unwrap();
        assert_eq!(
            (backend.task.as_deref(), backend.node.as_deref()),
            (Some("web.1.a"), Some("alpha"))
        );
    }

    #[test]
    fn a_published_port_is_named_by_its_service() {
        let client = EventSource::Address("198.51.100.7:999".parse().unwrap());
        let flow = names().flow(&event(client, "192.0.2.1:8080"), Timestamp(1));
        assert_eq!(flow.destination.service.as_deref(), Some("web"));
        assert_eq!(flow.destination.node.as_deref(), Some("alpha"));
        assert_eq!(flow.source.service, None);
        let other = names().flow(&event(client, "192.0.2.1:22"), Timestamp(1));
        assert_eq!(other.destination.service, None);
    }
}
