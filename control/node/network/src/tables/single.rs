//! Single containers, which a client has created on this node: their addresses, and what they add
//! to the manager's table. Pure.
mod link_local;
mod record;

use super::{BRIDGE, Endpoints, LocalEndpoint, subnets};
use crate::{Endpoint, EndpointNetwork, NetworkDefinition, NetworkDriver, NetworkRequest};
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
pub(crate) use link_local::link_local_endpoints;
pub(crate) use record::{CONTAINER_IFNAME, ChildInterface, SPARE_IFNAME, SingleContainer};
use shoal_common::short_id;
use shoal_links::Attachment;
use shoal_model::{NetAddresses, NodeTable, ServiceOptions, TableNetwork, TableService, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// The id of a network in tables and records. The node's own bridge has a fixed one, because tasks
/// are on it, too.
pub(crate) fn network_key(network: &NetworkDefinition) -> &str {
    match is_bridge(network) {
        true => BRIDGE,
        false => &network.id,
    }
}

/// Whether this is the node's own bridge, the default network.
pub(crate) fn is_bridge(network: &NetworkDefinition) -> bool {
    network.driver == NetworkDriver::Bridge && network.name == BRIDGE
}

/// Chooses the addresses of a container on one of this node's networks: the requested ones, else
/// the lowest free ones.
///
/// # Errors
/// When an address is taken or not in the network, or none is left, in Docker's words.
pub(crate) fn assign(
    request: &NetworkRequest,
    taken: &BTreeSet<IpAddr>,
) -> Result<NetAddresses, String> {
    let network = &request.network;
    let v4 = match request.v4 {
        Some(address) => {
            fixed(address.into(), network.subnet.into(), network, taken).map(|()| address)?
        }
        None => free_v4(network, taken).ok_or_else(|| none_left("IPv4", network))?,
    };
    let v6 = match (request.v6, network.subnet6) {
        _ if request.without_v6 => None,
        (None, None) => None,
        (Some(address), None) => return Err(outside(address.into())),
        (Some(address), Some(subnet)) => {
            Some(fixed(address.into(), subnet.into(), network, taken).map(|()| address)?)
        }
        (None, Some(subnet)) => {
            Some(free_v6(network, subnet, taken).ok_or_else(|| none_left("IPv6", network))?)
        }
    };
    let network_id = network_key(network).to_owned();
    Ok(NetAddresses { network_id, v4, v6, aliases: request.aliases.clone() })
}

fn none_left(family: &str, network: &NetworkDefinition) -> String {
    let NetworkDefinition { name, id, .. } = network;
    format!("no available {family} addresses on this network's address pools: {name} ({id})")
}

fn outside(address: IpAddr) -> String {
    format!("no configured subnet contains IP address {address}")
}

/// Whether an address is the gateway's, or was set apart when the network was created.
fn is_reserved(network: &NetworkDefinition, address: IpAddr) -> bool {
    address == network.gateway()
        || network.gateway6().is_some_and(|gateway| address == gateway)
        || network.ipam.auxiliary.iter().any(|(_, other)| *other == address)
}

/// Checks a requested address.
fn fixed(
    address: IpAddr,
    subnet: IpNetwork,
    network: &NetworkDefinition,
    taken: &BTreeSet<IpAddr>,
) -> Result<(), String> {
    if !subnet.contains(address) {
        return Err(outside(address));
    }
    let is_broadcast = address.is_ipv4() && address == subnet.broadcast();
    let unusable = address == subnet.network() || is_broadcast || is_reserved(network, address);
    match unusable || taken.contains(&address) {
        true => Err("Address already in use".to_owned()),
        false => Ok(()),
    }
}

fn free_v4(network: &NetworkDefinition, taken: &BTreeSet<IpAddr>) -> Option<Ipv4Addr> {
    let bits = |subnet: Ipv4Network| (subnet.network().to_bits(), subnet.broadcast().to_bits());
    let (first, last) = bits(network.subnet);
    let (from, to) = bits(network.range.unwrap_or(network.subnet));
    // The first address is the network's own, the last for broadcasts.
    let from = from.max(first.saturating_add(1));
    let to = to.min(last.saturating_sub(1));
    (from..=to).map(Ipv4Addr::from_bits).find(|address| is_free(network, taken, (*address).into()))
}

fn free_v6(
    network: &NetworkDefinition,
    subnet: Ipv6Network,
    taken: &BTreeSet<IpAddr>,
) -> Option<Ipv6Addr> {
    let range = network.ipam.range6.unwrap_or(subnet);
    let first = range.network().to_bits().max(subnet.network().to_bits().saturating_add(1));
    let mut all = (first..=range.broadcast().to_bits()).map(Ipv6Addr::from_bits);
    all.find(|address| is_free(network, taken, (*address).into()))
}

fn is_free(network: &NetworkDefinition, taken: &BTreeSet<IpAddr>, address: IpAddr) -> bool {
    !taken.contains(&address) && !is_reserved(network, address)
}

/// Addresses and routes of a single container. The default route is by the first network that is
/// not internal.
fn single_attachments(
    networks: &[NetworkDefinition],
    addresses: &[NetAddresses],
) -> Vec<Attachment> {
    let mut attachments: Vec<Attachment> = Vec::new();
    for (network, at) in networks.iter().zip(addresses) {
        let gateways = [Some(IpAddr::V4(network.gateway())), network.gateway6().map(IpAddr::V6)];
        let pairs = [
            Some((IpAddr::V4(at.v4), IpNetwork::V4(network.subnet))),
            at.v6.zip(network.subnet6).map(|(a, n)| (IpAddr::V6(a), IpNetwork::V6(n))),
        ];
        let pairs = pairs.into_iter().zip(gateways).filter_map(|(pair, gateway)| pair.zip(gateway));
        for ((address, subnet), gateway) in pairs {
            let of_family = |a: &&Attachment| a.address.is_ipv4() == address.is_ipv4();
            let has_default = attachments.iter().filter(of_family).any(|a| a.default_route);
            let default_route = !network.internal && !has_default;
            let reach = super::segments::reach(network);
            attachments.push(Attachment { address, subnet, gateway, default_route, reach });
        }
    }
    attachments
}

/// The attachment of a single container as its creator sees it; `None` for a task's.
pub(crate) fn describe(endpoint: &LocalEndpoint) -> Option<Endpoint> {
    let container = endpoint.container.as_ref()?;
    let of_veth = container.networks.iter().zip(&endpoint.networks);
    let of_veth = of_veth.map(|(network, at)| (network, at, None));
    let of_children =
        container.children.iter().map(|child| (&child.network, &child.at, Some(child.mac)));
    let networks = of_veth.chain(of_children).map(|(network, at, mac)| {
        let v6 = at.v6.zip(network.subnet6);
        EndpointNetwork {
            network_id: network.id.clone(),
            v4: at.v4,
            prefix: network.subnet.prefix(),
            gateway: network.gateway(),
            v6: v6.map(|(address, subnet)| (address, subnet.prefix())),
            gateway6: v6.and_then(|_| network.gateway6()),
            aliases: at.aliases.clone(),
            mac,
        }
    });
    Some(Endpoint {
        netns: endpoint.netns.clone(),
        mac: endpoint.mac,
        networks: networks.collect(),
        ports: endpoint.ports.clone(),
    })
}

/// The host's address on each of these networks and in each family, with the subnet's prefix. On
/// networks with a parent, the gateway is another host.
pub(crate) fn gateways(networks: &[NetworkDefinition]) -> BTreeSet<IpNetwork> {
    let own = networks.iter().filter(|network| !network.driver.has_own_interface());
    let all = own.flat_map(|network| {
        let v4 = (IpAddr::V4(network.gateway()), network.subnet.prefix());
        let v6 = network.gateway6().zip(network.subnet6);
        let v6 = v6.map(|(gateway, subnet)| (gateway.into(), subnet.prefix()));
        [v4].into_iter().chain(v6).filter(|(gateway, _)| !network.is_isolated(gateway.is_ipv6()))
    });
    all.filter_map(|(gateway, prefix)| IpNetwork::new(gateway, prefix).ok()).collect()
}

/// Whether the cluster uses addresses of this network.
pub(crate) fn is_used(table: &NodeTable, network: &NetworkDefinition) -> bool {
    let own = [Some(IpNetwork::V4(network.subnet)), network.subnet6.map(IpNetwork::V6)];
    let used = subnets(table);
    let used = used.into_iter().filter_map(|(first, prefix)| IpNetwork::new(first, prefix).ok());
    let meet = |a: IpNetwork, b: IpNetwork| a.contains(b.network()) || b.contains(a.network());
    used.into_iter().any(|used| own.into_iter().flatten().any(|own| meet(own, used)))
}

fn containers(
    local: &Endpoints,
) -> impl Iterator<Item = (&String, &LocalEndpoint, &SingleContainer)> {
    local.iter().filter_map(|(id, endpoint)| Some((id, endpoint, endpoint.container.as_ref()?)))
}

/// The manager's table with the networks that only this node has. The node's own bridge is not
/// among them: it has no names, and its subnet may also be in use outside.
pub(crate) fn with_own_networks(table: &Arc<NodeTable>, local: &Endpoints) -> Arc<NodeTable> {
    let own: BTreeMap<&str, &NetworkDefinition> = containers(local)
        .flat_map(|(_, _, container)| &container.networks)
        .filter(|network| network.driver == NetworkDriver::Bridge && !is_bridge(network))
        .map(|network| (network.id.as_str(), network))
        .collect();
    if own.is_empty() {
        return Arc::clone(table);
    }
    let mut table = NodeTable::clone(table);
    table.networks.extend(own.into_values().map(|network| TableNetwork {
        id: network.id.clone(),
        name: network.name.clone(),
        ingress: false,
        internal: network.internal,
        subnet: network.subnet,
        subnet6: network.subnet6,
        overlays: Vec::new(),
        multicast_rate: 0,
        trust: None,
    }));
    Arc::new(table)
}

/// The table with a service for each single container on this node's own networks, by which DNS and
/// flows know its names. It is not for the load balancer: a container must not have the rights of a
/// service of the same name. For the cluster's networks the manager's table has such services.
/// Networks with a parent are in this table only: their packets do not pass the load balancer.
pub(crate) fn with_containers(
    table: &Arc<NodeTable>,
    local: &Endpoints,
    node_id: &str,
) -> Arc<NodeTable> {
    let mut services = containers(local).filter_map(|(id, endpoint, container)| {
        let all = container.networks.iter().zip(&endpoint.networks);
        let own = all.filter(|(network, _)| network.driver == NetworkDriver::Bridge);
        let of_children = container.children.iter().map(|child| &child.at);
        let networks = own.map(|(_, at)| at).chain(of_children).map(|at| {
            let aliases = at.aliases.iter().cloned().chain([short_id(id).to_owned()]).collect();
            NetAddresses { aliases, ..at.clone() }
        });
        let networks: Vec<NetAddresses> = networks.collect();
        (!networks.is_empty()).then(|| TableService {
            id: id.clone(),
            name: container.name.clone(),
            vips: Vec::new(),
            ports: Vec::new(),
            options: ServiceOptions::default(),
            tasks: vec![TableTask {
                id: id.clone(),
                name: container.name.clone(),
                host_names: Vec::new(),
                slot: 0,
                node_id: node_id.to_owned(),
                serving: endpoint.serving,
                ended: !endpoint.serving,
                admission: Default::default(),
                networks,
            }],
        })
    });
    let Some(first) = services.next() else { return Arc::clone(table) };
    let mut table = NodeTable::clone(table);
    table.services.push(first);
    table.services.extend(services);
    let children = containers(local).flat_map(|(_, _, container)| &container.children);
    let with_parent: BTreeMap<&str, &ChildInterface> =
        children.map(|child| (child.network.id.as_str(), child)).collect();
    table.networks.extend(with_parent.into_values().map(|child| TableNetwork {
        id: child.network.id.clone(),
        name: child.network.name.clone(),
        ingress: false,
        internal: child.network.internal,
        // The names of the subnet's other addresses are those of the local network's name server.
        subnet: child.at.v4.into(),
        subnet6: child.at.v6.map(Into::into),
        overlays: Vec::new(),
        multicast_rate: 0,
        trust: None,
    }));
    Arc::new(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{NodeLinks, lb_table, net_table, tests};
    use crate::{ContainerLink, IpamChoices, PortBinding};
    use chrono::DateTime;
    use std::slice;

    fn network(name: &str, subnet: &str) -> NetworkDefinition {
        NetworkDefinition {
            id: format!("id-of-{name}"),
            name: name.into(),
            driver: NetworkDriver::Bridge,
            subnet: subnet.parse().unwrap(),
            subnet6: None,
            range: None,
            ipam: IpamChoices::default(),
            internal: false,
            mtu: None,
            created: DateTime::UNIX_EPOCH,
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            attachable: false,
            config_from: None,
            plugins: Default::default(),
        }
    }

    fn request(network: NetworkDefinition) -> NetworkRequest {
        NetworkRequest {
            network,
            v4: None,
            v6: None,
            link_local: vec![],
            without_v6: false,
            aliases: vec![],
            links: vec![],
            mac: None,
            ifname: None,
            plugin: Default::default(),
        }
    }

    /// A container on these networks, with the address `host` on each.
    fn container(name: &str, networks: Vec<NetworkDefinition>, host: u32) -> LocalEndpoint {
        let at = |network: &NetworkDefinition| NetAddresses {
            network_id: network_key(network).into(),
            v4: Ipv4Addr::from_bits(network.subnet.network().to_bits() + host),
            v6: None,
            aliases: vec![format!("{name}-alias")],
        };
        LocalEndpoint {
            ifindex: 100 + host,
            netns_cookie: host.into(),
            networks: networks.iter().map(at).collect(),
            container: Some(SingleContainer {
                name: name.into(),
                networks,
                ..SingleContainer::default()
            }),
            ..tests::attached_endpoint()
        }
    }

    #[test]
    fn a_container_gets_the_lowest_free_address_or_the_one_it_asks_for() {
        let at = |text: &str| -> IpAddr { text.parse().unwrap() };
        let taken = BTreeSet::from([at("172.18.0.2"), at("172.18.0.9"), at("fd00::2")]);
        let mut wanted = request(network("app", "172.18.0.0/16"));
        assert_eq!(at("172.18.0.3"), assign(&wanted, &taken).unwrap().v4);
        wanted.network.range = Some("172.18.5.0/24".parse().unwrap());
        wanted.network.subnet6 = Some("fd00::/64".parse().unwrap());
        let given = assign(&wanted, &taken).unwrap();
        assert_eq!(
            (at("172.18.5.0"), Some(at("fd00::3"))),
            (given.v4.into(), given.v6.map(IpAddr::V6))
        );
        wanted.without_v6 = true;
        assert_eq!(assign(&wanted, &taken).unwrap().v6, None);
        wanted.without_v6 = false;
        for (address, refused) in [
            ("172.18.0.9", Some("Address already in use")),
            ("172.18.0.1", Some("Address already in use")),
            ("10.0.0.1", Some("no configured subnet contains IP address 10.0.0.1")),
            ("172.18.0.8", None),
        ] {
            wanted.v4 = Some(address.parse().unwrap());
            assert_eq!(assign(&wanted, &taken).err().as_deref(), refused, "{address}");
        }
        wanted.v4 = None;
        wanted.network.range = Some("172.18.5.0/24".parse().unwrap());
        wanted.network.ipam = IpamChoices {
            gateway: Some("172.18.5.1".parse().unwrap()),
            gateway6: Some("fd00::5".parse().unwrap()),
            range6: Some("fd00::4/126".parse().unwrap()),
            auxiliary: vec![
                ("a".into(), at("172.18.5.0")),
                ("b".into(), at("172.18.5.2")),
                ("c".into(), at("fd00::4")),
            ],
            without_options: false,
        };
        let given = assign(&wanted, &taken).unwrap();
        assert_eq!(
            (at("172.18.5.3"), Some(at("fd00::6"))),
            (given.v4.into(), given.v6.map(IpAddr::V6))
        );
        let full = request(network("tiny", "10.0.0.0/30"));
        let only = BTreeSet::from([at("10.0.0.2")]);
        assert_eq!(at("10.0.0.2"), assign(&full, &BTreeSet::new()).unwrap().v4);
        let error = assign(&full, &only).unwrap_err();
        assert!(error.starts_with("no available IPv4 addresses"), "{error}");
    }

    #[test]
    fn addresses_of_the_cluster_s_networks_are_not_for_this_node_s_own() {
        let mut table = NodeTable::default();
        let of_cluster = with_own_networks(
            &Arc::default(),
            &Endpoints::from([(
                "a".into(),
                container("a", vec![network("app", "10.0.4.0/24")], 2),
            )]),
        );
        table.networks.clone_from(&of_cluster.networks);
        table.networks[0].overlays = vec!["10.7.0.0/16".parse().unwrap()];
        for (subnet, used) in [
            ("10.0.4.128/25", true),
            ("10.0.0.0/16", true),
            ("10.7.3.0/24", true),
            ("10.0.5.0/24", false),
        ] {
            assert_eq!(is_used(&table, &network("own", subnet)), used, "{subnet}");
        }
    }

    #[test]
    fn containers_leave_by_their_first_open_network_and_are_isolated_by_network() {
        let mut inside = network("inside", "172.19.0.0/16");
        inside.internal = true;
        let app = network("app", "172.18.0.0/16");
        let local = Endpoints::from([
            ("a".to_owned(), container("web", vec![inside.clone(), app.clone()], 2)),
            ("b".to_owned(), container("db", vec![inside], 3)),
        ]);
        let attached = |id: &str| {
            let endpoint = &local[id];
            let networks = &endpoint.container.as_ref().unwrap().networks;
            let all = single_attachments(networks, &endpoint.networks);
            all.iter().map(|a| a.default_route).collect::<Vec<_>>()
        };
        assert_eq!((attached("a"), attached("b")), (vec![false, true], vec![false]));
        let table = with_own_networks(&Arc::default(), &local);
        let lb = lb_table(&table, &tests::node(), &local);
        let found = lb.endpoints.iter().map(|e| (e.network.as_str(), e.local.unwrap().outbound));
        let wanted = [("id-of-inside", false), ("id-of-app", true), ("id-of-inside", false)];
        assert_eq!(found.collect::<Vec<_>>(), wanted);
        assert_eq!(lb.subnets.len(), 2, "no packet for them leaves the node");
    }

    #[test]
    fn a_bridge_is_a_segment_unless_its_containers_must_not_reach_each_other() {
        let mut apart = network("apart", "172.19.0.0/16");
        apart.options.insert("com.docker.network.bridge.enable_icc".into(), "false".into());
        let networks = vec![apart, network("app", "172.18.0.0/16")];
        let local = Endpoints::from([("a".to_owned(), container("a", networks.clone(), 2))]);
        let attached = single_attachments(&networks, &local["a"].networks);
        assert_eq!(
            attached.iter().map(|a| a.reach).collect::<Vec<_>>(),
            [shoal_links::Reach::Gateway, shoal_links::Reach::Link]
        );
        let lb = lb_table(&with_own_networks(&Arc::default(), &local), &tests::node(), &local);
        let kinds: Vec<_> = lb.segments.into_iter().map(|segment| segment.kind).collect();
        assert_eq!(kinds, [shoal_lb::SegmentKind::Closed, shoal_lb::SegmentKind::Bridge]);
    }

    #[test]
    fn the_host_has_a_route_to_single_containers_on_networks_of_the_node() {
        let (bridge, mut app) = (network(BRIDGE, "172.17.0.0/16"), network("app", "172.18.0.0/16"));
        app.subnet6 = Some("fd00::/64".parse().unwrap());
        let mut chosen = app.clone();
        chosen.ipam.gateway = Some([172, 18, 5, 254].into());
        let shown = gateways(slice::from_ref(&chosen));
        assert_eq!(shown.first().unwrap().to_string(), "172.18.5.254/16");
        let gateways = gateways(&[bridge.clone(), app.clone()]);
        let shown: Vec<String> = gateways.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["172.17.0.1/16", "172.18.0.1/16", "fd00::1/64"]);
        let on_bridge = container("a", vec![bridge], 2);
        let of_cluster = container("b", vec![network("overlay", "10.0.1.0/24")], 3);
        let task = LocalEndpoint { container: None, ..container("c", vec![app], 4) };
        let local = [on_bridge, of_cluster, task].into_iter().zip(["a", "b", "c"]);
        let local: Endpoints = local.map(|(endpoint, id)| (id.to_owned(), endpoint)).collect();
        let reached = |node: &NodeLinks| -> Vec<bool> {
            let lb = lb_table(&NodeTable::default(), node, &local);
            lb.endpoints.iter().map(|e| e.local.unwrap().host_route).collect()
        };
        assert_eq!(reached(&tests::node()), [false; 3]);
        assert_eq!(reached(&NodeLinks { gateways, ..tests::node() }), [true, false, false]);
    }

    #[test]
    fn containers_know_each_other_on_their_networks_but_not_on_the_default_one() {
        let app = network("app", "172.18.0.0/16");
        let bridge = network(BRIDGE, "172.17.0.0/16");
        let id = "0123456789abcdef".to_owned();
        let local = Endpoints::from([
            (id.clone(), container("Web", vec![app.clone()], 2)),
            ("b".to_owned(), container("db", vec![bridge, app], 3)),
        ]);
        let table = with_own_networks(&Arc::default(), &local);
        let named = with_containers(&table, &local, "n1");
        let net = net_table(1, &named, &tests::links(), &local);
        let found = |networks: &[&str], name: &str| {
            let networks: Vec<String> = networks.iter().map(|n| (*n).to_owned()).collect();
            net.names.find(&networks, name).map(|(addresses, _)| addresses.to_vec())
        };
        let web: Option<Vec<IpAddr>> = Some(vec![[172, 18, 0, 2].into()]);
        for name in ["web", "web.app", "web-alias", "0123456789ab"] {
            assert_eq!(found(&["id-of-app"], name), web, "{name}");
        }
        assert_eq!(found(&[BRIDGE], "db"), None);
        assert!(table.services.is_empty(), "the load balancer's table has no services for them");
    }

    /// A container on these networks, with the address `host` on each.
    fn started(name: &str, networks: &[NetworkDefinition], host: u32) -> LocalEndpoint {
        let addresses = container(name, networks.to_vec(), host).networks;
        let requests: Vec<NetworkRequest> = networks.iter().cloned().map(request).collect();
        let single = SingleContainer::new(name.into(), &requests);
        let (single, of_veth) = single.with_networks(name, requests, addresses);
        LocalEndpoint {
            networks: of_veth,
            container: Some(single),
            ..container(name, vec![], host)
        }
    }

    fn lan() -> NetworkDefinition {
        NetworkDefinition { driver: NetworkDriver::Macvlan, ..network("lan", "192.168.1.0/24") }
    }

    #[test]
    fn interfaces_have_the_names_asked_for_if_one_veth_allows_that() {
        let named = |network, name: &str| NetworkRequest {
            ifname: Some(name.to_owned()).filter(|name| !name.is_empty()),
            ..request(network)
        };
        let names = |requests: Vec<NetworkRequest>| {
            let networks = requests.iter().map(|request| request.network.clone()).collect();
            let single = SingleContainer::new("a".into(), &requests);
            single.check_ifnames(&requests)?;
            let (single, _) =
                single.with_networks("a", requests, container("a", networks, 2).networks);
            let children = single.children.iter().map(|child| child.ifname.as_str());
            Ok::<_, String>(
                [single.veth_ifname()].into_iter().chain(children).collect::<Vec<_>>().join(" "),
            )
        };
        let (app, mut db) = (network("app", "172.18.0.0/16"), network("db", "172.19.0.0/16"));
        db.options.insert("com.docker.network.container_iface_prefix".into(), "net".into());
        assert_eq!(names(vec![named(app.clone(), ""), named(db.clone(), "")]).unwrap(), "net0");
        assert_eq!(names(vec![named(app.clone(), "in"), named(lan(), "")]).unwrap(), "in eth0");
        assert_eq!(names(vec![named(app.clone(), ""), named(lan(), "eth0")]).unwrap(), "eth1 eth0");
        let two = names(vec![named(app.clone(), "a"), named(db, "b")]).unwrap_err();
        assert!(two.contains("one interface for all its bridges"), "{two}");
        names(vec![named(app, "a"), named(lan(), "a")]).unwrap_err();
    }

    #[test]
    fn an_interface_on_one_of_the_host_lies_beside_the_veth_or_takes_its_place() {
        let app = network("app", "172.18.0.0/16");
        let shown = |endpoint: &LocalEndpoint| {
            let container = endpoint.container.as_ref().unwrap();
            let child = &container.children[0];
            let routes = container.veth_attachments(&endpoint.networks);
            let routes = routes.iter().map(|a| a.default_route).collect::<Vec<_>>();
            let of_child = child.attachments()[0].default_route;
            (container.veth_ifname().to_owned(), routes, child.ifname.clone(), of_child)
        };
        let first = started("a", &[lan(), app.clone()], 2);
        assert_eq!(shown(&first), ("eth0".to_owned(), vec![false], "eth1".to_owned(), true));
        let second = started("a", &[app.clone(), lan()], 2);
        assert_eq!(shown(&second), ("eth0".to_owned(), vec![true], "eth1".to_owned(), false));
        let alone = started("a", &[lan()], 2);
        assert_eq!(shown(&alone), ("shoal-veth".to_owned(), vec![], "eth0".to_owned(), true));
        // It may be connected to a bridge later.
        assert_eq!(started("a", &[], 2).container.unwrap().veth_ifname(), "eth0");

        // Another network is connected while it runs.
        let before = alone.container.unwrap();
        let addresses = container("a", vec![app.clone(), lan()], 2).networks;
        let requests = vec![request(app), request(lan())];
        let (after, of_veth) = before.with_networks("a", requests, addresses);
        let kept = &after.children[0];
        assert_eq!((&kept.ifname, kept.mac), (&before.children[0].ifname, before.children[0].mac));
        assert_eq!((kept.default_routes, of_veth.len()), ([false; 2], 1));
    }

    #[test]
    fn the_load_balancer_does_not_know_networks_with_a_parent_but_their_containers_have_names() {
        let local = Endpoints::from([
            ("a".to_owned(), started("web", &[lan()], 2)),
            ("b".to_owned(), started("db", &[lan()], 3)),
        ]);
        let table = with_own_networks(&Arc::default(), &local);
        let lb = lb_table(&table, &tests::node(), &local);
        assert!(lb.endpoints.is_empty() && lb.subnets.is_empty() && lb.callers.is_empty());
        assert!(gateways(&[lan()]).is_empty(), "another host has the gateway's address");
        let net = net_table(1, &with_containers(&table, &local, "n1"), &tests::links(), &local);
        let networks = &net.endpoints[0].networks;
        assert!(networks[..] == ["id-of-lan".to_owned()] && net.endpoints[0].outbound);
        let (addresses, _) = net.names.find(networks, "db").unwrap();
        assert_eq!(addresses, [IpAddr::from([192, 168, 1, 3])]);
        let seen = describe(&local["a"]).unwrap();
        assert_eq!((seen.networks[0].v4, seen.networks[0].prefix), ([192, 168, 1, 2].into(), 24));
        assert!(seen.networks[0].mac.is_some_and(|mac| mac != seen.mac));
    }

    #[test]
    fn the_alias_of_a_link_is_a_name_for_its_container_only() {
        let link = ContainerLink { container: "db".into(), alias: "sql".into() };
        let found = |local: &Endpoints, id: &str| {
            let table = with_own_networks(&Arc::default(), local);
            let net = net_table(1, &with_containers(&table, local, "n1"), &tests::links(), local);
            let endpoint = net.endpoints.iter().find(|endpoint| endpoint.task == id).unwrap();
            net.names.find(&endpoint.networks, "sql").map(|(addresses, _)| addresses.to_vec())
        };
        for network in [network("app", "172.18.0.0/16"), lan()] {
            let start = |name, host| started(name, slice::from_ref(&network), host);
            let at = |host| Some(vec![IpAddr::V4(network.subnet.nth(host).unwrap())]);
            let mut linked = start("web", 2);
            let before = linked.container.take().unwrap();
            let wanted = NetworkRequest { links: vec![link.clone()], ..request(network.clone()) };
            let addresses = container("web", vec![network.clone()], 2).networks;
            linked.container = Some(before.with_networks("a", vec![wanted], addresses).0);
            let mut local =
                Endpoints::from([("a".to_owned(), linked), ("b".to_owned(), start("db", 3))]);
            assert_eq!((found(&local, "a"), found(&local, "b")), (at(3), None));
            local.insert("b".to_owned(), start("db", 4));
            assert_eq!(found(&local, "a"), at(4), "it was started again");
        }
    }

    #[test]
    fn records_of_earlier_versions_are_read() {
        let read = |text: &str| serde_json::from_str::<SingleContainer>(text).unwrap();
        let plain = read(r#"{ "name": "web", "networks": [] }"#);
        assert_eq!(plain, SingleContainer { name: "web".into(), ..SingleContainer::default() });
        let linked = read(
            r#"{ "name": "web", "networks": [],
                 "links": [["app", { "container": "db", "alias": "sql" }]] }"#,
        );
        assert_eq!((linked.links[0].1.alias.as_str(), linked.children.len()), ("sql", 0));
        let alone =
            read(r#"{ "name": "web", "networks": [], "children": [], "has_spare_veth": true }"#);
        assert!(alone.has_spare_veth && alone.links.is_empty());
    }

    #[test]
    fn the_engine_sees_addresses_with_prefix_and_gateway() {
        let bridge = network(BRIDGE, "172.17.0.0/16");
        let mut endpoint = container("web", vec![bridge], 2);
        let port = PortBinding { protocol: 6, target: 80, host_ip: None, published: 8080 };
        endpoint.ports = vec![port.clone()];
        let seen = describe(&endpoint).unwrap();
        let at = &seen.networks[0];
        assert_eq!((at.network_id.as_str(), at.prefix), ("id-of-bridge", 16));
        assert_eq!((at.v4, at.gateway), ([172, 17, 0, 2].into(), [172, 17, 0, 1].into()));
        assert_eq!((at.v6, seen.ports), (None, vec![port]));
        assert_eq!(describe(&tests::attached_endpoint()), None, "a task's");
    }
}
