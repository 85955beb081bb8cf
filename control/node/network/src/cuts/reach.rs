//! The networks, policies and ports of a state's services and containers, as nodes would get them.
use super::records::MemberId;
use crate::{
    ports::{answers_at, on_node},
    services::{http_ports, policy_entry},
    tables::BRIDGE,
};
use ipnetwork::IpNetwork;
use shoal_decisions::network_of;
use shoal_decisions::traffic::Resolver;
use shoal_lb::PolicyEntry;
use shoal_model::{
    ContainerAttachment, MeshPorts, Mode, NodeNetwork, NodeTable, PortAddresses, PublishedPort,
    Service, ServiceOptions, SharedNetwork, State, TableService, all_requests, attachments,
    host_mode_ports, is_guest, is_proxy, node_options,
};
use shoal_policy::Policy;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// Identifies a caller or server in both states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    /// A service or guest, by the hash of its name: a deployment may recreate a service.
    Named(u64),
    Container(MemberId),
    /// The HTTP proxy of any node.
    Proxy,
}

impl Key {
    pub(super) fn of(name: &str) -> Key {
        Key::Named(shoal_lb::id(name))
    }

    pub(super) fn of_attached(attached: &ContainerAttachment) -> Key {
        if is_guest(&attached.container) {
            Key::of(&attached.name)
        } else {
            Key::Container(MemberId::of(&attached.container))
        }
    }

    /// Its id in a [`PolicyEntry`], if a policy can list it.
    pub(super) fn in_policies(self) -> Option<String> {
        match self {
            Key::Named(hash) => Some(hash.to_string()),
            Key::Container(_) | Key::Proxy => None,
        }
    }
}

/// A service, a standalone container or a guest.
pub(super) struct Member {
    pub(super) key: Key,
    pub(super) name: String,
    pub(super) options: ServiceOptions,
    /// Its names in DNS, by network id.
    pub(super) networks: BTreeMap<String, BTreeSet<String>>,
    pub(super) policy: Option<PolicyEntry>,
    pub(super) egress: Option<Policy>,
    pub(super) http_ports: Vec<u16>,
    /// Whether all its networks are internal.
    pub(super) is_confined: bool,
    pub(super) is_on_host: bool,
    /// Whether it has no replica, and no connection starts one.
    pub(super) is_stopped: bool,
    ports: BTreeMap<u16, BTreeSet<OpenPort>>,
    service_id: String,
    /// Its image without a digest, by which a renamed service is recognized.
    image: Option<String>,
    /// The service whose network namespace it shares.
    namespace_owner: Option<Key>,
    /// The ids of its tasks' nodes, if it has host-mode ports.
    nodes: BTreeSet<String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpenPort {
    pub(super) is_host_mode: bool,
    protocol: u8,
    /// `None`: all addresses.
    addresses: Option<BTreeSet<IpNetwork>>,
}

pub(super) struct Reach(BTreeMap<Key, Member>);

impl Reach {
    pub(super) fn of(state: &State) -> Reach {
        let services = state.services.values().map(|service| Member::of_service(state, service));
        let mut members = BTreeMap::from_iter(services.map(|member| (member.key, member)));
        let attached = state.nodes.values().flat_map(|node| &node.attachments);
        for container in attached.filter(|container| !is_proxy(&container.container)) {
            let key = Key::of_attached(container);
            let member = members.entry(key).or_insert_with(|| Member::new(key, &container.name));
            let networks = container.networks.iter().map(|at| at.network_id.clone());
            member.networks.extend(networks.map(|network| (network, BTreeSet::new())));
        }
        let rows = Vec::from_iter(members.values().filter_map(Member::row));
        let table = NodeTable { services: rows.into(), ..NodeTable::default() };
        let resolver = Resolver::new(&table);
        for row in &table.services {
            if let Some(member) = members.get_mut(&Key::of(&row.name)) {
                member.policy =
                    policy_entry(row, resolver.access(row)).filter(|policy| !policy.watches);
                member.http_ports = http_ports(row);
            }
        }
        Reach(members)
    }

    pub(super) fn join_bridge(&mut self, key: Key, name: &str) {
        if matches!(key, Key::Container(_)) {
            let member = self.0.entry(key).or_insert_with(|| Member::new(key, name));
            member.networks.entry(BRIDGE.to_owned()).or_default();
        }
    }

    /// For a service in another one's network namespace, that one.
    pub(super) fn get(&self, key: Key) -> Option<&Member> {
        let member = self.0.get(&key)?;
        member.namespace_owner.and_then(|owner| self.0.get(&owner)).or(Some(member))
    }

    pub(super) fn named(&self, name: &str) -> Option<&Member> {
        self.get(Key::of(name)).or_else(|| self.0.values().find(|member| member.name == name))
    }

    /// The members that may reach less, or be reached by fewer, in another state.
    pub(super) fn narrowed_in(&self, after: &Reach) -> Vec<&Member> {
        let is_kept =
            |member: &Member| after.0.get(&member.key).is_some_and(|next| next.keeps(member));
        self.0.values().filter(|member| !is_kept(member)).collect()
    }

    /// The ids of the watched services among these members and on their networks.
    pub(super) fn watched_near(&self, members: &[&Member]) -> Vec<String> {
        let networks =
            BTreeSet::from_iter(members.iter().flat_map(|member| member.networks.keys()));
        let watched = self.0.values().filter(|member| {
            member.egress.as_ref().is_some_and(|policy| policy.watches)
                && member.networks.keys().any(|network| networks.contains(network))
        });
        watched.map(|member| member.service_id.clone()).collect()
    }

    /// Who makes an earlier caller's calls here. A removed service counts as renamed if exactly one
    /// new service of its stack has its image.
    pub(super) fn caller_after(&self, caller: &Member, before: &Reach) -> Option<&Member> {
        let renamed = || {
            let mut new = self.0.values().filter(|member| {
                member.image == caller.image
                    && member.options.stack == caller.options.stack
                    && !before.0.contains_key(&member.key)
            });
            new.next().xor(new.next())
        };
        // A scheduled service has calls although it has no replica.
        self.get(caller.key).or_else(renamed).filter(|next| !next.is_stopped || caller.is_stopped)
    }

    /// Who gets the calls to an earlier server here: itself, the service whose canary it was, a
    /// member of its group, or a service with one of its aliases.
    pub(super) fn target_after(&self, target: &Member, caller: &Member) -> Option<&Member> {
        let same = self.get(target.key);
        if same.is_some_and(|same| !same.is_stopped) {
            return same;
        }
        let options = &target.options;
        let mut mains = options.canary.iter().flat_map(|canary| options.candidates(&canary.of));
        let names = BTreeSet::from_iter(target.networks.values().flatten());
        let stands_in = |member: &&Member| {
            let is_in_group =
                options.group().is_some() && member.options.group() == options.group();
            !member.is_stopped
                && member.options.stack == options.stack
                && (is_in_group || !member.names_for(caller).is_disjoint(&names))
        };
        let main = mains.find_map(|name| self.get(Key::of(&name)));
        main.or_else(|| self.0.values().find(stands_in)).or(same)
    }

    /// The service behind a published port, whose task runs on `node`.
    pub(super) fn publisher(&self, at: SocketAddr, protocol: u8, node: &str) -> Option<&Member> {
        self.0.values().find(|member| {
            let port = member.port(at, protocol);
            port.is_some_and(|port| !port.is_host_mode || member.nodes.contains(node))
        })
    }

    /// The service of the same stack that has an earlier owner's port here, or else that owner.
    pub(super) fn publisher_after(
        &self,
        owner: &Member,
        at: SocketAddr,
        protocol: u8,
    ) -> Option<&Member> {
        let same = self.get(owner.key);
        let stack = self.0.values().filter(|member| member.options.stack == owner.options.stack);
        same.into_iter().chain(stack).find(|member| member.port(at, protocol).is_some()).or(same)
    }
}

impl Member {
    fn new(key: Key, name: &str) -> Member {
        Member {
            key,
            name: name.to_owned(),
            options: ServiceOptions::default(),
            networks: BTreeMap::new(),
            policy: None,
            egress: None,
            http_ports: Vec::new(),
            is_confined: false,
            is_on_host: false,
            is_stopped: false,
            ports: BTreeMap::new(),
            service_id: String::new(),
            image: None,
            namespace_owner: None,
            nodes: BTreeSet::new(),
        }
    }

    fn of_service(state: &State, service: &Service) -> Member {
        let spec = &service.spec;
        let options = ServiceOptions::from_accepted_labels(&node_options(spec, &[]));
        let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
        let image = container.and_then(|container| container.image.as_ref()?.split('@').next());
        let mut member = Member {
            egress: Policy::from_accepted(|label| spec.labels.as_ref()?.get(label)),
            is_stopped: matches!(Mode::of(spec), Mode::Replicated { replicas: 0 })
                && !options.wakes,
            options,
            service_id: service.id.clone(),
            image: image.map(str::to_owned),
            namespace_owner: SharedNetwork::of_service(spec).map(|shared| Key::of(shared.owner)),
            ..Member::new(Key::of(service.name()), service.name())
        };
        member.add_networks(state, service);
        member.add_ports(state, service);
        member
    }

    fn add_networks(&mut self, state: &State, service: &Service) {
        let attached = attachments(&service.spec);
        let is_on = |network| attached.iter().any(|at| NodeNetwork::of(at) == Some(network));
        self.is_on_host = is_on(NodeNetwork::Host);
        self.is_confined = !self.is_on_host;
        if attached.is_empty() || is_on(NodeNetwork::Bridge) {
            self.networks.insert(BRIDGE.to_owned(), BTreeSet::new());
            self.is_confined = false;
        }
        for attachment in attached {
            let Some(network) = network_of(state, attachment) else { continue };
            let names = attachment.aliases.iter().flatten().chain([&self.name]);
            self.networks.insert(network.id.clone(), names.cloned().collect());
            self.is_confined &= network.spec.internal == Some(true);
        }
    }

    fn add_ports(&mut self, state: &State, service: &Service) {
        let spec = &service.spec;
        // With a rejected label, all ports stay closed.
        let Ok(addresses) = PortAddresses::of(spec) else { return };
        let mut add = |port: PublishedPort, is_host_mode, addresses| {
            let open = OpenPort { is_host_mode, protocol: port.protocol, addresses };
            self.ports.entry(port.published).or_default().insert(open);
        };
        // A new service has no allocation yet, and only that has the assigned numbers.
        let mut given = all_requests(spec);
        given.extend(service.endpoint.iter().flat_map(|endpoint| &endpoint.ports));
        let mesh = MeshPorts::of(spec, &given);
        mesh.open.into_iter().for_each(|port| add(port, false, None));
        for bound in mesh.bound {
            bound.ports.iter().for_each(|port| add(*port, false, Some(bound.addresses.clone())));
        }
        let on_hosts = host_mode_ports(spec);
        on_hosts.iter().for_each(|port| add(*port, true, addresses.at(*port)));
        if !on_hosts.is_empty() {
            let tasks = state.tasks_of_service(&service.id);
            let running = tasks.filter(|task| !task.status.state.is_terminal());
            self.nodes = running.filter_map(|task| task.node_id.clone()).collect();
        }
    }

    fn row(&self) -> Option<TableService> {
        Some(TableService {
            id: self.key.in_policies()?,
            name: self.name.clone(),
            vips: Vec::new(),
            ports: Vec::new(),
            options: self.options.clone(),
            tasks: Vec::new(),
        })
    }

    /// Its published port that responds at a node's address.
    pub(super) fn port(&self, at: SocketAddr, protocol: u8) -> Option<&OpenPort> {
        let responds = |named: &BTreeSet<IpNetwork>| {
            on_node(named, &[at.ip()]).into_iter().any(|bound| answers_at(bound, at.ip()))
        };
        let mut ports = self.ports.get(&at.port())?.iter();
        ports.find(|port| port.protocol == protocol && port.addresses.as_ref().is_none_or(responds))
    }

    /// The names under which a caller finds it.
    pub(super) fn names_for(&self, caller: &Member) -> BTreeSet<&String> {
        let shared = self.networks.iter().filter(|(id, _)| caller.networks.contains_key(*id));
        shared.flat_map(|(_, names)| names).collect()
    }

    /// Whether it certainly admits and reaches everything that an earlier version did.
    fn keeps(&self, earlier: &Member) -> bool {
        let mut networks = earlier.networks.iter();
        let has_same_policy =
            self.policy == earlier.policy && self.options.limited == earlier.options.limited;
        networks.all(|(id, names)| self.networks.get(id).is_some_and(|own| own.is_superset(names)))
            && earlier.ports.iter().all(|(number, port)| self.ports.get(number) == Some(port))
            && (self.policy.is_none() || has_same_policy)
            && (self.options.clients.is_open() || self.options.clients == earlier.options.clients)
            && (self.egress.as_ref().is_none_or(|policy| policy.watches)
                || self.egress == earlier.egress)
            && (!self.is_confined || earlier.is_confined)
            && (!self.is_stopped || earlier.is_stopped)
    }
}
