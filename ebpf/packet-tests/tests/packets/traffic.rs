//! Real network stacks behind the programs, with aggregated packets and checksum offload, which
//! hand-made packets do not have.
use std::{
    io::{Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    thread,
};

use shoal_packet_tests::{Family, Node, Port, in_both_families};
use shoal_test_support::PATIENCE;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
/// Enough for packets of 64 kB in both directions.
const BYTES: usize = 2_000_000;

/// Echoes one connection at a port of a container and returns the caller's address.
fn echo(node: &Node, at: Port, address: SocketAddr) -> thread::JoinHandle<SocketAddr> {
    node.run(at, move || echo_here(address))
}

/// The same in the calling thread's namespace, which the new thread inherits.
fn echo_here(address: SocketAddr) -> thread::JoinHandle<SocketAddr> {
    let listener = TcpListener::bind(address).expect("a listener");
    thread::spawn(move || {
        let (mut stream, caller) = listener.accept().expect("a caller");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let mut bytes = vec![0; BYTES];
        stream.read_exact(&mut bytes).expect("the question");
        stream.write_all(&bytes).expect("the answer");
        caller
    })
}

/// Sends bytes from a container and reads them back; returns the caller's own address.
fn call(node: &Node, from: Port, address: SocketAddr) -> SocketAddr {
    node.run(from, move || call_from_here(address))
}

/// The same in the calling thread's namespace.
fn call_from_here(address: SocketAddr) -> SocketAddr {
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE).expect("connected");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let question: Vec<u8> = (0..BYTES).map(|i| (i % 251) as u8).collect();
    let mut writer = stream.try_clone().expect("a second handle");
    let sent = question.clone();
    let writing = thread::spawn(move || writer.write_all(&sent).expect("sent"));
    let mut answer = vec![0; BYTES];
    stream.read_exact(&mut answer).expect("the answer");
    writing.join().expect("written");
    assert!(answer == question, "the answer differs");
    stream.local_addr().expect("its address")
}

fn attach(node: &mut Node, at: Port, address: IpAddr, gateway: IpAddr, network: u64, task: u64) {
    let ifindex = if at == Port::ContainerA { node.a } else { node.b };
    node.tables.endpoint(address, network, task, ifindex);
    node.configure(at, address, gateway);
}

/// A node whose container A is `app(2)` and may connect outside the cluster.
fn outbound(f: Family) -> Node {
    let mut node = Node::new();
    node.masquerade();
    attach(&mut node, Port::ContainerA, f.app(2), f.app(1), APP, 2);
    node.tables.outbound(f.app(2));
    node
}

in_both_families! {
    fn bulk_tcp_between_containers(f) {
        let mut node = Node::new();
        attach(&mut node, Port::ContainerA, f.app(2), f.app(1), APP, 2);
        attach(&mut node, Port::ContainerB, f.app(3), f.app(1), APP, 3);
        let server = echo(&node, Port::ContainerB, (f.app(3), 80).into());
        let client = call(&node, Port::ContainerA, (f.app(3), 80).into());
        assert_eq!(server.join().expect("served"), client);
        let traffic = node.tables.traffic(3);
        assert!(traffic.rx_bytes > BYTES as u64 && traffic.tx_bytes > BYTES as u64, "{traffic:?}");
    }
    fn bulk_tcp_through_a_vip_without_the_socket_programs(f) {
        let mut node = Node::new();
        attach(&mut node, Port::ContainerA, f.app(2), f.app(1), APP, 2);
        attach(&mut node, Port::ContainerB, f.app(3), f.app(1), APP, 3);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        let server = echo(&node, Port::ContainerB, (f.app(3), 80).into());
        let client = call(&node, Port::ContainerA, (f.app(100), 80).into());
        assert_eq!(server.join().expect("served"), client);
    }
    fn bulk_tcp_of_a_task_to_itself_through_its_vip(f) {
        let mut node = Node::new();
        attach(&mut node, Port::ContainerA, f.app(2), f.app(1), APP, 2);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(2), 2)]);
        let server = echo(&node, Port::ContainerA, (f.app(2), 80).into());
        let client = call(&node, Port::ContainerA, (f.app(100), 80).into());
        assert_eq!(server.join().expect("served"), (f.app(100), client.port()).into());
    }
    fn bulk_tcp_from_a_container_to_outside_comes_from_the_node(f) {
        let mut node = outbound(f);
        node.configure(Port::Outside, f.outside(9), f.outside(1));
        let server = echo(&node, Port::Outside, (f.outside(9), 443).into());
        call(&node, Port::ContainerA, (f.outside(9), 443).into());
        assert_eq!(server.join().expect("served").ip(), f.outside(1));
        let traffic = node.tables.traffic(2);
        assert!(traffic.rx_bytes > BYTES as u64 && traffic.tx_bytes > BYTES as u64, "{traffic:?}");
    }
    fn a_container_reaches_its_hosts_own_services(f) {
        let node = outbound(f);
        let server = echo_here((f.outside(1), 22).into());
        call(&node, Port::ContainerA, (f.outside(1), 22).into());
        let seen = server.join().expect("served").ip();
        let gateway = if f == Family::V4 { "169.254.83.104" } else { "fe80::5368" };
        assert_eq!(seen.to_string(), gateway);
    }
    fn the_host_and_a_container_on_its_own_network_reach_each_other_without_translation(f) {
        let mut node = outbound(f);
        node.gateway(f);
        node.tables.host_route(f.app(2));
        let server = echo(&node, Port::ContainerA, (f.app(2), 80).into());
        let client = call_from_here((f.app(2), 80).into());
        assert_eq!((server.join().expect("served"), client.ip()), (client, f.app(1)));
        for own in [f.app(1), f.outside(1)] {
            let server = echo_here((own, 22).into());
            let client = call(&node, Port::ContainerA, (own, 22).into());
            assert_eq!((server.join().expect("served"), client.ip()), (client, f.app(2)));
        }
    }
    fn a_container_reaches_a_published_port_at_the_gateway_of_its_network(f) {
        let mut node = outbound(f);
        node.gateway(f);
        node.tables.host_route(f.app(2));
        attach(&mut node, Port::ContainerB, f.ingress(3), f.ingress(1), INGRESS, 3);
        node.tables.ingress_task(3, None, f.ingress(3), 3);
        node.tables.port(8_080, TCP, 80, WEB, &[3]);
        let server = echo(&node, Port::ContainerB, (f.ingress(3), 80).into());
        call(&node, Port::ContainerA, (f.app(1), 8_080).into());
        assert_eq!(server.join().expect("served").ip(), f.app(1));
    }
    fn a_container_reaches_a_published_port_at_its_own_node(f) {
        let mut node = outbound(f);
        attach(&mut node, Port::ContainerB, f.ingress(3), f.ingress(1), INGRESS, 3);
        node.tables.ingress_task(3, None, f.ingress(3), 3);
        node.tables.port(8_080, TCP, 80, WEB, &[3]);
        let server = echo(&node, Port::ContainerB, (f.ingress(3), 80).into());
        call(&node, Port::ContainerA, (f.outside(1), 8_080).into());
        assert_eq!(server.join().expect("served").ip(), f.outside(1));
    }
    fn bulk_tcp_from_outside_to_a_published_port_sees_the_real_client(f) {
        let mut node = Node::new();
        attach(&mut node, Port::ContainerA, f.ingress(2), f.ingress(1), INGRESS, 2);
        node.configure(Port::Outside, f.outside(9), f.outside(1));
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.port(8_080, TCP, 80, WEB, &[2]);
        let server = echo(&node, Port::ContainerA, (f.ingress(2), 80).into());
        let client = call(&node, Port::Outside, (f.outside(1), 8_080).into());
        assert_eq!((server.join().expect("served"), client.ip()), (client, f.outside(9)));
        assert_eq!(node.tables.stats(2).expect("statistics").connections, 1);
    }
}
