//! Packets from another node outside the tunnel, at the task's node.
use std::{
    io::{Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
};

use aya::{
    maps::Array,
    programs::{Xdp, XdpMode},
};
use shoal_maps::{Address, DropReason, XdpConfig, XdpTask, xdp_port_bit};
use shoal_packet_tests::{
    ACK, Family, Frame, Kind, Namespace, Node, Port, SYN, Tables, in_both_families, ip, load_xdp,
};
use shoal_test_support::PATIENCE;

const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
/// Uplink addresses of the other node and of a host outside the cluster.
const OTHER: [u8; 4] = [192, 0, 2, 2];
const STRANGER: [u8; 4] = [192, 0, 2, 66];

/// Task 2 is on this node. Port 8080 of its service is published directly, 8081 is not.
fn node(family: Family) -> Node {
    let mut node = Node::new();
    let a = node.a;
    let tables = &mut node.tables;
    tables.endpoint(family.ingress(2), INGRESS, 2, a);
    tables.node_address([192, 0, 2, 1].into());
    tables.ingress_task(2, None, family.ingress(2), 2);
    for port in [8_080, 8_081] {
        tables.port(port, TCP, 80, WEB, &[2]);
    }
    tables.hash("DIRECT_NODES").insert(&Address::v4(OTHER), &1_u8, 0).expect("inserted");
    let map = tables.object.map_mut("XDP_PORTS").expect("a map");
    let (word, bit) = xdp_port_bit(TCP, 8_080_u16.to_be_bytes());
    Array::try_from(map).and_then(|mut map| map.set(word, &bit, 0)).expect("set");
    node
}

/// The packet that the other node's XDP program makes.
fn direct(from: [u8; 4], key: u32, inner: &Frame) -> Frame {
    Frame::geneve(from.into(), [192, 0, 2, 1].into(), key, inner)
}

in_both_families! {
    fn the_task_sees_the_client_and_its_reply_leaves_by_its_own_nodes_uplink(f) {
        let mut node = node(f);
        let (client, published) = ((f.outside(9), 40_000), (f.outside(2), 8_080));
        let sent = direct(OTHER, 2, &Frame::syn(client, published, 1_460));
        let (port, got) = node.forward(Port::Outside, &sent);
        assert_eq!((port, got.source), (Port::ContainerA, client.into()));
        assert_eq!(got.destination, (f.ingress(2), 80).into());
        let kind = Kind::Tcp { flags: SYN | ACK, options: vec![2, 4, 0x05, 0xb4] };
        let answer = Frame::new((f.ingress(2), 80), client, kind);
        let (port, got) = node.forward(Port::ContainerA, &answer);
        assert_eq!((port, got.source, got.destination), (Port::Outside, published.into(), client.into()));
    }
    fn another_nodes_task_gets_nothing(f) {
        let inner = Frame::tcp((f.outside(9), 40_000), (f.outside(2), 8_080));
        node(f).expect_drop(Port::Outside, &direct(OTHER, 9, &inner), DropReason::BadEncapsulation);
    }
    fn banned_and_refused_clients_are_dropped_at_the_tasks_node_too(f) {
        let mut node = node(f);
        crate::clients::ban(&mut node.tables, f.outside(9), 0, u64::MAX);
        crate::clients::rule(&mut node.tables, WEB, f.outside(10), 0, shoal_maps::REFUSED);
        for (host, reason) in [(9, DropReason::Banned), (10, DropReason::ClientRefused)] {
            let inner = Frame::tcp((f.outside(host), 40_000), (f.outside(2), 8_080));
            node.expect_drop(Port::Outside, &direct(OTHER, 2, &inner), reason);
        }
    }
    fn foreign_hosts_and_services_without_this_transport_reach_no_task(f) {
        let mut node = node(f);
        let inner = |port| Frame::tcp((f.outside(9), 40_000), (f.outside(2), port));
        for sent in [direct(STRANGER, 2, &inner(8_080)), direct(OTHER, 2, &inner(8_081))] {
            // The packet is then left to the host's own stack, which ignores it.
            assert_eq!(node.reaches_a_container(Port::Outside, &sent), None);
        }
        assert_eq!(node.reaches_a_container(Port::Outside, &direct(OTHER, 2, &inner(8_080))), Some(Port::ContainerA));
    }
    fn tcp_through_another_node_with_replies_that_bypass_it(f) {
        const CLIENT: &str = "02:00:00:00:dd:01";
        const FRONT: &str = "02:00:00:00:dd:02";
        let node = node(f);
        node.configure(Port::ContainerA, f.ingress(2), f.ingress(1));
        node.run(Port::ContainerA, || ip("link set eth0 mtu 1420"));
        node.run(Port::Outside, || {
            ip("link add br0 type bridge");
            ip("link set br0 up");
            ip("link set eth0 master br0");
        });
        let client = host(&node, "client", CLIENT, f.outside(9), (f.outside(2), FRONT.to_owned()));
        ip(&format!("neighbour replace {} lladdr {CLIENT} dev uplink nud permanent", f.outside(9)));
        let uplink = node.mac_of_uplink();
        let front = host(&node, "front", FRONT, f.outside(2), (f.outside(9), CLIENT.to_owned()));
        // Kept until the end, because dropping the object detaches its program.
        let _edge = front.run(move || {
            let mut tables = Tables { object: load_xdp().into() };
            tables.node_address(f.outside(2));
            tables.port(8_080, TCP, 80, WEB, &[2]);
            let next_hop = XdpTask {
                until: u64::MAX,
                stats: 2,
                pad: 0,
                node: [192, 0, 2, 1],
                to: uplink,
                from: [2, 0, 0, 0, 0xdd, 2],
            };
            let config = XdpConfig { seed: 1, address: OTHER, mtu: 1_500 };
            let (word, bit) = xdp_port_bit(TCP, 8_080_u16.to_be_bytes());
            set(&mut tables, "XDP_CONFIG", 0, config);
            set(&mut tables, "XDP_TASKS", 2, next_hop);
            set(&mut tables, "XDP_PORTS", word, bit);
            let program: &mut Xdp =
                tables.object.program_mut("xdp_uplink").expect("a program").try_into().expect("XDP");
            shoal_common::without_signals(|| program.load()).expect("accepted");
            // On a veth, native mode needs a program at the other end, too, to send packets back.
            program.attach(c"eth0", XdpMode::Skb).expect("attached");
            tables
        });
        let server = node.run(Port::ContainerA, move || {
            let listener = TcpListener::bind((f.ingress(2), 80)).expect("a listener");
            thread::spawn(move || {
                let (mut stream, caller) = listener.accept().expect("a caller");
                let mut bytes = vec![0; BYTES];
                stream.read_exact(&mut bytes).expect("the question");
                stream.write_all(&bytes).expect("the answer");
                caller.ip()
            })
        });
        client.run(move || {
            let to = (f.outside(2), 8_080).into();
            let mut stream = TcpStream::connect_timeout(&to, PATIENCE).expect("connected");
            stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
            let question: Vec<u8> = (0..BYTES).map(|i| (i % 251) as u8).collect();
            stream.write_all(&question).expect("sent");
            let mut answer = vec![0; BYTES];
            stream.read_exact(&mut answer).expect("the answer");
            assert!(answer == question, "the answer differs");
        });
        assert_eq!(server.join().expect("served"), f.outside(9), "the real client");
    }
}

/// Number of bytes sent each way.
const BYTES: usize = 300_000;

/// Creates a host outside the node, with an address and static neighbours.
fn host(
    node: &Node,
    name: &'static str,
    mac: &'static str,
    own: IpAddr,
    other: (IpAddr, String),
) -> Namespace {
    let namespace = Namespace::new();
    let id = namespace.id;
    node.run(Port::Outside, move || {
        ip(&format!("link add {name} type veth peer name eth0 netns {id}"));
        ip(&format!("link set {name} master br0 up"));
    });
    namespace.run(move || {
        for scope in ["all", "default", "eth0"] {
            // Missing where the kernel has no IPv6.
            let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"), "0");
        }
        // The XDP program gets packets as on a real link, none larger than its MTU.
        ip(&format!("link set eth0 address {mac} gso_max_segs 1 up"));
        let (bits, nodad) = if own.is_ipv4() { (24, "") } else { (64, " nodad") };
        ip(&format!("address add {own}/{bits} dev eth0{nodad}"));
        let (address, mac) = other;
        ip(&format!("neighbour replace {address} lladdr {mac} dev eth0 nud permanent"));
    });
    namespace
}

fn set<V: aya::Pod>(tables: &mut Tables, map: &str, index: u32, value: V) {
    let map = tables.object.map_mut(map).expect("a map");
    Array::try_from(map).and_then(|mut map| map.set(index, &value, 0)).expect("set");
}
