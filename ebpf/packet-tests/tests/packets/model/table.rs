//! Random tables over few addresses, so that packets match them often.
use shoal_lb::{
    Address, Algorithm, AllowedPort, BackendEntry, CanaryEntry, EgressInterfaceEntry, EgressPolicy,
    EgressTable, Endpoint, EndpointEntry, Exit, ExitCaller, ExitTable, IngressTaskEntry, LbTable,
    LocalVeth, MasqueradeSettings, NodeSettings, PolicyEntry, PortEntry, Protocol, ServiceEntry,
    VipEntry, exit_way,
};
use shoal_packet_tests::{Family, host_mac, local_mac};
use std::net::IpAddr;

/// Networks in the order of [`address`].
pub(crate) const NETWORKS: [&str; 3] = ["ingress", "app", "db"];
/// Tasks by host number: 2 and 3 in container A, 4 in B, 5 and 6 on node 202, 7 on node 203.
pub(crate) const TASKS: std::ops::RangeInclusive<u8> = 2..=7;
/// Nodes' host numbers in the ingress network; the first is this one.
pub(crate) const NODES: [u8; 3] = [201, 202, 203];
pub(crate) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
/// Smaller than the overlay's MTU, so that the uplink limits packets and segment sizes.
pub(crate) const UPLINK_MTU: usize = 1_300;
/// The host's resolver, at a link-local address.
pub(crate) const RESOLVER: [u8; 4] = [169, 254, 77, 7];

/// An address in a network.
pub(crate) fn address(family: Family, network: usize, host: u8) -> IpAddr {
    match network {
        0 => family.ingress(host),
        1 => family.app(host),
        _ => family.db(host),
    }
}

/// The random properties of a table.
#[derive(Clone, Debug)]
pub(crate) struct RandomTable {
    /// Tasks attached to each network.
    pub(crate) attached: [Vec<u8>; 3],
    /// Backends of the VIPs: two of `app`, one of `db`, each of both families.
    pub(crate) vips: [Vec<u8>; 3],
    /// Tasks behind 8080/tcp, 8081/tcp, 8053/udp; `None`: not published.
    pub(crate) ports: Vec<Option<Vec<u8>>>,
    /// Whether the node has its second address outside.
    pub(crate) second_address: bool,
    /// Whether containers may leave the cluster.
    pub(crate) open: bool,
    /// Options of each of [`SERVICES`].
    pub(crate) options: [Options; 3],
}

/// Options of a service.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) algorithm: Algorithm,
    pub(crate) affinity: bool,
    pub(crate) prefer_local: bool,
    /// Services that may connect, and whether clients outside may; `None`: all may.
    pub(crate) policy: Option<(Vec<usize>, bool)>,
    /// Whether it has a list of destinations.
    pub(crate) has_destinations: bool,
    /// Whether it is watched, as far as it has a policy or such a list.
    pub(crate) watches: bool,
    /// Whether its connections wait for [`WAIT_SECONDS`].
    pub(crate) waits: bool,
    pub(crate) exit: Option<ExitOption>,
}

/// Where a service's outbound traffic leaves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExitOption {
    /// One of [`NODES`]. `None`: no node is the exit.
    pub(crate) node: Option<u8>,
    pub(crate) is_silent: bool,
    /// Whether the source must be the second IPv4 address of this node.
    pub(crate) is_floating: bool,
    /// Whether only host 9 outside is reached through it.
    pub(crate) has_prefixes: bool,
}

pub(crate) const WAIT_SECONDS: u8 = 120;

/// Task `n` belongs to the service at `n % 3`.
pub(crate) const SERVICES: [&str; 3] = ["web", "api", "dns"];

/// Index of the host veth, which does not exist: no packet is really sent there.
const HOST_VETH: u32 = 999;
/// First source port and number of ports: so few that flows collide.
const MASQUERADE_PORTS: (u16, u16) = (20_000, 12);

/// Network, host number and service of each VIP.
pub(crate) const VIPS: [(usize, u8, &str); 3] = [(1, 100, "web"), (1, 101, "api"), (2, 100, "web")];
pub(crate) const PORTS: [(Protocol, u16, u16, &str); 3] = [
    (Protocol::Tcp, 8_080, 80, "web"),
    (Protocol::Tcp, 8_081, 8_081, "api"),
    (Protocol::Udp, 8_053, 53, "dns"),
];

/// Interfaces of the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Links {
    /// Host's ends of the containers' veth pairs.
    pub(crate) containers: [u32; 2],
    pub(crate) uplink: u32,
    pub(crate) tunnel: u32,
}

fn id(task: u8) -> String {
    format!("t{task}")
}

/// Host number of the node a task runs on.
fn node_of(task: u8) -> u8 {
    match task {
        ..=4 => NODES[0],
        5 | 6 => NODES[1],
        _ => NODES[2],
    }
}

fn overlay(node: u8) -> std::net::Ipv4Addr {
    match Family::V4.ingress(node) {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => unreachable!("an IPv4 address"),
    }
}

impl RandomTable {
    fn services(&self) -> Vec<ServiceEntry> {
        let has_policy = self.options.iter().any(|options| options.policy.is_some());
        let entries = self.options.iter().enumerate().map(|(index, options)| {
            let own = TASKS.filter(|task| usize::from(*task) % 3 == index).map(id);
            let policy = options.policy.as_ref().map(|(from, outside)| PolicyEntry {
                services: from.iter().map(|from| SERVICES[*from].into()).collect(),
                outside: *outside,
                watches: options.watches,
                ports: [(0, false), (1, true)]
                    .map(|(of, by_proxy)| AllowedPort {
                        from: SERVICES[of].into(),
                        port: 80,
                        by_proxy,
                    })
                    .into(),
            });
            // With another algorithm the share is drawn from too many numbers to try them all.
            let canary =
                (index == 0 && options.algorithm == Algorithm::Hash).then(|| CanaryEntry {
                    service: SERVICES[1].into(),
                    weight: 40,
                    ingress_tasks: self.attached[0]
                        .iter()
                        .filter(|task| *task % 3 == 1)
                        .map(|task| u32::from(*task))
                        .collect(),
                });
            ServiceEntry {
                canaries: canary.into_iter().collect(),
                tasks: if has_policy { own.collect() } else { vec![] },
                algorithm: options.algorithm,
                affinity: if options.affinity { 60 } else { 0 },
                prefer_local: options.prefer_local,
                wait_seconds: if options.waits { WAIT_SECONDS } else { 0 },
                preferred: Default::default(),
                policy,
                ..ServiceEntry::plain(SERVICES[index])
            }
        });
        entries
            .filter(|entry| has_policy || entry.has_options() || entry.wait_seconds != 0)
            .collect()
    }

    fn masquerade(uplink: u32) -> MasqueradeSettings {
        let interface =
            |ifindex, address| EgressInterfaceEntry { ifindex, address, ethernet: true };
        let host_veth = ["169.254.83.104", "fe80::5368"].map(|a| a.parse().expect("an address"));
        let uplinks = FAMILIES.iter().map(|family| interface(uplink, family.outside(1)));
        MasqueradeSettings {
            host_veth_ifindex: HOST_VETH,
            first_port: MASQUERADE_PORTS.0,
            ports: MASQUERADE_PORTS.1,
            egress_interfaces: uplinks
                .chain(host_veth.map(|address| interface(HOST_VETH, address)))
                .collect(),
            mtus: [(uplink, UPLINK_MTU as u32)].into(),
            forbids_link_local: true,
            resolvers: vec![RESOLVER.into()],
            behind_gateways: FAMILIES.map(|family| family.outside(1)).to_vec(),
            ..MasqueradeSettings::default()
        }
    }

    /// The containers' policies. Container A has that of its first task.
    pub(crate) fn egress(&self, links: &Links) -> EgressTable {
        let mut table = EgressTable::default();
        for (ifindex, task) in links.containers.into_iter().zip([2, 4]) {
            let options = &self.options[usize::from(task) % 3];
            let service = shoal_lb::id(SERVICES[usize::from(task) % 3]);
            let (task, watches) = (shoal_lb::id(&id(task)), options.watches.into());
            let policy = EgressPolicy { service, task, list: 0, watches };
            table.containers.insert(ifindex, options.has_destinations.then_some(policy));
            table.watched.insert(service, options.watches);
            for family in FAMILIES {
                table.allow(service, (family.outside(0), family.bits()), 8_080);
            }
        }
        table.exits = self.exits();
        table
    }

    fn exits(&self) -> ExitTable {
        let mut table = ExitTable::default();
        let listed = FAMILIES.map(|family| family.outside(9));
        let listed = listed.map(|host| (host, if host.is_ipv4() { 32 } else { 128 }));
        let of_node = |node| Address::from(Family::V4.ingress(node));
        for task in TASKS {
            let hash = shoal_lb::id(&id(task));
            let is_local = node_of(task) == NODES[0];
            table.tasks.extend(is_local.then_some((hash, None)));
            let Some(exit) = self.options[usize::from(task) % 3].exit else { continue };
            let prefixes = table.add_prefixes(if exit.has_prefixes { &listed } else { &[] });
            let source =
                if exit.is_floating { Family::V4.outside(2).into() } else { Address::NONE };
            let way = match exit.node {
                None => exit_way::CLOSED,
                Some(node) if node == NODES[0] => exit_way::HERE,
                Some(_) if exit.is_silent => exit_way::SILENT,
                Some(_) => exit_way::REMOTE,
            };
            let key = u32::from(task);
            if is_local {
                let node = exit.node.map_or(Address::NONE, of_node);
                table.tasks.insert(
                    hash,
                    Some(Exit { node, source, prefixes, key, way, ..Exit::default() }),
                );
            } else if way == exit_way::HERE {
                let sender = Endpoint { task: hash, ..Endpoint::default() };
                table.callers.insert(
                    key,
                    ExitCaller { sender, node: of_node(node_of(task)), source, prefixes },
                );
            }
        }
        table
    }

    /// The table as the daemon gets it.
    pub(crate) fn table(&self, links: &Links) -> LbTable {
        let local = |task: u8| {
            let ifindex = links.containers[usize::from(task == 4)];
            let (mac, host_mac) = (local_mac(ifindex), host_mac(ifindex));
            (node_of(task) == NODES[0]).then_some(LocalVeth {
                ifindex,
                mac,
                host_mac,
                outbound: self.open,
                host_route: task == 3,
            })
        };
        let mut table = LbTable {
            node: NodeSettings {
                overlay: Some(overlay(NODES[0])),
                overlay_ifindex: links.tunnel,
                control_ifindex: 0,
                uplink_ifindex: links.uplink,
                overlay_mtu: 1_420,
                label_key: 0,
                addresses: FAMILIES
                    .iter()
                    .flat_map(|f| (1..=1 + u8::from(self.second_address)).map(|n| f.outside(n)))
                    .collect(),
                masquerade: Some(RandomTable::masquerade(links.uplink)),
            },
            services: self.services(),
            subnets: FAMILIES
                .iter()
                .flat_map(|f| (0..3).map(|network| (address(*f, network, 0), f.bits())))
                .collect(),
            ..LbTable::default()
        };
        for host in NODES {
            let address = Family::V4.ingress(host);
            let network = NETWORKS[0].into();
            table.endpoints.push(EndpointEntry { address, network, task: None, local: None });
        }
        for (index, tasks) in self.attached.iter().enumerate() {
            for (family, task) in FAMILIES.iter().flat_map(|f| tasks.iter().map(move |t| (*f, *t)))
            {
                table.endpoints.push(EndpointEntry {
                    address: address(family, index, task),
                    network: NETWORKS[index].into(),
                    task: Some(id(task)),
                    local: local(task),
                });
            }
        }
        for ((network, host, service), tasks) in VIPS.iter().zip(&self.vips) {
            for family in FAMILIES {
                let serving = tasks.iter().filter(|task| self.attached[*network].contains(task));
                table.vips.push(VipEntry {
                    service: (*service).into(),
                    network: NETWORKS[*network].into(),
                    address: address(family, *network, *host),
                    backends: serving
                        .map(|task| BackendEntry {
                            task: id(*task),
                            address: address(family, *network, *task),
                        })
                        .collect(),
                });
            }
        }
        for task in &self.attached[0] {
            let IpAddr::V6(v6) = Family::V6.ingress(*task) else { unreachable!("as above") };
            table.ingress_tasks.push(IngressTaskEntry {
                key: u32::from(*task),
                task: id(*task),
                node: (node_of(*task) != NODES[0]).then(|| overlay(node_of(*task))),
                v4: overlay(*task),
                // One task has no IPv6 address there.
                v6: (*task != 6).then_some(v6),
            });
        }
        for ((protocol, published, target, service), tasks) in PORTS.iter().zip(&self.ports) {
            let Some(tasks) = tasks else { continue };
            let serving = tasks.iter().filter(|task| self.attached[0].contains(task));
            table.ports.push(PortEntry {
                protocol: *protocol,
                published: *published,
                // Every other port answers at one address, and over IPv6 only for other nodes.
                addresses: (tasks.len() % 2 == 1).then(|| [Family::V4.outside(1)].into()),
                target: *target,
                service: (*service).into(),
                tasks: serving.map(|task| u32::from(*task)).collect(),
            });
        }
        table
    }
}
