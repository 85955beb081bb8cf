//! Tests with real links. Each of them creates a namespace that acts as the host.
use super::{AttachedLinks, Egress};
use crate::plane::{
    PlaneNode,
    veths::tests::{ip, on_host, plane_of},
};
use shoal_links::{InterfaceAddress, Uplink};
use std::net::IpAddr;

/// Creates the link `up0` with the address 192.0.2.1. No IPv6 address appears there later.
fn add_uplink() {
    for command in [
        "link add up0 type veth peer name up1",
        "link set up0 addrgenmode none",
        "link set up1 addrgenmode none",
        "address add 192.0.2.1/24 dev up0",
        "link set up0 up",
        "link set up1 up",
    ] {
        ip(command);
    }
}

#[test]
fn answers_are_awaited_on_an_uplink_without_ethernet_headers_too() {
    let source = |ifname: &str, ethernet| InterfaceAddress {
        ifname: ifname.into(),
        ifindex: 2,
        address: [192, 0, 2, 1].into(),
        ethernet,
    };
    let sources = [source("eth0", true), source("wg0", false)];
    let attached = |ifname: &str, ethernet| {
        let uplink =
            Uplink { ifname: ifname.into(), ifindex: 2, mtu: 1_500, device: false, ethernet };
        let AttachedLinks { uplinks, others } = AttachedLinks::new(&sources, &uplink);
        [uplinks, others].map(|names| Vec::from_iter(names).join(" "))
    };
    assert_eq!(attached("eth0", true), ["eth0", "shoal-gate wg0"]);
    assert_eq!(attached("wg0", false), ["eth0 shoal-host", "shoal-gate wg0"]);
    assert_eq!(attached("eth1", true), ["eth0 eth1", "shoal-gate wg0"], "it has no address");
}

#[test]
fn a_node_that_has_lost_its_address_uses_another_one_until_it_is_back() {
    on_host("lost", async |dir| {
        add_uplink();
        let known: IpAddr = [192, 0, 2, 9].into();
        let node =
            PlaneNode::Member { node_id: "n1".into(), data_path_addr: known, own_ports: vec![] };
        let plane = plane_of(&dir, node);
        for (command, expected, is_lost) in [
            ("link show up0", [192, 0, 2, 1], true),
            ("address add 192.0.2.9/32 dev up0", [192, 0, 2, 9], false),
        ] {
            ip(command);
            let (uplink, address) = plane.uplink().await.unwrap();
            assert_eq!((uplink.ifname.as_str(), address), ("up0", expected.into()));
            let mut desired = plane.desired.lock();
            desired.uplink_address = Some(address);
            assert_eq!(desired.has_lost_address(), is_lost);
        }
    });
}

#[test]
fn an_address_that_the_host_gets_without_a_route_is_noticed() {
    on_host("address", async |dir| {
        add_uplink();
        let plane = plane_of(&dir, PlaneNode::Alone);
        let (uplink, address) = plane.uplink().await.unwrap();
        let Egress { masquerade, gateways, .. } = plane.egress(address, &uplink).await.unwrap();
        let addresses = plane.host_addresses(&uplink).await.unwrap();
        {
            let mut desired = plane.desired.lock();
            desired.node.masquerade = Some(masquerade);
            desired.node.gateways = gateways;
            desired.uplink_mtu = uplink.mtu;
            desired.node.addresses = addresses;
            desired.node.outer_ifindex = uplink.ifindex;
            (desired.uplink, desired.uplink_address) = (Some(uplink.ifname), Some(address));
        }
        let mut noticed = Vec::new();
        for command in ["link show up0", "address add 192.0.2.50/32 dev up0"] {
            ip(command);
            let before = *plane.requested.borrow();
            plane.follow_host().await.unwrap();
            noticed.push(*plane.requested.borrow() > before);
        }
        assert_eq!(noticed, [false, true]);
    });
}
