//! Several workers: distribution of flows, and flows whose worker is blocked on the path.

use crate::support::{Net, Node, WORKERS, eventually, pair, run, spawn_in, transfer, try_run};
use shoal_overlay::{Engine, Peer};
use shoal_test_support::{PATIENCE, timing};
use std::{
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

/// Opens connections until this number of workers has a session at both nodes.
fn connect_until_workers(a: &Node, b: &Node, workers: usize) {
    let end = Instant::now() + PATIENCE;
    while [a.status_of(b).workers, b.status_of(a).workers] != [workers; 2] {
        assert!(Instant::now() < end, "{:?} {:?}", a.status_of(b), b.status_of(a));
        transfer(a, b, b.overlay4(), 1 << 16);
        transfer(b, a, a.overlay6(), 1 << 16);
    }
}

/// Drops datagrams that come from another port than the common one: those of workers beyond the
/// first.
fn block(node: &Node, is_blocked: bool) {
    // The lookup of the node's own addresses comes first by default. Move it behind the rule below.
    let _ = try_run(&format!("ip -n {} rule add pref 9 lookup local", node.namespace));
    let _ = try_run(&format!("ip -n {} rule del pref 0", node.namespace));
    let action = if is_blocked { "add" } else { "del" };
    for ports in ["1024-51819", "51821-65534"] {
        let rule = format!("ipproto udp dport 51820 sport {ports} pref 1 blackhole");
        run(&format!("ip -n {} rule {action} {rule}", node.namespace));
    }
}

#[test]
fn workers_share_the_flows_and_parallel_transfers_arrive_intact() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    connect_until_workers(&a, &b, WORKERS.into());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| transfer(&a, &b, b.overlay4(), 8 << 20));
            scope.spawn(|| transfer(&b, &a, a.overlay6(), 8 << 20));
        }
    });
    assert_eq!([a.status_of(&b).handshakes, b.status_of(&a).handshakes], [1; 2]);
    // Other reasons may count: of two simultaneous handshakes one is abandoned, and gets a late
    // response.
    for reason in ["not_authentic", "malformed", "replayed", "source_not_allowed"] {
        assert_eq!([a.drops(reason), b.drops(reason)], [0; 2], "{reason}");
    }
}

#[test]
fn flows_of_a_blocked_worker_use_the_first_one_until_it_works_again() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    block(&b, true);
    // Some of these flows belong to workers whose handshakes are never answered.
    for _ in 0..20 {
        transfer(&a, &b, b.overlay4(), 1 << 16);
    }
    assert_eq!(a.status_of(&b).workers, 1);

    block(&b, false);
    connect_until_workers(&a, &b, WORKERS.into());
    // Blocks the workers while their flows are active.
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| transfer(&a, &b, b.overlay4(), 24 << 20));
        }
        thread::sleep(Duration::from_millis(50));
        block(&b, true);
    });
    if timing::is_on() {
        assert!(a.engine.unresponsive().is_empty(), "the peer responds");
    }
    // A peer that has no CPU for half a second is unresponsive until its next response.
    eventually("the peer responds despite the block", || a.engine.unresponsive().is_empty());
    block(&b, false);
    transfer(&a, &b, b.overlay4(), 1 << 20);
}

#[test]
fn no_worker_loses_its_first_packets_to_a_peer_that_has_restarted() {
    const FLOWS: usize = 60;
    let net = Net::new(2);
    let [a, b] = pair(&net);
    connect_until_workers(&a, &b, WORKERS.into());
    // The workers' last packets are answered, and their ticks see that they are idle.
    thread::sleep(Duration::from_secs(2));
    // Both nodes may have begun a handshake.
    let earlier = a.status_of(&b).handshakes;
    let key = b.key.clone();
    drop(b);
    let b = Node::start_with(&net, 1, key);
    // As between nodes, a keepalive begins the first session.
    b.engine.set_peers(vec![Peer { keepalive: Some(25), ..b.as_known(&a) }]).unwrap();
    eventually("a new session", || a.status_of(&b).handshakes > earlier);

    let to = (b.overlay4(), 7);
    let server = spawn_in(&b.namespace, move || UdpSocket::bind(to)).join().unwrap().unwrap();
    let send = move |_| UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", to).map(drop);
    spawn_in(&a.namespace, move || (0..FLOWS).try_for_each(send)).join().unwrap().unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!((0..FLOWS).take_while(|_| server.recv(&mut [0]).is_ok()).count(), FLOWS);
    connect_until_workers(&a, &b, WORKERS.into());
}

#[test]
fn the_first_worker_serves_peers_that_announce_no_workers() {
    let net = Net::new(2);
    let [a, b] = [Node::start(&net, 0), Node::start(&net, 1)];
    // Without overlay addresses the nodes do not announce their workers.
    for (node, other) in [(&a, &b), (&b, &a)] {
        let peer = Peer { overlay_addresses: None, ..other.as_peer(Net::underlay4(other.number)) };
        node.engine.set_peers(vec![peer]).unwrap();
    }
    for _ in 0..10 {
        transfer(&a, &b, b.overlay4(), 1 << 20);
    }
    assert_eq!([a.status_of(&b).workers, b.status_of(&a).workers], [1; 2]);
}
