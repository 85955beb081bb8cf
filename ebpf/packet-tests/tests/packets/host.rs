//! Published ports for the node's own processes.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking")]
use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread::{self, JoinHandle},
};

use shoal_maps::{EgressInterface, EgressInterfaceKey};
use shoal_packet_tests::{Family, Node, Port, in_both_families};
use shoal_test_support::PATIENCE;

const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// More than fits in a connection's first packets.
const BYTES: usize = 300_000;

/// Container A is a task of a service that publishes 8080/tcp and 8053/udp; 8081/tcp has no task.
fn node(family: Family) -> Node {
    let mut node = Node::new();
    node.masquerade();
    node.loopback();
    node.configure(Port::ContainerA, family.ingress(2), family.ingress(1));
    let a = node.a;
    let tables = &mut node.tables;
    tables.endpoint(family.ingress(2), INGRESS, 2, a);
    tables.ingress_task(2, None, family.ingress(2), 2);
    tables.port(8_080, TCP, 80, WEB, &[2]);
    tables.port(8_081, TCP, 80, WEB, &[]);
    tables.port(8_053, UDP, 53, WEB, &[2]);
    node
}

/// The addresses by which the node's processes reach the node.
fn names(family: Family) -> [IpAddr; 2] {
    [family.loopback(), family.outside(1)]
}

/// The task's listener. A test cannot bind a second one: a process that another test is starting
/// holds a copy of the first until its `exec`.
fn listen(node: &Node, family: Family) -> TcpListener {
    node.run(Port::ContainerA, move || TcpListener::bind((family.ingress(2), 80)).unwrap())
}

/// Makes the task echo one connection, and returns the caller's address as the task sees it.
fn echo(listener: &TcpListener) -> JoinHandle<IpAddr> {
    let listener = listener.try_clone().unwrap();
    thread::spawn(move || {
        let (mut stream, caller) = listener.accept().unwrap();
        let mut bytes = vec![0; BYTES];
        stream.read_exact(&mut bytes).unwrap();
        stream.write_all(&bytes).unwrap();
        caller.ip()
    })
}

in_both_families! {
    fn a_published_port_answers_on_localhost_and_on_the_nodes_address(f) {
        let node = node(f);
        let listener = listen(&node, f);
        for name in names(f) {
            let task = echo(&listener);
            let to = SocketAddr::from((name, 8_080));
            let mut stream = TcpStream::connect_timeout(&to, PATIENCE).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            assert_eq!(stream.peer_addr().unwrap(), to);
            let sent: Vec<u8> = (0..BYTES).map(|i| (i % 251) as u8).collect();
            stream.write_all(&sent).unwrap();
            let mut got = vec![0; BYTES];
            stream.read_exact(&mut got).unwrap();
            assert!(got == sent, "{name}: what comes back is not what was sent");
            assert_eq!(task.join().unwrap(), f.outside(1), "the task sees the node");
        }
    }
    fn a_port_published_on_localhost_answers_there_and_not_on_the_nodes_address(f) {
        let mut node = node(f);
        node.tables.host_port_on(f.loopback(), 9_000, TCP, 80, (f.ingress(2), 2));
        let task = echo(&listen(&node, f));
        let to = SocketAddr::from((f.loopback(), 9_000));
        let mut stream = TcpStream::connect_timeout(&to, PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let sent = vec![7; BYTES];
        stream.write_all(&sent).unwrap();
        let mut got = vec![0; BYTES];
        stream.read_exact(&mut got).unwrap();
        assert!(got == sent);
        task.join().unwrap();
        let refused = TcpStream::connect_timeout(&(f.outside(1), 9_000).into(), PATIENCE);
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
    fn a_published_port_answers_datagrams_too(f) {
        let node = node(f);
        let task = node.run(Port::ContainerA, move || UdpSocket::bind((f.ingress(2), 53)).unwrap());
        task.set_read_timeout(Some(PATIENCE)).unwrap();
        for name in names(f) {
            let socket = UdpSocket::bind(f.any()).unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            for round in 0..3_u8 {
                socket.send_to(&[round], (name, 8_053)).unwrap();
                let mut got = [9];
                let (_, caller) = task.recv_from(&mut got).unwrap();
                task.send_to(&got, caller).unwrap();
                assert_eq!(socket.recv_from(&mut got).unwrap(), (1, (name, 8_053).into()));
                assert_eq!(got, [round]);
            }
        }
    }
    fn a_port_without_a_task_refuses_at_once(f) {
        let _node = node(f);
        for name in names(f) {
            let refused = TcpStream::connect_timeout(&(name, 8_081).into(), PATIENCE).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{name}");
        }
    }
    fn a_ban_cuts_no_connection_that_the_host_has_opened_from_a_published_port(f) {
        let mut node = node(f);
        node.configure(Port::Outside, f.outside(8), f.outside(1));
        let listener = node.run(Port::Outside, move || TcpListener::bind((f.outside(8), 2_377)).unwrap());
        let mut stream = TcpStream::connect_timeout(&listener.local_addr().unwrap(), PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        node.tables.port(stream.local_addr().unwrap().port(), TCP, 80, WEB, &[2]);
        crate::clients::ban(&mut node.tables, f.outside(8), 0, u64::MAX);
        listener.accept().unwrap().0.write_all(b"x").unwrap();
        assert_eq!(stream.read(&mut [0; 1]).unwrap(), 1);
    }
    fn the_hosts_connections_to_other_hosts_are_answered_at_a_port_that_is_published(f) {
        let mut node = node(f);
        node.configure(Port::Outside, f.outside(8), f.outside(1));
        let (listener, server) = node.run(Port::Outside, move || {
            let address = (f.outside(8), 2_377);
            (TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap())
        });
        let mut stream = TcpStream::connect_timeout(&listener.local_addr().unwrap(), PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        node.tables.port(stream.local_addr().unwrap().port(), TCP, 80, WEB, &[2]);
        let (mut served, _) = listener.accept().unwrap();
        served.write_all(b"x").unwrap();
        assert_eq!(stream.read(&mut [0; 1]).unwrap(), 1);

        let task = node.run(Port::ContainerA, move || UdpSocket::bind((f.ingress(2), 53)).unwrap());
        node.tables.port(8_054, UDP, 53, WEB, &[2]);
        let [client, _listener] = [8_053, 8_054].map(|port| UdpSocket::bind((f.outside(1), port)).unwrap());
        client.connect(server.local_addr().unwrap()).unwrap();
        // A server of the host does not take its port from the service.
        for (port, receiver) in [(8_053, &client), (8_054, &task)] {
            receiver.set_read_timeout(Some(PATIENCE)).unwrap();
            server.send_to(b"y", (f.outside(1), port)).unwrap();
            assert_eq!(receiver.recv(&mut [0; 1]).unwrap(), 1, "{port}");
        }
    }
    fn connections_to_the_nodes_own_services_are_unchanged_even_from_a_published_port(f) {
        let _node = node(f);
        for name in names(f) {
            let listener = TcpListener::bind((name, 0)).unwrap();
            let stream = TcpStream::connect_timeout(&listener.local_addr().unwrap(), PATIENCE);
            let (mut served, _) = listener.accept().unwrap();
            served.write_all(b"x").unwrap();
            assert_eq!(stream.unwrap().read(&mut [0; 1]).unwrap(), 1);
            // The client's own port is the published one, and the server replies to it.
            let client = UdpSocket::bind((name, 8_053)).unwrap();
            client.set_read_timeout(Some(PATIENCE)).unwrap();
            let server = UdpSocket::bind((name, 0)).unwrap();
            client.send_to(b"x", server.local_addr().unwrap()).unwrap();
            let (_, from) = server.recv_from(&mut [0; 1]).unwrap();
            server.send_to(b"y", from).unwrap();
            assert_eq!(client.recv_from(&mut [0; 1]).unwrap().0, 1);
        }
    }
}

#[test]
fn localhost_reaches_a_published_port_although_the_uplink_has_no_ipv4_address() {
    shoal_packet_tests::isolated(|| {
        let f = Family::V4;
        let mut node = node(f);
        let uplink = EgressInterfaceKey { ifindex: node.uplink, version: 4 };
        let mut links = node.tables.hash::<EgressInterfaceKey, EgressInterface>("EGRESS_LINKS");
        links.remove(&uplink).unwrap();
        node.tables.remove("NODE_ADDRESSES", f.outside(1));
        let substitute = IpAddr::from([169, 254, 64, 201]);
        node.tables.node_address(substitute);
        let task = echo(&listen(&node, f));
        let to = SocketAddr::from((f.loopback(), 8_080));
        let mut stream = TcpStream::connect_timeout(&to, PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&vec![7; BYTES]).unwrap();
        stream.read_exact(&mut vec![0; BYTES]).unwrap();
        assert_eq!(task.join().unwrap(), substitute);
    });
}
