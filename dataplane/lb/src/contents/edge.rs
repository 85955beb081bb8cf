//! Contents of the maps for packets that leave the cluster or go to the host.
use super::{Contents, Prefix};
use crate::{LbTable, MasqueradeSettings, Subnet};
use shoal_maps::{
    ASK_FIREWALL, ASK_FIREWALL_EGRESS, Address, EgressInterface, EgressInterfaceKey, GATEWAY,
    HAS_IPSEC, IPSEC, LOCAL_ROUTE, MAX_EGRESS_INTERFACES, MAX_SOURCES, Masquerade, NO_LINK_LOCAL,
    RESOLVERS, id, is_link_local_or_metadata, stub_bit, stub_index, subnet_id, substitute_address,
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Bytes of an Ethernet header (IEEE 802.3).
const ETHERNET_HEADER: u16 = 14;
/// See [`EgressInterface::mtu`].
const UNKNOWN_MTU: u32 = 0;
/// Every interface reaches these without a route (RFC 3927, RFC 4291).
const LINK_LOCAL: [Subnet; 2] = [
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
];

pub(super) fn add(c: &mut Contents, table: &LbTable) {
    for (length, first) in table.subnets.iter().map(prefix) {
        c.routes.insert((length, first), subnet_id(&first));
        if length < 127 {
            let gateway = Address((u128::from_be_bytes(first.0) | 1).to_be_bytes());
            c.routes.insert((128, gateway), subnet_id(&first) | GATEWAY);
        }
    }
    if let Some(settings) = &table.node.masquerade {
        add_masquerade(c, settings);
        add_substitute_address(c);
    }
    name_publishers(c, table);
}

/// Keeps published ports open at 127.0.0.1 on a host whose uplink has only IPv6. The relay for IPv6
/// clients connects there, too.
fn add_substitute_address(c: &mut Contents) {
    let ifindex = c.config.uplink_ifindex;
    let has = |version| c.egress_interfaces.contains_key(&EgressInterfaceKey { ifindex, version });
    if has(6) && !has(4) {
        c.node_addresses.insert(substitute_address(&c.config.overlay));
    }
}

pub(crate) fn prefix((address, length): &Subnet) -> Prefix {
    let before = if address.is_ipv4() { 96 } else { 0 };
    (u32::from(*length) + before, Address::from(*address))
}

/// Gives local tasks the id of their service if it publishes ports, from which they then may send.
fn name_publishers(c: &mut Contents, table: &LbTable) {
    let mut services = BTreeSet::new();
    for port in table.ports.iter().filter(|port| services.insert(port.service.as_str())) {
        let tasks = port.tasks.iter().filter_map(|key| c.ingress_tasks.get(key));
        let local = tasks.filter(|task| task.node == Address::NONE);
        for address in local.flat_map(|task| [task.v4, task.v6]) {
            if let Some(endpoint) = c.endpoints.get_mut(&address).filter(|e| e.service == 0) {
                endpoint.service = id(&port.service);
            }
        }
    }
}

fn add_masquerade(c: &mut Contents, settings: &MasqueradeSettings) {
    c.routes.extend(settings.local.iter().map(|subnet| (prefix(subnet), LOCAL_ROUTE)));
    let exempt = Address([0xff; 16]);
    let ipsec = settings.ipsec.iter().map(|(to, is_encrypted)| {
        ((IPSEC, prefix(to)), if *is_encrypted { Address::NONE } else { exempt })
    });
    let sources = settings.sources.iter();
    let sources = sources.map(|s| ((s.ifindex, prefix(&s.destination)), s.address.into()));
    let resolvers = settings.resolvers.iter().map(|resolver| Address::from(*resolver));
    let resolvers = resolvers.filter(is_link_local_or_metadata);
    let resolvers = resolvers.map(|resolver| ((RESOLVERS, (128, resolver)), exempt));
    // Half of the map, so that old and new entries fit at once.
    c.sources = ipsec.chain(resolvers).chain(sources).take(MAX_SOURCES as usize / 2).collect();
    let host = |v4| {
        let found = settings.behind_gateways.iter().find(|address| address.is_ipv4() == v4);
        found.map_or(Address::NONE, |address| (*address).into())
    };
    let flag = |set: bool, flag: u16| if set { flag } else { 0 };
    c.masquerade = Masquerade {
        host_v4: host(true),
        host_v6: host(false),
        host_veth_ifindex: settings.host_veth_ifindex,
        first_port: settings.first_port,
        ports: settings.ports,
        flags: flag(settings.forbids_link_local, NO_LINK_LOCAL)
            | flag(settings.asks_firewall, ASK_FIREWALL)
            | flag(settings.asks_firewall_egress, ASK_FIREWALL_EGRESS)
            | flag(!settings.ipsec.is_empty(), HAS_IPSEC),
        smallest_mtu: u16::MAX,
        stubs: 0,
    };
    for interface in &settings.egress_interfaces {
        if c.egress_interfaces.len() == MAX_EGRESS_INTERFACES as usize {
            // Some routers have hundreds. Without the others only packets to their networks are lost.
            break;
        }
        let version = if interface.address.is_ipv4() { 4 } else { 6 };
        let link_header = if interface.ethernet { ETHERNET_HEADER } else { 0 };
        let mtu = settings.mtus.get(&interface.ifindex).copied();
        if let Some(mtu) = mtu.and_then(|mtu| u16::try_from(mtu).ok()) {
            c.masquerade.smallest_mtu = c.masquerade.smallest_mtu.min(mtu);
        }
        let address = interface.address.into();
        let is_inward = (settings.inward_ifindex == Some(interface.ifindex)).into();
        let value =
            EgressInterface { address, link_header, is_inward, mtu: mtu.unwrap_or(UNKNOWN_MTU) };
        c.egress_interfaces
            .insert(EgressInterfaceKey { ifindex: interface.ifindex, version }, value);
        if interface.ifindex != settings.host_veth_ifindex {
            add_stub(c, settings, interface.ifindex, interface.address.is_ipv6());
        }
    }
}

/// Lists the routes of an interface that has no default route, so that replies to other clients take
/// the host's route. If the list does not fit, all replies stay on the interface.
fn add_stub(c: &mut Contents, settings: &MasqueradeSettings, ifindex: u32, v6: bool) {
    let routes = settings.routes.get(&ifindex).into_iter().flatten().chain(&LINK_LOCAL);
    let routes = routes.filter(|(address, _)| address.is_ipv6() == v6);
    if routes.clone().any(|(_, length)| *length == 0)
        || c.sources.len() + routes.clone().count() >= MAX_SOURCES as usize / 2
    {
        return;
    }
    let index = stub_index(ifindex, v6);
    let reached = Address([0xff; 16]);
    c.sources.insert((index, (0, Address::NONE)), Address::NONE);
    c.sources.extend(routes.map(|to| ((index, prefix(to)), reached)));
    c.masquerade.stubs |= stub_bit(ifindex, v6);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EgressInterfaceEntry;

    #[test]
    fn a_node_has_a_substitute_address_of_its_own_only_if_its_uplink_lacks_ipv4() {
        let added = |overlay: [u8; 4], ipv4_interface: u32| {
            let mut contents = Contents::default();
            contents.config.uplink_ifindex = 2;
            contents.config.overlay = Address::v4(overlay);
            for (ifindex, version) in [(2, 6), (ipv4_interface, 4)] {
                let key = EgressInterfaceKey { ifindex, version };
                contents.egress_interfaces.insert(key, EgressInterface::default());
            }
            add_substitute_address(&mut contents);
            Vec::from_iter(contents.node_addresses)
        };
        assert_eq!(added([10, 0, 0, 2], 2), []);
        assert_eq!(added([10, 0, 0, 2], 3), [Address::v4([169, 254, 64, 2])]);
        assert_eq!(added([10, 0, 169, 254], 3), [Address::v4([169, 254, 105, 254])]);
    }

    #[test]
    fn an_interface_is_a_stub_in_each_family_without_a_default_route() {
        let ip = |text: &str| text.parse().unwrap();
        let interface = |ifindex, address| EgressInterfaceEntry {
            ifindex,
            address: ip(address),
            ethernet: true,
        };
        let lan = (ip("2001:db8::"), 64);
        let settings = MasqueradeSettings {
            egress_interfaces: vec![
                interface(2, "192.0.2.1"),
                interface(2, "2001:db8::1"),
                interface(3, "192.0.2.7"),
            ],
            routes: [(2, vec![(ip("0.0.0.0"), 0), (ip("192.0.2.0"), 24), lan])].into(),
            ..MasqueradeSettings::default()
        };
        let mut contents = Contents::default();
        add_masquerade(&mut contents, &settings);
        assert_eq!(contents.masquerade.stubs, stub_bit(2, true) | stub_bit(3, false));
        let expected = [
            ((stub_index(2, true), (0, Address::NONE)), Address::NONE),
            ((stub_index(2, true), prefix(&LINK_LOCAL[1])), Address([0xff; 16])),
            ((stub_index(2, true), prefix(&lan)), Address([0xff; 16])),
            ((stub_index(3, false), (0, Address::NONE)), Address::NONE),
            ((stub_index(3, false), prefix(&LINK_LOCAL[0])), Address([0xff; 16])),
        ];
        assert_eq!(Vec::from_iter(contents.sources), expected);
    }
}
