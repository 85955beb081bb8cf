//! Path probing between engines.

use crate::support::{DEVICE, MTU, Net, Node, eventually, pair, run, spawn_in, transfer};
use shoal_overlay::{Engine, PathReport, Peer};
use shoal_test_support::timing;
use std::{
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

/// Bytes around a packet in a datagram: IP and UDP headers, WireGuard's header and tag.
const OVERHEAD_V4: u16 = 60;
const OVERHEAD_V6: u16 = 80;

fn path(from: &Node, to: &Node) -> Option<PathReport> {
    from.status_of(to).path.map(|(path, _)| path)
}

/// Segment sizes of a node's connections, from its kernel.
fn segment_sizes(node: &Node) -> Vec<u16> {
    let sockets = run(&format!("ip netns exec {} ss -tinH state established", node.namespace));
    sockets
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("mss:"))
        .map(|size| size.parse().unwrap())
        .collect()
}

#[test]
fn a_path_is_measured_soon_after_the_first_packet() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    eventually("both have measured the path", || path(&a, &b).is_some() && path(&b, &a).is_some());
    for found in [path(&a, &b).unwrap(), path(&b, &a).unwrap()] {
        assert_eq!(found.mtu, u16::try_from(MTU).ok(), "{found:?}");
        assert!(found.loss.is_some_and(|loss| loss < 0.5), "{found:?}");
        let round_trip = found.round_trip.unwrap();
        assert!(round_trip > Duration::ZERO, "{found:?}");
        timing::at_most(round_trip, Duration::from_secs(1), "a round trip");
        // Both nodes have the same clock.
        assert!(found.clock_ahead.is_some_and(|ahead| ahead.abs() < 1.0), "{found:?}");
    }
}

/// The path MTU to an address, from the node's kernel.
fn path_mtu(node: &Node, to: IpAddr) -> Option<u16> {
    let route = run(&format!("ip -n {} route get {to}", node.namespace));
    route.split_once(" mtu ")?.1.split_whitespace().next()?.parse().ok()
}

#[test]
fn packets_fit_a_path_with_a_smaller_mtu() {
    test_smaller_path_mtu(Net::underlay4, OVERHEAD_V4);
}

#[test]
fn packets_fit_an_ipv6_path_with_a_smaller_mtu() {
    test_smaller_path_mtu(Net::underlay6, OVERHEAD_V6);
}

fn test_smaller_path_mtu(underlay: fn(usize) -> IpAddr, overhead: u16) {
    let net = Net::new(2);
    let [a, b] = [Node::start(&net, 0), Node::start(&net, 1)];
    for (node, other) in [(&a, &b), (&b, &a)] {
        let known = node.as_known(other);
        let overlay_addresses = known.overlay_addresses;
        let peer = Peer { overlay_addresses, ..other.as_peer(underlay(other.number)) };
        node.engine.set_peers(vec![peer]).unwrap();
    }
    // The bridge drops longer packets without an ICMP error.
    let carries = 1_400;
    run(&format!("ip -n {} link set p1 mtu {carries}", net.hub()));
    assert!(a.pings(b.overlay4()));
    let max = carries - overhead;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let found = || path(from, to).and_then(|path| path.mtu);
        eventually("the path is measured", || found().is_some());
        assert!((max - 16..=max).contains(&found().unwrap()), "{:?}", path(from, to));
    }
    for (listens, connects) in [(&b, &a), (&a, &b)] {
        let address = listens.overlay4();
        let listener =
            spawn_in(&listens.namespace, move || TcpListener::bind((address, 0)).unwrap());
        let listener = listener.join().unwrap();
        let to = listener.local_addr().unwrap();
        let stream = spawn_in(&connects.namespace, move || TcpStream::connect(to).unwrap());
        let _ends = (listener.accept().unwrap(), stream.join().unwrap());
        let sizes = [segment_sizes(&a), segment_sizes(&b)].concat();
        assert!(!sizes.is_empty() && sizes.iter().all(|size| *size <= max - 40), "{sizes:?}");
    }
    transfer(&a, &b, b.overlay4(), 3_000_000);
    transfer(&b, &a, a.overlay4(), 3_000_000);

    // The sender of long datagrams gets an ICMP error. For IPv6 it never reports less than the
    // minimum MTU.
    for to in [b.overlay4(), b.overlay6()] {
        let least = if to.is_ipv4() { 0 } else { 1_280 };
        let wanted = (max - 16).max(least)..=max.max(least);
        eventually("the sender knows the path MTU", || {
            let send = move || {
                let socket = UdpSocket::bind((any(to), 0)).unwrap();
                // Fails once the kernel knows the path MTU.
                let _ = socket.send_to(&[7; 1_372], (to, 9));
            };
            spawn_in(&a.namespace, send).join().unwrap();
            path_mtu(&a, to).is_some_and(|path_mtu| wanted.contains(&path_mtu))
        });
    }
}

/// The unspecified address of the same family.
fn any(of: IpAddr) -> &'static str {
    if of.is_ipv4() { "0.0.0.0" } else { "::" }
}

#[test]
fn a_change_of_the_mtu_starts_a_measurement() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    let found = || path(&a, &b).and_then(|path| path.mtu);
    eventually("the path is measured", || found() == Some(MTU as u16));
    for (underlay, mtu) in [(9_000, 8_920), (1_500, 1_380)] {
        for i in 0..2 {
            run(&format!("ip -n {} link set p{i} mtu {underlay}", net.hub()));
            run(&format!("ip -n {} link set eth0 mtu {underlay}", net.node(i)));
        }
        for node in [&a, &b] {
            node.ip(&format!("link set {DEVICE} mtu {mtu}"));
            node.engine.set_mtu(mtu).unwrap();
        }
        eventually("the path is measured again", || found() == Some(mtu as u16));
        transfer(&a, &b, b.overlay4(), 1_000_000);
    }
    assert!(a.engine.set_mtu(1_279).unwrap_err().to_string().contains("1279"));
}

#[test]
fn keepalives_are_sent_only_with_a_nat_device_on_the_path() {
    let net = Net::new(3);
    let [a, b] = [Node::start(&net, 0), Node::start(&net, 1)];
    let know = |endpoint: Option<SocketAddr>| {
        for (node, other) in [(&a, &b), (&b, &a)] {
            let known = node.as_known(other);
            let endpoint = endpoint.or(known.endpoint);
            node.engine.set_peers(vec![Peer { endpoint, keepalive: Some(1), ..known }]).unwrap();
        }
    };
    let sent = || a.status_of(&b).tx_packets;
    know(None);
    eventually("both have a session and send nothing more", || {
        let before = sent();
        thread::sleep(Duration::from_millis(2_500));
        before > 0 && sent() == before
    });

    // Each node takes this address for the other node.
    let between = SocketAddr::new(Net::underlay4(2), 51820);
    let socket = spawn_in(net.node(2), move || UdpSocket::bind(between).unwrap()).join().unwrap();
    let (stop, nodes) = (AtomicBool::new(false), [0, 1].map(Net::underlay4));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut room = vec![0; 65_536];
            socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
            while !stop.load(Ordering::Relaxed) {
                let Ok((length, from)) = socket.recv_from(&mut room) else { continue };
                let to = nodes[usize::from(from.ip() == nodes[0])];
                let _ = socket.send_to(&room[..length], (to, between.port()));
            }
        });
        know(Some(between));
        a.engine.probe_paths().unwrap();
        let measured = || a.status_of(&b).path.is_some_and(|(_, ago)| ago < Duration::from_secs(5));
        let again = || {
            let before = sent();
            thread::sleep(Duration::from_millis(2_500));
            sent() > before
        };
        // Longer than the measurement of the paths takes.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually("the path is measured", measured);
            thread::sleep(Duration::from_secs(4));
            assert!(again() && again(), "no keepalives were sent");
        }));
        stop.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
fn a_measurement_shows_that_a_peer_is_gone() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    eventually("the path is measured", || path(&a, &b).is_some());
    run(&format!("ip -n {} link set p1 down", net.hub()));
    a.engine.probe_paths().unwrap();
    eventually("all probes are lost", || path(&a, &b).and_then(|path| path.loss) == Some(1.0));
    run(&format!("ip -n {} link set p1 up", net.hub()));
    a.engine.probe_paths().unwrap();
    eventually("the path works again", || {
        path(&a, &b).and_then(|path| path.loss).is_some_and(|loss| loss < 0.5)
    });
}
