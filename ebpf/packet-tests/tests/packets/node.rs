//! The packet programs attached to real devices, to test where packets come out.
use shoal_maps::{DropReason, FROM_TASK, LABELLED_V4, LABELLED_V6, Label, label_key};
use shoal_packet_tests::{
    ACK, Family, Frame, Kind, Node, Port, SYN, host_mac, in_both_families, ip, isolated, local_mac,
};
use std::{net::IpAddr, time::Duration};

const APP: u64 = 1;
const DB: u64 = 2;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Container A is `app(2)` and `ingress(2)`, task 2; B is `app(3)`, task 3. `app(4)` and `db(5)`
/// are on another node. Port 8080 is task 2's port 80.
fn node(family: Family) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    let tables = &mut node.tables;
    tables.endpoint(family.app(2), APP, 2, a);
    tables.endpoint(family.app(3), APP, 3, b);
    tables.endpoint(family.app(4), APP, 4, 0);
    tables.endpoint(family.db(5), DB, 5, 0);
    tables.endpoint(family.ingress(2), INGRESS, 2, a);
    tables.endpoint(family.ingress(6), INGRESS, 6, 0);
    tables.endpoint(Node::overlay(), INGRESS, 0, 0);
    tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    tables.node_address(family.outside(1));
    tables.ingress_task(2, None, family.ingress(2), 2);
    tables.ingress_task(6, Some(Node::other_node()), family.ingress(6), 6);
    tables.port(8_080, TCP, 80, WEB, &[2]);
    node
}

fn octets(address: IpAddr) -> [u8; 4] {
    match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(_) => unreachable!("nodes have IPv4 addresses in the overlay"),
    }
}

/// Addresses of the node and of a host, on another link than the uplink.
fn elsewhere(family: Family) -> [IpAddr; 2] {
    let addresses = match family {
        Family::V4 => ["198.51.100.1", "198.51.100.9"],
        Family::V6 => ["2001:db8:7::1", "2001:db8:7::9"],
    };
    addresses.map(|address| address.parse().expect("an address"))
}

/// A packet of the routing mesh from the other node to this one.
fn geneve(vni: u32, inner: &Frame) -> Frame {
    Frame::geneve(Node::other_node(), Node::overlay(), vni, inner)
}

in_both_families! {
    fn container_to_container_on_one_node(f) {
        let mut node = node(f);
        let sent = Frame::tcp((f.app(2), 4_000), (f.app(3), 80));
        let (port, got) = node.forward(Port::ContainerA, &sent);
        assert_eq!((port, got.to, got.from), (Port::ContainerB, local_mac(node.b), host_mac(node.b)));
        assert_eq!(got.ip(), sent.ip());
    }
    fn container_to_container_on_another_node_goes_through_the_tunnel_unchanged(f) {
        let sent = Frame::tcp((f.app(2), 4_000), (f.app(4), 80));
        let (port, got) = node(f).forward(Port::ContainerA, &sent);
        assert_eq!((port, got.ip()), (Port::Tunnel, sent.ip()));
    }
    fn a_packet_from_the_tunnel_reaches_its_container(f) {
        let mut node = node(f);
        let sent = Frame::tcp((f.app(4), 4_000), (f.app(2), 80));
        let (port, got) = node.forward(Port::Tunnel, &sent);
        assert_eq!((port, got.to, got.from), (Port::ContainerA, local_mac(node.a), host_mac(node.a)));
        assert_eq!(got.ip(), sent.ip());
        let traffic = node.tables.traffic(2);
        assert_eq!((traffic.rx_packets, traffic.rx_bytes), (1, sent.ip().len() as u64));
    }
    fn a_syn_ack_contains_the_load_of_its_task(f) {
        let mut node = node(f);
        let urgent_pointer = if f == Family::V4 { 38..40 } else { 58..60 };
        let answer = |from, to| {
            let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
            Frame::new((f.app(from), 80), (f.app(to), 4_000), kind)
        };
        for task in [2, 4] {
            node.tables.insert_stats(task);
        }
        node.tables.change_stats(2, |stats| stats.accepted = 6);
        node.send(Port::ContainerA, &answer(2, 4));
        let seen = node.seen_bytes(Duration::from_secs(2));
        let [(Port::Tunnel, sent)] = &seen[..] else { panic!("{seen:?}") };
        assert_eq!(sent[urgent_pointer.clone()], [0, 7], "with the new connection");
        assert_eq!(Frame::from_ip(sent).ip(), answer(2, 4).ip(), "nothing else changes");
        // In the opposite direction, to a node with two connections of its own to the task.
        node.tables.change_stats(4, |stats| stats.active = 2);
        let mut from_peer = answer(4, 2).ip();
        from_peer[urgent_pointer].copy_from_slice(&[0, 7]);
        node.send_bytes(Port::Tunnel, &from_peer);
        assert_eq!(node.seen_bytes(Duration::from_secs(2)).len(), 1);
        assert_eq!(node.tables.stats(4).unwrap().others, 5);
    }
    fn a_signed_syn_ack_stays_as_it_is(f) {
        let mut node = node(f);
        node.tables.insert_stats(2);
        node.tables.change_stats(2, |stats| stats.accepted = 6);
        // With a digest (RFC 2385), as Linux writes it.
        let options = [&[1, 1, 19, 18][..], &[7; 16]].concat();
        let kind = Kind::Tcp { flags: SYN | ACK, options };
        let signed = Frame::new((f.app(2), 80), (f.app(4), 4_000), kind);
        node.send(Port::ContainerA, &signed);
        let seen = node.seen_bytes(Duration::from_secs(2));
        assert_eq!(seen, [(Port::Tunnel, signed.ip())]);
    }
    fn the_tunnel_does_not_cross_networks(f) {
        let sent = Frame::tcp((f.db(5), 4_000), (f.app(2), 80));
        node(f).expect_drop(Port::Tunnel, &sent, DropReason::OtherNetwork);
    }
    fn an_unknown_source_from_the_tunnel_is_dropped_but_no_forgery(f) {
        let sent = Frame::tcp((f.app(99), 4_000), (f.app(2), 80));
        node(f).expect_drop(Port::Tunnel, &sent, DropReason::NoEndpoint);
    }
    fn a_local_containers_address_from_the_tunnel_is_spoofed(f) {
        let sent = Frame::tcp((f.app(3), 4_000), (f.app(2), 80));
        node(f).expect_drop(Port::Tunnel, &sent, DropReason::SpoofedSource);
    }
    fn packets_from_the_tunnel_are_not_sent_back_into_it(f) {
        let mut node = node(f);
        node.tables.endpoint(f.app(8), APP, 8, 0);
        let sent = Frame::tcp((f.app(4), 4_000), (f.app(8), 80));
        node.expect_drop(Port::Tunnel, &sent, DropReason::NoEndpoint);
    }
    fn a_vip_answers_a_containers_ping(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[]);
        let (port, got) = node.forward(Port::ContainerA, &Frame::ping(f.app(2), f.app(100)));
        assert_eq!((port, got.source.ip(), got.to), (Port::ContainerA, f.app(100), local_mac(node.a)));
    }
    fn a_vip_with_a_backend_on_another_node_in_both_directions(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(4), 4)]);
        let sent = Frame::syn((f.app(2), 4_000), (f.app(100), 80), 1_380);
        let (port, got) = node.forward(Port::ContainerA, &sent);
        assert_eq!((port, got.destination), (Port::Tunnel, (f.app(4), 80).into()));
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
        let answer = Frame::new((f.app(4), 80), (f.app(2), 4_000), kind);
        let (port, got) = node.forward(Port::Tunnel, &answer);
        assert_eq!((port, got.source), (Port::ContainerA, (f.app(100), 80).into()));
    }
    fn a_task_can_reach_itself_through_its_service(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(2), 2)]);
        let sent = Frame::udp((f.app(2), 4_000), (f.app(100), 53));
        let (port, got) = node.forward(Port::ContainerA, &sent);
        assert_eq!((port, got.source), (Port::ContainerA, (f.app(100), 4_000).into()));
    }
    fn a_published_port_of_a_local_task_in_both_directions(f) {
        let mut node = node(f);
        let (client, published) = ((f.outside(9), 40_000), (f.outside(1), 8_080));
        let (port, got) = node.forward(Port::Outside, &Frame::syn(client, published, 1_460));
        assert_eq!((port, got.source), (Port::ContainerA, client.into()));
        assert_eq!(got.destination, (f.ingress(2), 80).into());
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![2, 4, 0x05, 0xb4] };
        let answer = Frame::new((f.ingress(2), 80), client, kind);
        let (port, got) = node.forward(Port::ContainerA, &answer);
        assert_eq!((port, got.source, got.destination), (Port::Outside, published.into(), client.into()));
        assert_eq!(got.mss(), Some(1_460), "no tunnel, no clamp");
    }
    fn a_published_port_of_another_nodes_task_in_both_directions(f) {
        let mut node = node(f);
        node.tables.port(8_080, TCP, 80, WEB, &[6]);
        let (client, published) = ((f.outside(9), 40_000), (f.outside(1), 8_080));
        let sent = Frame::syn(client, published, 1_300);
        let (port, outer) = node.forward(Port::Outside, &sent);
        assert_eq!((port, outer.destination.ip()), (Port::Tunnel, Node::other_node()));
        let (vni, inner) = outer.inner();
        assert_eq!((vni, inner.ip()), (6, sent.ip()));
        let answer = Frame::tcp(published, client);
        let (port, got) = node.forward(Port::Tunnel, &geneve(0, &answer));
        assert_eq!((port, got.ip()), (Port::Outside, answer.ip()));
    }
    fn gso_packets_get_a_label_if_the_engine_makes_the_outer_headers(f) {
        const KEY: u64 = 0x01_0203_0405;
        let mut node = node(f);
        node.tables.port(8_080, TCP, 80, WEB, &[6]);
        node.tables.label_key(KEY);
        let (client, published) = ((f.outside(9), 40_000), (f.outside(1), 8_080));
        let (port, outer) = node.forward(Port::Outside, &Frame::syn(client, published, 1_300));
        assert_eq!((port, outer.inner().0), (Port::Tunnel, 6), "a single packet");
        let data = Frame { payload: vec![7; 3_000], ..Frame::tcp(client, published) };
        node.send_aggregated(&data, 1_000);
        // This device takes no GSO packets, so the kernel segments it, with the label in each
        // segment.
        let mut seen = vec![];
        while seen.len() < 3 {
            let more = node.seen_bytes(Duration::from_secs(2));
            assert!(!more.is_empty(), "{} pieces", seen.len());
            // The outside host's socket also sees what another one sends there.
            seen.extend(more.into_iter().filter(|(port, _)| *port != Port::Outside));
        }
        for (port, bytes) in seen {
            assert_eq!(port, Port::Tunnel);
            let (start, option) = if f == Family::V4 {
                (bytes[0] == LABELLED_V4, &bytes[20..40])
            } else {
                (bytes[6] == LABELLED_V6, &bytes[42..62])
            };
            assert!(start, "{bytes:?}");
            let label = Label::read(option.try_into().expect("20 bytes"));
            let expected = Label {
                from: octets(Node::overlay()),
                to: octets(Node::other_node()),
                port: outer.source.port().to_be_bytes(),
                vni: [0, 0, 6],
                key: label_key(KEY),
            };
            assert_eq!(label, expected);
        }
    }
    fn replies_leave_by_the_uplink_that_the_client_uses(f) {
        let mut node = node(f);
        let [own, host] = elsewhere(f);
        let other = node.second_uplink(own, host);
        // Of a local task, and of another node's.
        for (task, port) in [(2, Port::ContainerA), (6, Port::Tunnel)] {
            node.tables.port(8_080, TCP, 80, WEB, &[task]);
            let (client, published) = ((host, 40_000 + task as u16), (own, 8_080));
            other.send(&Frame::syn(client, published, 1_300));
            assert_eq!(node.watch_one().0, port);
            let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
            let answer = match port {
                Port::ContainerA => Frame::new((f.ingress(2), 80), client, kind),
                _ => geneve(0, &Frame::new(published, client, kind)),
            };
            node.send(port, &answer);
            let got = other.receive();
            assert_eq!((got.source, got.destination), (published.into(), client.into()));
        }
    }
    fn replies_take_the_hosts_route_only_if_their_uplink_has_none(f) {
        let mut node = node(f);
        node.masquerade();
        let [own, router] = elsewhere(f);
        let other = node.second_uplink(own, router);
        let unrouted = crate::egress::far(f);
        // The host prefers its first uplink for this client.
        let routed = f.outside(8);
        ip(&format!("route append {}/{} via {router} metric 256", f.outside(0), f.bits()));
        node.tables.stub(other.ifindex, routed);
        let published = (own, 8_080);
        for (task, port) in [(2, Port::ContainerA), (6, Port::Tunnel)] {
            for (protocol, host) in [(TCP, unrouted), (UDP, unrouted), (TCP, routed), (UDP, routed)] {
                node.tables.port(8_080, protocol, 80, WEB, &[task]);
                let client = (host, 40_000 + task as u16);
                let kind = |flags| match protocol {
                    TCP => Kind::Tcp { flags, options: vec![] },
                    _ => Kind::Udp,
                };
                other.send(&Frame::new(client, published, kind(SYN)));
                assert_eq!(node.watch_one().0, port);
                let reply = match port {
                    Port::ContainerA => Frame::new((f.ingress(2), 80), client, kind(SYN | ACK)),
                    _ => geneve(0, &Frame::new(published, client, kind(SYN | ACK))),
                };
                node.send(port, &reply);
                let got = if host == routed {
                    other.receive()
                } else {
                    let (port, got) = node.watch_one();
                    assert_eq!(port, Port::Outside);
                    got
                };
                assert_eq!((got.source, got.destination), (published.into(), client.into()));
            }
        }
    }
    fn a_published_port_answers_on_a_vlan(f) {
        let mut node = node(f);
        let [own, host] = elsewhere(f);
        node.vlan(7, own, host);
        let (client, published) = ((host, 40_000), (own, 8_080));
        let seen = node.send_tagged(&Frame::syn(client, published, 1_300), 7);
        assert_eq!(seen.map(|(port, _)| port), Some(Port::ContainerA));
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![] };
        let answer = Frame::new((f.ingress(2), 80), client, kind);
        let (port, got) = node.forward(Port::ContainerA, &answer);
        assert_eq!((port, got.source, got.destination), (Port::Outside, published.into(), client.into()));
    }
    fn a_clients_packet_from_another_node_in_both_directions(f) {
        let mut node = node(f);
        // The published port is the other node's, so its address is not this node's.
        let (client, published) = ((f.outside(9), 40_000), (f.outside(2), 8_080));
        let (port, got) = node.forward(Port::Tunnel, &geneve(2, &Frame::syn(client, published, 1_300)));
        assert_eq!((port, got.source), (Port::ContainerA, client.into()));
        assert_eq!(got.destination, (f.ingress(2), 80).into());
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![2, 4, 0x05, 0xb4] };
        let answer = Frame::new((f.ingress(2), 80), client, kind);
        let (port, outer) = node.forward(Port::ContainerA, &answer);
        assert_eq!(port, Port::Tunnel);
        assert_eq!((outer.source.ip(), outer.destination.ip()), (Node::overlay(), Node::other_node()));
        let (vni, inner) = outer.inner();
        assert_eq!((vni, inner.source, inner.destination), (FROM_TASK | 2, published.into(), client.into()));
        let headers = if f == Family::V4 { 40 } else { 60 };
        assert_eq!(inner.mss(), Some(1_420 - 36 - headers), "clamped");
    }
    fn a_reply_without_a_flow_is_dropped(f) {
        let answer = Frame::tcp((f.outside(1), 8_080), (f.outside(9), 40_000));
        node(f).expect_drop(Port::Tunnel, &geneve(0, &answer), DropReason::NoFlow);
    }
    fn packets_of_the_mesh_for_another_nodes_task_are_dropped(f) {
        let mut node = node(f);
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 8_080));
        for vni in [6, 99] {
            node.expect_drop(Port::Tunnel, &geneve(vni, &inner), DropReason::BadEncapsulation);
        }
    }
    fn a_port_that_is_not_published_is_not_reached_through_the_mesh(f) {
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 22));
        node(f).expect_drop(Port::Tunnel, &geneve(2, &inner), DropReason::BadEncapsulation);
    }
    fn the_mesh_accepts_nothing_from_another_nodes_container(f) {
        let mut node = node(f);
        node.tables.endpoint(Family::V4.ingress(60), INGRESS, 60, 0);
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 8_080));
        let sent = Frame::geneve(Family::V4.ingress(60), Node::overlay(), 2, &inner);
        node.expect_drop(Port::Tunnel, &sent, DropReason::BadEncapsulation);
    }
    fn an_inner_packet_cut_short_is_malformed(f) {
        let mut node = node(f);
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 8_080));
        let mut sent = geneve(2, &inner);
        sent.payload.truncate(8 + 19);
        node.expect_drop(Port::Tunnel, &sent, DropReason::Malformed);
    }
}

#[test]
fn geneve_of_another_version_or_with_options_is_refused() {
    isolated(|| {
        let f = Family::V4;
        let mut node = node(f);
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 8_080));
        for (at, value) in [(0, 0x40), (0, 0x01), (2, 0x65)] {
            let mut sent = geneve(2, &inner);
            sent.payload[at] = value;
            node.expect_drop(Port::Tunnel, &sent, DropReason::BadEncapsulation);
        }
    });
}

#[test]
fn other_packets_for_the_nodes_overlay_address_are_dropped() {
    isolated(|| {
        let mut node = node(Family::V4);
        let sent = Frame::tcp((Node::other_node(), 4_000), (Node::overlay(), 22));
        node.expect_drop(Port::Tunnel, &sent, DropReason::NoEndpoint);
        let error = Frame::unreachable(
            Node::other_node(),
            &Frame::udp((Node::overlay(), 1), (Node::other_node(), 2)),
        );
        node.expect_drop(Port::Tunnel, &error, DropReason::NoEndpoint);
    });
}

#[test]
fn a_node_answers_another_nodes_ping_and_no_task_does() {
    isolated(|| {
        let mut node = node(Family::V4);
        let request = Frame::ping(Node::other_node(), Node::overlay());
        let (port, got) = node.forward(Port::Tunnel, &request);
        let reply = Frame {
            kind: Kind::Icmp { kind: [0, 0] },
            ..Frame::ping(Node::overlay(), Node::other_node())
        };
        assert_eq!((port, got.ip()), (Port::Tunnel, reply.ip()));
        // An echo reply is for the process of this node that sent the request.
        let before = node.tables.dropped(DropReason::NoEndpoint);
        let answer = Frame { kind: Kind::Icmp { kind: [0, 0] }, ..request };
        node.send(Port::Tunnel, &answer);
        assert!(node.seen_bytes(Duration::from_millis(100)).is_empty());
        assert_eq!(node.tables.dropped(DropReason::NoEndpoint), before);
        let task = Frame::ping(Family::V4.app(4), Node::overlay());
        node.expect_drop(Port::Tunnel, &task, DropReason::BadEncapsulation);
    });
}
