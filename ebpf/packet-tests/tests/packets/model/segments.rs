//! Bridge networks, and multicast on overlays. Frames are really sent, since a test run makes no
//! copies. Where the model knows the case, it must name as many receivers.
use std::{net::IpAddr, time::Duration};

use shoal_lb::{
    EgressPolicy, EgressTable, EndpointEntry, LbTable, LocalVeth, NodeSettings, PolicyEntry,
    SegmentEntry, SegmentKind, ServiceEntry,
    model::{Arrival, Names, Program, RunContext, Verdict, handle},
};
use shoal_maps::{DropReason, GROUP_VNI, MAX_FLOATING};
use shoal_packet_tests::{Family, Frame, Kind, Node, Port, host_mac, isolated, local_mac};

use super::{
    kernel::Kernel,
    table::{FAMILIES, NETWORKS, address},
};

/// Networks, and the host numbers of containers A and B and of a task on the other node.
const APP: usize = 1;
const DB: usize = 2;
const A: u8 = 2;
const B: u8 = 3;
const FAR: u8 = 5;
const EVERYBODY: [u8; 6] = [0xff; 6];
/// How long to watch for copies.
const QUIET: Duration = Duration::from_millis(50);

struct Scene {
    kernel: Kernel,
}

impl Scene {
    /// Loads networks, each with its kind and its containers of this node. The far task is on all.
    fn load(&mut self, networks: &[(usize, SegmentKind, &[u8])], services: Vec<ServiceEntry>) {
        let IpAddr::V4(overlay) = Node::overlay() else { unreachable!("an IPv4 address") };
        let node = NodeSettings {
            overlay: Some(overlay),
            overlay_ifindex: self.kernel.node.tunnel,
            overlay_mtu: 1_420,
            ..NodeSettings::default()
        };
        let mut table = LbTable { node, services, ..LbTable::default() };
        for (network, kind, hosts) in networks {
            let entry = |family, host| EndpointEntry {
                address: address(family, *network, host),
                network: NETWORKS[*network].into(),
                task: Some(format!("t{host}")),
                local: (host != FAR).then(|| {
                    let ifindex = self.link(host);
                    let (mac, host_mac) = (local_mac(ifindex), host_mac(ifindex));
                    LocalVeth { ifindex, mac, host_mac, outbound: false, host_route: false }
                }),
            };
            for host in hosts.iter().chain(&[FAR]) {
                table.endpoints.extend(FAMILIES.map(|family| entry(family, *host)));
            }
            let subnet = |f: Family| ((address(f, *network, 0), f.bits()), address(f, *network, 1));
            table.segments.push(SegmentEntry {
                network: NETWORKS[*network].into(),
                kind: kind.clone(),
                subnets: FAMILIES.map(subnet).to_vec(),
                members: hosts.iter().map(|host| entry(Family::V4, *host)).collect(),
            });
        }
        self.kernel.load(&table);
    }

    fn link(&self, host: u8) -> u32 {
        if host == A { self.kernel.node.a } else { self.kernel.node.b }
    }

    fn mac(&self, host: u8) -> [u8; 6] {
        local_mac(self.link(host))
    }

    /// Sends bytes, and returns what comes out.
    fn send(&self, from: Port, bytes: &[u8]) -> Vec<(Port, Vec<u8>)> {
        self.kernel.node.send_bytes(from, bytes);
        let mut seen = vec![];
        loop {
            match self.kernel.node.seen_bytes(QUIET) {
                more if more.is_empty() => return seen,
                more => seen.extend(more),
            }
        }
    }

    /// Where a frame of container A comes out.
    fn of_a(&self, frame: &Frame, to: [u8; 6]) -> Vec<Port> {
        let frame = Frame { to, from: self.mac(A), ..frame.clone() };
        self.send(Port::ContainerA, &frame.ethernet()).into_iter().map(|(port, _)| port).collect()
    }

    /// Sends a packet for a group, compares with the model, and returns the copies.
    fn copies(&self, from: Port, frame: &Frame) -> Vec<(Port, Vec<u8>)> {
        let (program, ifindex, bytes) = match from {
            Port::Tunnel => (Program::FromOverlay, self.kernel.node.tunnel, frame.ip()),
            _ => {
                let frame = Frame { to: EVERYBODY, from: self.mac(A), ..frame.clone() };
                (Program::FromContainer, self.link(A), frame.ethernet())
            }
        };
        let (mut memory, names) = (self.kernel.memory(), Names::default());
        let seen = self.send(from, &bytes);
        let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
        let arrival = Arrival { program, ifindex, bytes, vlan: None, socket: None };
        let trace = handle(&self.kernel.contents, &mut memory, context, arrival);
        let nodes = seen.iter().filter(|(port, _)| *port == Port::Tunnel).count();
        match trace.verdict {
            Verdict::Drop(_) => assert_eq!(seen, [], "{:?}", trace.steps),
            verdict => {
                assert_eq!(verdict, Verdict::Copies { containers: seen.len() - nodes, nodes })
            }
        }
        let after = self.kernel.memory();
        assert_eq!((memory.drops, memory.traffic), (after.drops, after.traffic), "{frame:?}");
        seen
    }

    fn dropped(&self, reason: DropReason) -> u64 {
        self.kernel.memory().drops[&(reason as u32)]
    }
}

fn scene(test: impl FnOnce(&mut Scene) + Send) {
    isolated(|| test(&mut Scene { kernel: Kernel::new() }));
}

fn overlay(rate: u32) -> SegmentKind {
    let IpAddr::V4(other) = Node::other_node() else { unreachable!("an IPv4 address") };
    SegmentKind::Overlay { rate, nodes: vec![other] }
}

fn udp(from: IpAddr, to: IpAddr) -> Frame {
    Frame::udp((from, 5_000), (to, 5_001))
}

fn to_group(family: Family, network: usize, host: u8) -> Frame {
    let group = if family == Family::V4 { "239.1.2.3" } else { "ff05::123" };
    udp(address(family, network, host), group.parse().expect("an address"))
}

fn ports(seen: &[(Port, Vec<u8>)]) -> Vec<Port> {
    seen.iter().map(|(port, _)| *port).collect()
}

/// An unsolicited neighbour advertisement, as far as the programs read it. It is sent from a
/// link-local address.
fn advertisement(target: IpAddr) -> Frame {
    let IpAddr::V6(target) = target else { unreachable!("an IPv6 address") };
    let [from, to] = ["fe80::9", "ff02::1"].map(|text| text.parse().expect("an address"));
    let frame = Frame::new((from, 0), (to, 0), Kind::Icmp { kind: [136, 0] });
    Frame { payload: target.octets().to_vec(), ..frame }
}

#[test]
fn multicast_of_an_overlay_reaches_its_containers_and_crosses_the_nodes_if_it_may() {
    scene(|scene| {
        scene.load(&[(APP, overlay(0), &[A, B]), (DB, overlay(100), &[A])], vec![]);
        for family in FAMILIES {
            let seen = scene.copies(Port::ContainerA, &to_group(family, APP, A));
            assert_eq!(ports(&seen), [Port::ContainerB]);
            let sent = to_group(family, DB, A);
            let seen = scene.copies(Port::ContainerA, &sent);
            assert_eq!(ports(&seen), [Port::Tunnel]);
            let outer = Frame::from_ip(&seen[0].1);
            let ends = (outer.source.ip(), outer.destination.ip());
            assert_eq!(ends, (address(Family::V4, DB, A), Node::other_node()));
            let (vni, inner) = outer.inner();
            assert_eq!((vni, inner.ip()), (GROUP_VNI, sent.ip()));
        }
        let own = address(Family::V4, APP, A);
        for (to, copies) in [(255, 1), (B, 0)] {
            let sent = udp(own, address(Family::V4, APP, to));
            assert_eq!(scene.copies(Port::ContainerA, &sent).len(), copies, "to {to}");
        }
        let discovery = Frame {
            source: (address(Family::V6, APP, A), 0).into(),
            ..advertisement(address(Family::V6, DB, FAR))
        };
        assert_eq!(scene.copies(Port::ContainerA, &discovery), []);
    });
}

#[test]
fn a_node_takes_multicast_only_from_a_task_of_a_network_that_asks_for_it() {
    scene(|scene| {
        scene.load(&[(APP, overlay(100), &[A, B]), (DB, overlay(0), &[A, B])], vec![]);
        let from = |network, inner: &Frame| {
            Frame::geneve(address(Family::V4, network, FAR), Node::overlay(), GROUP_VNI, inner)
        };
        for (family, mac) in
            FAMILIES.into_iter().zip([[1, 0, 0x5e, 1, 2, 3], [0x33, 0x33, 0, 0, 1, 0x23]])
        {
            let sent = to_group(family, APP, FAR);
            let seen = scene.copies(Port::Tunnel, &from(APP, &sent));
            assert_eq!(seen.len(), 2);
            for copy in seen.iter().map(|(_, bytes)| Frame::from_ethernet(bytes)) {
                assert_eq!((copy.to, copy.ip()), (mac, sent.ip()));
            }
            for refused in [
                from(DB, &to_group(family, DB, FAR)),
                from(APP, &to_group(family, DB, FAR)),
                from(APP, &to_group(family, APP, B)),
                from(APP, &udp(address(family, APP, FAR), address(family, DB, A))),
            ] {
                assert_eq!(scene.copies(Port::Tunnel, &refused), [], "{refused:?}");
            }
        }
    });
}

#[test]
fn a_policy_holds_for_multicast() {
    scene(|scene| {
        for (allowed, copies) in [("a", 1), ("other", 0)] {
            let a = ServiceEntry { tasks: vec![format!("t{A}")], ..ServiceEntry::plain("a") };
            let b = ServiceEntry {
                tasks: vec![format!("t{B}")],
                policy: Some(PolicyEntry {
                    services: vec![allowed.into()],
                    ..PolicyEntry::default()
                }),
                ..ServiceEntry::plain("b")
            };
            for kind in [overlay(0), SegmentKind::Bridge] {
                scene.load(&[(APP, kind, &[A, B])], vec![a.clone(), b.clone()]);
                let seen = scene.copies(Port::ContainerA, &to_group(Family::V4, APP, A));
                assert_eq!(seen.len(), copies, "{allowed}");
            }
        }
    });
}

#[test]
fn multicast_above_the_rate_stays_on_the_node_and_is_counted() {
    scene(|scene| {
        const SENT: usize = 20;
        scene.load(&[(APP, overlay(2), &[A, B])], vec![]);
        let frame = Frame { to: EVERYBODY, ..to_group(Family::V4, APP, A) }.ethernet();
        (1..SENT).for_each(|_| scene.kernel.node.send_bytes(Port::ContainerA, &frame));
        let seen = ports(&scene.send(Port::ContainerA, &frame));
        let crossed = seen.iter().filter(|port| **port == Port::Tunnel).count();
        assert!((2..SENT / 2).contains(&crossed), "{crossed}");
        assert_eq!(seen.len() - crossed, SENT);
        assert_eq!(scene.dropped(DropReason::MulticastRate), (SENT - crossed) as u64);
    });
}

#[test]
fn a_bridge_carries_packets_of_any_address_but_none_that_pass_for_another_network() {
    scene(|scene| {
        let networks = [(APP, SegmentKind::Bridge, &[A, B][..]), (DB, SegmentKind::Bridge, &[B])];
        scene.load(&networks, vec![]);
        for family in FAMILIES {
            let (own, other) = (address(family, APP, A), address(family, APP, B));
            for sent in
                [udp(own, other), udp(own, family.outside(9)), udp(family.outside(9), other)]
            {
                assert_eq!(scene.of_a(&sent, scene.mac(B)), [Port::ContainerB], "{sent:?}");
            }
            let forged = udp(address(family, DB, 77), other);
            for to in [scene.mac(B), EVERYBODY] {
                assert_eq!(scene.of_a(&forged, to), []);
            }
        }
        for (network, host, copies) in [(APP, 77, 1), (APP, B, 0), (APP, 1, 0), (DB, 77, 0)] {
            let sent = advertisement(address(Family::V6, network, host));
            assert_eq!(scene.of_a(&sent, EVERYBODY).len(), copies, "{sent:?}");
        }
        scene.load(&[(APP, SegmentKind::Closed, &[A, B])], vec![]);
        assert_eq!(scene.copies(Port::ContainerA, &to_group(Family::V4, APP, A)), []);
    });
}

#[test]
fn a_container_with_a_list_of_destinations_cannot_send_as_its_neighbour() {
    scene(|scene| {
        scene.load(&[(APP, SegmentKind::Bridge, &[A, B])], vec![]);
        let forged = udp(address(Family::V4, APP, B), Family::V4.outside(9));
        for (policy, refused) in [(None, 0), (Some(EgressPolicy::default()), 1)] {
            let mut table = EgressTable::default();
            table.containers.insert(scene.link(A), policy);
            scene.kernel.maps.destinations.tighten(&table).unwrap();
            let before = scene.dropped(DropReason::SpoofedSource);
            scene.of_a(&forged, host_mac(scene.link(A)));
            assert_eq!(scene.dropped(DropReason::SpoofedSource) - before, refused);
        }
    });
}

#[test]
fn a_container_has_few_floating_addresses_and_loses_them_with_its_network() {
    scene(|scene| {
        scene.load(&[(APP, SegmentKind::Bridge, &[A, B])], vec![]);
        let floating = |host| address(Family::V6, APP, host);
        let is_reached = |scene: &Scene, host| {
            let sent = udp(address(Family::V6, APP, B), floating(host));
            let sent = Frame { to: host_mac(scene.link(B)), ..sent };
            ports(&scene.send(Port::ContainerB, &sent.ethernet())).contains(&Port::ContainerA)
        };
        let last = 100 + MAX_FLOATING as u8;
        for host in 100..=last {
            let sent = Frame { to: EVERYBODY, from: scene.mac(A), ..advertisement(floating(host)) };
            scene.kernel.node.send_bytes(Port::ContainerA, &sent.ethernet());
        }
        scene.kernel.node.quiet();
        assert_eq!([100, 101, last].map(|host| is_reached(scene, host)), [false, true, true]);
        assert_eq!(scene.kernel.maps.read().expect("readable"), scene.kernel.contents);
        scene.load(&[(APP, SegmentKind::Bridge, &[B])], vec![]);
        assert!(!is_reached(scene, last));
    });
}
