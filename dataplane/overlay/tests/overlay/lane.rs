//! The lane between two engines, and what the host's firewall and routes do to it.

use crate::support::{Net, Node, config, eventually, pair, run, spawn_in};
use shoal_overlay::{Engine, EngineConfig, LaneState, Peer, PrivateKey};
use shoal_test_support::{PATIENCE, timing};
use std::{
    io::{self, Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// A connection to a server that sends everything back.
fn connect(from: &Node, to: &Node, address: IpAddr) -> TcpStream {
    let listen = move || TcpListener::bind((address, 0)).unwrap();
    let listener = spawn_in(&to.namespace, listen).join().unwrap();
    let target = listener.local_addr().unwrap();
    let client = spawn_in(&from.namespace, move || TcpStream::connect(target).unwrap());
    let (client, (server, _)) = (client.join().unwrap(), listener.accept().unwrap());
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    thread::spawn(move || io::copy(&mut &server, &mut &server));
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client
}

fn ask(mut stream: &TcpStream) -> io::Result<()> {
    (0..20).try_for_each(|n| {
        let mut answer = [0; 100];
        stream.write_all(&[n; 100])?;
        stream.read_exact(&mut answer).map(|()| assert_eq!(answer, [n; 100]))
    })
}

/// Sends requests until both directions have taken the lane, and passed the device by.
fn use_lane(a: &Node, b: &Node, stream: &TcpStream) {
    let counted = || [a.status_of(b).lane_packets, b.status_of(a).lane_packets];
    let before = counted();
    eventually("packets in the lane", || {
        let read_by_engines = || a.device_packets() + b.device_packets();
        let read = read_by_engines();
        ask(stream).unwrap();
        read_by_engines() == read && counted().iter().zip(before).all(|(now, then)| *now > then)
    });
}

fn nft(namespace: &str, family: &str, hook: &str, rule: &str) {
    let chain = format!("chain c {{ type filter hook {hook} priority 0 ; {rule} ; }}");
    run(&format!("ip netns exec {namespace} nft table {family} t {{ {chain} ; }}"));
}

#[test]
fn requests_take_the_lane_in_both_families_and_follow_a_new_route() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    let streams = [b.overlay4(), b.overlay6()].map(|address| connect(&a, &b, address));
    streams.iter().for_each(|stream| use_lane(&a, &b, stream));
    assert_eq!(a.status_of(&b).lane, LaneState::Ready);

    a.ip(&format!("link add eth1 type veth peer name eth1 netns {}", b.namespace));
    for (node, other) in [(&a, 1), (&b, 0)] {
        node.ip("link set eth1 up");
        node.ip(&format!("route add {} dev eth1", Net::underlay4(other)));
    }
    let file = "/sys/class/net/eth0/statistics/tx_packets";
    let on_old_link = || run(&format!("ip netns exec {} cat {file}", a.namespace));
    eventually("the lane takes the new link", || {
        let before = on_old_link();
        use_lane(&a, &b, &streams[0]);
        on_old_link() == before
    });
    for reason in ["not_authentic", "malformed", "replayed", "source_not_allowed"] {
        assert_eq!([a.drops(reason), b.drops(reason)], [0; 2], "{reason}");
    }
}

#[test]
fn a_firewall_rule_on_the_port_stops_an_open_lane_and_the_peer_becomes_unresponsive() {
    for (node, hook) in [(0, "output"), (1, "input")] {
        let net = Net::new(2);
        let [a, b] = [Node::start(&net, 0), Node::start(&net, 1)];
        for (node, other) in [(&a, &b), (&b, &a)] {
            let endpoint = other.as_peer(Net::underlay6(other.number)).endpoint;
            node.engine.set_peers(vec![Peer { endpoint, ..node.as_known(other) }]).unwrap();
        }
        let stream = connect(&a, &b, b.overlay4());
        use_lane(&a, &b, &stream);
        nft(net.node(node), "inet", hook, "udp dport 51820 drop");
        stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let (closed, mut begun) = (Instant::now(), Duration::ZERO);
        while ask(&stream).is_ok() {
            assert!(
                begun < timing::limit(Duration::from_millis(1_500)),
                "{hook}: the lane is still open"
            );
            begun = closed.elapsed();
        }
        eventually("the peer is unresponsive", || a.status_of(&b).unresponsive);
    }
}

#[test]
fn the_engine_carries_the_packets_where_the_lane_cannot_and_a_check_says_why() {
    let net = Net::new(3);
    let without = EngineConfig { lane: false, ..config(&PrivateKey::generate()) };
    let nodes = [Node::start(&net, 0), Node::start(&net, 1), Node::start_as(&net, 2, without)];
    let [a, b, c] = &nodes;
    // The host translates the engine's datagrams, which it could not do with the lane's.
    let chain =
        "chain c { type nat hook postrouting priority 0 ; udp sport 51820 snat to :4500 ; }";
    run(&format!("ip netns exec {} nft table ip t {{ {chain} ; }}", a.namespace));
    Node::connect_all(&nodes);
    for (peer, state) in [(b, LaneState::Blocked), (c, LaneState::PeerLacks)] {
        let stream = connect(a, peer, peer.overlay4());
        a.engine.probe_paths().unwrap();
        eventually(state.name(), || ask(&stream).is_ok() && a.status_of(peer).lane == state);
        ask(&stream).unwrap();
        assert_eq!(a.status_of(peer).lane_packets, 0);
    }
    assert_eq!(c.status_of(a).lane, LaneState::Off);
}
