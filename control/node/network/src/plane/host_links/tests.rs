//! Tests with real links. Each of them creates a namespace that acts as the host.
use crate::{
    plane::veths::tests::{ip, on_host, plane_of},
    state::{AttachedLinks, PlaneNode},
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
        mtu: None,
        ifname: ifname.into(),
        ifindex: 2,
        address: [192, 0, 2, 1].into(),
        ethernet,
    };
    let sources = [source("eth0", true), source("wg0", false)];
    let attached = |ifname: &str, ethernet| {
        let uplink = Uplink {
            ifname: ifname.into(),
            ifindex: 2,
            mtu: 1_500,
            device: false,
            ethernet,
            has_generic_xdp: false,
        };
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
            plane.core.change(|state| state.uplink_address = Some(address));
            assert_eq!(plane.core.read().has_lost_address(), is_lost);
        }
    });
}

#[test]
fn the_host_veth_is_no_exit_for_containers_while_it_serves_as_the_uplink() {
    on_host("inward", async |dir| {
        let plane = plane_of(&dir, PlaneNode::Alone);
        let host_veth = plane.links.ensure_host_veth(shoal_lb::HOST_VETH_MACS).await.unwrap();
        let inward = plane.links.host_veth_uplink().await.unwrap().ifindex;
        let without_uplink = plane.read_host(host_veth).await.unwrap();
        assert_eq!(without_uplink.masquerade.inward_ifindex, Some(inward));
        add_uplink();
        assert_eq!(plane.read_host(host_veth).await.unwrap().masquerade.inward_ifindex, None);
    });
}

#[test]
fn an_address_that_the_host_gets_without_a_route_is_noticed() {
    on_host("address", async |dir| {
        add_uplink();
        let plane = plane_of(&dir, PlaneNode::Alone);
        let host_veth = plane.links.ensure_host_veth(shoal_lb::HOST_VETH_MACS).await.unwrap();
        let mut noticed = Vec::new();
        for command in ["link show up0", "address add 192.0.2.50/32 dev up0"] {
            ip(command);
            let host = plane.read_host(host_veth).await.unwrap();
            assert!(host.own.has_next_hops);
            noticed.push(host.addresses.contains(&[192, 0, 2, 50].into()));
        }
        assert_eq!(noticed, [false, true]);
    });
}
