//! Engines that reach each other only through a relay or over a byte stream.

use crate::support::{MTU, Net, Node, WORKERS, config, eventually, run, spawn_in, transfer};
use shoal_overlay::{Engine, PathKind, PathOptions, Peer, PrivateKey, UserspaceEngine};
use shoal_test_support::PATIENCE;
use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
};

/// The node that accepts streams.
const MANAGER: usize = 0;

fn peers_of(node: &Node, nodes: &[Node]) -> Vec<Peer> {
    let peer = |other: &Node| {
        let mut options = PathOptions { relays: true, ..PathOptions::default() };
        if other.number == MANAGER {
            options.stream_addresses.push(SocketAddr::new(Net::underlay4(MANAGER), 2377));
        }
        Peer { paths: Some(options), keepalive: Some(25), ..node.as_known(other) }
    };
    nodes.iter().filter(|other| other.number != node.number).map(peer).collect()
}

/// Adds peers without addresses, so many that the engine works on demand.
fn many_peers_of(node: &Node, nodes: &[Node]) -> Vec<Peer> {
    let absent = |_| Peer {
        public_key: PrivateKey::generate().public_key(),
        endpoint: None,
        allowed_ips: Vec::new(),
        overlay_addresses: None,
        ..node.as_known(node)
    };
    peers_of(node, nodes).into_iter().chain((0..10).map(absent)).collect()
}

/// Starts nodes of which the last drops the datagrams that match this nftables expression.
fn start<const N: usize>(net: &Net, blocked: &str) -> [Node; N] {
    start_with(net, blocked, peers_of)
}

fn start_with<const N: usize>(
    net: &Net,
    blocked: &str,
    peers_of: fn(&Node, &[Node]) -> Vec<Peer>,
) -> [Node; N] {
    let chain = format!("chain c {{ type filter hook input priority 0 ; {blocked} drop ; }}");
    run(&format!("ip netns exec {} nft table ip t {{ {chain} ; }}", net.node(N - 1)));
    let nodes: [Node; N] = std::array::from_fn(|number| Node::start(net, number));
    for node in &nodes {
        node.engine.set_peers(peers_of(node, &nodes)).unwrap();
    }
    nodes
}

fn from(node: usize) -> String {
    format!("ip saddr {}", Net::underlay4(node))
}

fn wait_for_path(one: &Node, other: &Node, kind: PathKind) {
    eventually(&format!("a path that is {}", kind.name()), || {
        [one.status_of(other), other.status_of(one)].iter().all(|status| {
            status.chosen.is_some_and(|chosen| chosen.kind == kind) && status.handshakes > 0
        })
    });
}

fn transfer_both_ways(one: &Node, other: &Node) {
    transfer(one, other, other.overlay4(), 2_000_000);
    transfer(other, one, one.overlay6(), 2_000_000);
}

#[test]
fn a_relay_carries_full_packets_until_the_direct_path_opens() {
    let net = Net::new(3);
    let [relay, a, b] = start(&net, &from(1));
    wait_for_path(&a, &b, PathKind::Relayed);
    transfer_both_ways(&a, &b);
    assert!(relay.status_of(&a).rx_bytes < 1_000_000, "the relay decrypted the transfer");
    eventually("the full MTU", || {
        a.status_of(&b).path.is_some_and(|(path, _)| path.mtu == Some(MTU as u16))
    });

    run(&format!("ip netns exec {} nft flush ruleset", b.namespace));
    a.engine.probe_paths().unwrap();
    eventually("plain WireGuard", || a.status_of(&b).chosen.or(b.status_of(&a).chosen).is_none());
    drop(relay);
    transfer_both_ways(&a, &b);
}

#[test]
fn traffic_moves_to_another_relay_and_the_first_counts_what_it_denies() {
    let net = Net::new(4);
    let [first, second, a, b] = start(&net, &from(2));
    wait_for_path(&a, &b, PathKind::Relayed);
    let relay =
        || a.status_of(&b).chosen.and_then(|chosen| chosen.relay).map(|relay| IpAddr::V4(relay.0));
    for [off, on] in [[&first, &second], [&second, &first]] {
        on.engine.set_relaying(true);
        off.engine.set_relaying(false);
        transfer_both_ways(&a, &b);
        assert_eq!(relay(), Some(on.overlay4()));
    }
    assert!(second.drops("relay_denied") > 0);
}

#[test]
fn among_many_peers_the_first_packet_waits_for_a_relay_and_sessions_survive_a_handover() {
    let net = Net::new(3);
    let mut nodes: [Node; 3] = start_with(&net, &from(1), many_peers_of);
    let [manager, a, b] = &nodes;
    eventually("sessions with the anchor", || {
        [a, b].iter().all(|node| manager.status_of(node).handshakes > 0)
    });
    let to = SocketAddr::new(b.overlay4(), 7);
    let server = spawn_in(&b.namespace, move || UdpSocket::bind(to)).join().unwrap().unwrap();
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    let send = move || UdpSocket::bind("0.0.0.0:0")?.send_to(b"first", to);
    spawn_in(&a.namespace, send).join().unwrap().unwrap();
    assert_eq!(server.recv(&mut [0; 10]).unwrap(), 5);
    eventually("sustained traffic uses all workers", || {
        transfer_both_ways(a, manager);
        a.status_of(manager).workers == usize::from(WORKERS)
    });

    let state = a.engine.hand_over().unwrap();
    let config = config(&a.key);
    let new = spawn_in(&a.namespace, || UserspaceEngine::take_over(config, state).unwrap());
    let new = new.join().unwrap();
    new.set_peers(many_peers_of(a, &nodes)).unwrap();
    eventually("the sessions of the new engine", || new.is_ready());
    a.engine.pause().unwrap();
    new.resume().unwrap();
    nodes[1].engine = new;
    transfer_both_ways(&nodes[2], &nodes[1]);
}

#[test]
fn a_stranger_is_not_relayed() {
    let net = Net::new(4);
    let [relay, _a, _b] = start(&net, &from(3));
    let frame = [&[0x51, 10, 77, 0, 2, 0, 10, 77, 0, 3][..], &[4; 100]].concat();
    let socket = spawn_in(net.node(3), || UdpSocket::bind("0.0.0.0:0").unwrap()).join().unwrap();
    for _ in 0..20 {
        socket.send_to(&frame, (Net::underlay4(0), relay.engine.listen_port())).unwrap();
    }
    eventually("the frames are counted", || relay.drops("relay_denied") >= 20);
}

#[test]
fn a_new_engine_gets_its_sessions_through_the_relay_before_it_takes_over() {
    let net = Net::new(3);
    let mut nodes: [Node; 3] = start(&net, &from(1));
    wait_for_path(&nodes[1], &nodes[2], PathKind::Relayed);
    for at in [1, MANAGER] {
        let old = &nodes[at];
        let state = old.engine.hand_over().unwrap();
        let config = config(&old.key);
        let new = spawn_in(&old.namespace, || UserspaceEngine::take_over(config, state).unwrap());
        let new = new.join().unwrap();
        new.set_peers(peers_of(old, &nodes)).unwrap();
        eventually("the sessions of the new engine", || new.is_ready());
        old.engine.pause().unwrap();
        new.resume().unwrap();
        nodes[at].engine = new;
        transfer_both_ways(&nodes[1], &nodes[2]);
    }
}

#[test]
fn a_node_without_udp_reaches_all_others_through_one_stream() {
    let net = Net::new(3);
    let [manager, a, b] = start(&net, "meta l4proto udp");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dialing = b.engine.streams().unwrap();
    let accepting = manager.engine.streams().unwrap();
    runtime.spawn(async move {
        loop {
            let dial = dialing.next_dial().await;
            let (near, far) = tokio::io::duplex(10_000);
            for (streams, dialed, end) in
                [(&dialing, Some(dial.member), near), (&accepting, None, far)]
            {
                let streams = Arc::clone(streams);
                tokio::spawn(async move { streams.carry(dialed, async { Ok(end) }).await });
            }
        }
    });
    for other in [&manager, &a] {
        wait_for_path(other, &b, PathKind::Tls);
        transfer_both_ways(other, &b);
    }
}
