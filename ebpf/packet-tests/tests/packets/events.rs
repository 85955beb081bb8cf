//! The events that the programs report about single connections, and their measurements of TCP.
use std::{
    io::{ErrorKind, Read},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use shoal_maps::{Address, DropReason, EventHook, EventVerdict, TcpSide};
use shoal_packet_tests::{
    Cgroup, Family, Frame, Node, Port, Tables, in_both_families, ip, wait_for_address,
};
use shoal_test_support::eventually;

const APP: u64 = 1;
const DB: u64 = 2;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;

/// Container A is task 2 on the network `app`, B is task 5 on `db`; port 8080 is task 2's port 80.
fn node(f: Family) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    node.tables.endpoint(f.app(2), APP, 2, a);
    node.tables.endpoint(f.db(5), DB, 5, b);
    node.tables.endpoint(f.ingress(2), INGRESS, 2, a);
    node.tables.node_address(f.outside(1));
    node.tables.ingress_task(2, None, f.ingress(2), 2);
    node.tables.port(8_080, TCP, 80, WEB, &[2]);
    node
}

in_both_families! {
    fn a_dropped_packet_is_reported_with_its_reason_and_first_bytes(f) {
        let mut node = node(f);
        node.tables.listen();
        let sent = Frame::tcp((f.app(2), 4_000), (f.db(5), 80));
        node.expect_drop(Port::ContainerA, &sent, DropReason::OtherNetwork);
        let events = node.tables.take_events();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(events[0].verdict, EventVerdict::Dropped as u8);
        assert_eq!(events[0].reason, DropReason::OtherNetwork as u8);
        assert_eq!(events[0].hook, EventHook::Container as u8);
        let sent = sent.ip();
        assert_eq!(events[0].rest[14..], sent[..sent.len().min(98)]);
    }
    fn a_new_connection_to_a_published_port_is_reported_once_with_its_task(f) {
        let mut node = node(f);
        node.tables.listen();
        let [from, to] = [(f.outside(9), 4_000), (f.outside(1), 8_080)];
        node.forward(Port::Outside, &Frame::syn(from, to, 1_400));
        node.forward(Port::Outside, &Frame::tcp(from, to));
        let events = node.tables.take_events();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!((events[0].verdict, events[0].task), (EventVerdict::Forwarded as u8, 2));
    }
    fn nothing_is_reported_without_a_reader(f) {
        let mut node = node(f);
        let sent = Frame::tcp((f.app(2), 4_000), (f.db(5), 80));
        node.expect_drop(Port::ContainerA, &sent, DropReason::OtherNetwork);
        assert_eq!((node.tables.take_events(), node.tables.lost()), (vec![], 0));
    }
    fn events_beyond_the_allowance_are_counted_as_lost(f) {
        let mut node = node(f);
        node.tables.listen();
        node.tables.exhaust_allowance();
        let sent = Frame::tcp((f.app(2), 4_000), (f.db(5), 80));
        node.expect_drop(Port::ContainerA, &sent, DropReason::OtherNetwork);
        assert_eq!((node.tables.take_events(), node.tables.lost()), (vec![], 1));
    }
}

/// A service at `app(100)` with one backend.
fn service(tables: &mut Tables, f: Family, cookie: u64, backend: u8) -> SocketAddr {
    let task = (f.app(backend), u64::from(backend));
    // On this node, so that the task's own sockets count, too.
    tables.endpoint(task.0, APP, task.1, 1);
    tables.vip(f.app(100), WEB, APP, &[task]);
    tables.caller(cookie, APP);
    (f.app(100), 80).into()
}

/// The kernel reports the end of a connection to the programs with a delay.
fn becomes(tables: &mut Tables, task: u64, side: TcpSide, wanted: [u64; 3]) {
    eventually(&format!("{wanted:?} at {side:?}"), || tables.measured(task, side) == wanted);
}

fn reported_and_measured(f: Family, cgroup: &mut Cgroup) {
    let vip = service(&mut cgroup.tables, f, cgroup.cookie, 11);
    cgroup.tables.listen();
    let listener = TcpListener::bind((f.app(11), 80)).expect("a listener");
    let mut stream = TcpStream::connect(vip).expect("connected");
    drop(listener.accept().expect("a caller"));
    let _ = stream.read(&mut [0]);
    let events = cgroup.tables.take_events();
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!((events[0].verdict, events[0].task), (EventVerdict::Forwarded as u8, 11));
    assert_eq!(events[0].rest, Address::from(vip.ip()).0);
    becomes(&mut cgroup.tables, 11, TcpSide::Client, [1, 0, 0]);
    becomes(&mut cgroup.tables, 11, TcpSide::Server, [1, 0, 0]);
    drop((stream, listener));
    assert_eq!(TcpStream::connect(vip).expect_err("refused").kind(), ErrorKind::ConnectionRefused);
    becomes(&mut cgroup.tables, 11, TcpSide::Client, [1, 1, 0]);
}

fn counted_at_the_task(f: Family, cgroup: &mut Cgroup) {
    let vip = service(&mut cgroup.tables, f, cgroup.cookie, 11);
    let task = SocketAddr::from((f.app(11), 80));
    let listener = TcpListener::bind(task).expect("a listener");
    // Those that bypass the service stand for other nodes' connections.
    let streams = [vip, task, task].map(|to| TcpStream::connect(to).expect("connected"));
    let accepted = [0; 3].map(|_| listener.accept().expect("a caller"));
    let open = |tables: &mut Tables| {
        let stats = tables.stats(11).expect("counters");
        (stats.active, stats.accepted, stats.others)
    };
    assert_eq!(open(&mut cgroup.tables), (1, 3, 2));
    drop((streams, accepted));
    eventually("no open connection", || open(&mut cgroup.tables) == (0, 0, 0));
}

fn unanswered(f: Family, cgroup: &mut Cgroup) {
    let vip = service(&mut cgroup.tables, f, cgroup.cookie, 50);
    // A link into which packets go and from which none return.
    ip("link add hole type veth peer name away");
    ip("link set hole up");
    ip("link set away up");
    let (own, bits) = if f == Family::V4 { (f.db(1), 32) } else { (f.db(1), 128) };
    let nodad = if f == Family::V6 { " nodad" } else { "" };
    ip(&format!("address add {own}/{bits} dev hole{nodad}"));
    wait_for_address(own);
    ip(&format!("route add {}/{bits} dev hole src {own}", f.app(50)));
    ip(&format!("neighbour add {} lladdr 02:00:00:00:00:01 dev hole nud permanent", f.app(50)));
    let error =
        TcpStream::connect_timeout(&vip, Duration::from_millis(100)).expect_err("no answer");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    becomes(&mut cgroup.tables, 50, TcpSide::Client, [0, 0, 1]);
}

fn refused(f: Family, cgroup: &mut Cgroup) {
    cgroup.tables.caller(cgroup.cookie, shoal_maps::id(shoal_maps::INTERNAL));
    let vip = service(&mut cgroup.tables, f, 0, 11);
    cgroup.tables.listen();
    assert!(TcpStream::connect(vip).is_err());
    let events = cgroup.tables.take_events();
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0].verdict, EventVerdict::Refused as u8);
    assert_eq!(events[0].reason, DropReason::OtherNetwork as u8);
}

macro_rules! in_a_cgroup {
    ($($name:ident: $body:path;)*) => {
        $(mod $name {
            use super::*;
            #[test]
            fn v4() {
                Cgroup::run(concat!(stringify!($name), "::v4"), |cgroup| $body(Family::V4, cgroup));
            }
            #[test]
            fn v6() {
                Cgroup::run(concat!(stringify!($name), "::v6"), |cgroup| $body(Family::V6, cgroup));
            }
        })*
    };
}

in_a_cgroup! {
    a_connection_is_reported_and_its_handshake_and_refusal_are_measured: reported_and_measured;
    connections_at_a_tasks_own_sockets_are_counted: counted_at_the_task;
    a_connection_that_nobody_answers_is_counted_as_that: unanswered;
    a_socket_that_is_not_attached_is_reported_as_refused: refused;
}
