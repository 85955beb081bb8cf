//! Engines in network namespaces. Needs root.

use crate::support::{
    DEVICE, Net, Node, config, eventually, pair, run, spawn_in, transfer, try_run,
};
use shoal_overlay::{
    Cipher, Engine, EngineConfig, OverlayError, Peer, PrivateKey, UserspaceEngine,
};
use shoal_test_support::{PATIENCE, timing};
use std::{
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

#[test]
fn ping_works_for_both_families_inside_and_outside() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    for outside in [Net::underlay4, Net::underlay6] {
        a.engine.set_peers(vec![b.as_peer(outside(1))]).unwrap();
        eventually("endpoint set", || {
            a.status_of(&b).endpoint.is_some_and(|e| e.ip() == outside(1))
        });
        assert!(a.pings(b.overlay4()), "{:?}", a.engine.status());
        assert!(a.pings(b.overlay6()), "{:?}", a.engine.status());
        let endpoint = b.status_of(&a).endpoint.unwrap();
        assert_eq!(endpoint.ip(), outside(0), "the other side follows");
    }
    let status = a.status_of(&b);
    assert_eq!(status.handshakes, 1);
    assert!(status.last_handshake.unwrap() < PATIENCE);
    assert!(status.rx_bytes > 8 * 84 && status.tx_bytes > 8 * 84, "{status:?}");
}

#[test]
fn megabytes_of_tcp_arrive_intact_and_in_gso_packets() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    const BYTES: usize = 8 << 20;
    transfer(&a, &b, b.overlay4(), BYTES);
    transfer(&b, &a, a.overlay6(), BYTES);
    let segments = BYTES as u64 / 1368;
    assert!(a.device_packets() < segments / 3, "{} packets", a.device_packets());
    for (x, y) in [(&a, &b), (&b, &a)] {
        let status = x.status_of(y);
        assert!(status.tx_bytes > BYTES as u64 && status.rx_bytes > BYTES as u64, "{status:?}");
    }
}

#[test]
fn data_arrives_intact_without_each_offload_and_without_all() {
    let all = ["udp-gso", "udp-gro", "tun-gso", "tun-gro"].map(|name| name.parse().unwrap());
    for without in all.map(|one| vec![one]).into_iter().chain([all.to_vec()]) {
        let net = Net::new(2);
        let uses_tun_gso = !without.contains(&all[2]);
        let usual = config(&PrivateKey::generate());
        let config = EngineConfig { disabled_offloads: without.clone(), ..usual };
        let bare = Node::start_as(&net, 0, config);
        let nodes = [bare, Node::start(&net, 1)];
        Node::connect_all(&nodes);
        let [a, b] = &nodes;
        let before = a.device_packets();
        transfer(a, b, b.overlay4(), 4 << 20);
        let packets = a.device_packets() - before;
        // 3,000 segments; less than a tenth as GSO packets.
        assert_eq!(packets < 1_500, uses_tun_gso, "{packets} packets without {without:?}");
        transfer(b, a, a.overlay6(), 4 << 20);
    }
}

#[test]
fn the_node_that_begins_a_session_chooses_its_cipher() {
    let ciphers = [Cipher::Aes256Gcm, Cipher::ChaCha20Poly1305];
    for begins in [0, 1] {
        let net = Net::new(2);
        let nodes = [Node::start(&net, 0), Node::start(&net, 1)];
        for (node, cipher) in nodes.iter().zip(ciphers) {
            let other = &nodes[1 - node.number];
            node.engine.set_peers(vec![Peer { cipher, ..node.as_known(other) }]).unwrap();
        }
        let (from, to) = (&nodes[begins], &nodes[1 - begins]);
        transfer(from, to, to.overlay4(), 4 << 20);
        transfer(to, from, from.overlay6(), 4 << 20);
        let used = [from.status_of(to).cipher, to.status_of(from).cipher];
        assert_eq!(used, [Some(ciphers[begins]); 2]);
    }
}

#[test]
fn a_node_without_the_second_cipher_refuses_it_and_begins_sessions_itself() {
    let net = Net::new(2);
    let plain = EngineConfig { accepts_aes: false, ..config(&PrivateKey::generate()) };
    let [a, b] = [Node::start(&net, 0), Node::start_as(&net, 1, plain)];
    let cipher = Cipher::Aes256Gcm;
    a.engine.set_peers(vec![Peer { cipher, ..a.as_known(&b) }]).unwrap();
    b.engine.set_peers(vec![b.as_known(&a)]).unwrap();
    assert!(a.gets_no_echo(b.overlay4()), "b has read a handshake with AES");
    assert!(b.pings(a.overlay4()) && a.pings(b.overlay4()));
    assert_eq!(a.status_of(&b).cipher, Some(Cipher::ChaCha20Poly1305));
}

#[test]
fn answers_leave_from_the_address_that_was_asked() {
    let net = Net::new(2);
    let [a, b] = [Node::start(&net, 0), Node::start(&net, 1)];
    b.engine.set_peers(vec![b.as_known(&a)]).unwrap();
    for (second, on_link) in [
        ("192.168.77.200", "192.168.77.200/24 dev eth0"),
        ("fd77::200", "fd77::200/64 dev eth0 nodad"),
    ] {
        b.ip(&format!("addr add {on_link}"));
        let second = second.parse().unwrap();
        a.engine.set_peers(vec![b.as_peer(second)]).unwrap();
        transfer(&a, &b, b.overlay4(), 1 << 20);
        transfer(&b, &a, a.overlay6(), 1 << 20);
        let learned = a.status_of(&b).endpoint.unwrap();
        assert_eq!(learned.ip(), second, "b has another address, by its packets");
        // Without the address b's packets leave from its first one.
        b.ip(&format!("addr del {}", on_link.trim_end_matches(" nodad")));
        assert!(b.pings(a.overlay4()), "{:?}", b.engine.status());
        assert_ne!(a.status_of(&b).endpoint.unwrap().ip(), second);
    }
}

#[test]
fn a_link_with_a_small_mtu_carries_fragments() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    for node in [&a, &b] {
        node.ip("link set eth0 mtu 1300");
    }
    transfer(&a, &b, b.overlay4(), 1 << 20);
    assert_eq!(a.drops("send_failed"), 0);
}

#[test]
fn an_engine_that_is_dropped_leaves_no_device() {
    let net = Net::new(1);
    let a = Node::start(&net, 0);
    let show = format!("ip -n {} link show {DEVICE}", a.namespace);
    assert!(try_run(&show).status.success());
    drop(a);
    eventually("the device is gone", || !try_run(&show).status.success());
}

#[test]
fn a_spoofed_inner_source_is_dropped_and_counted() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    a.ip(&format!("addr add 10.77.0.99/32 dev {DEVICE}"));
    let target = b.overlay4();
    let listener = spawn_in(&b.namespace, move || UdpSocket::bind((target, 7777)).unwrap());
    let listener = listener.join().unwrap();
    listener.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    let send = |source: &'static str| {
        let work = move || UdpSocket::bind((source, 0)).unwrap().send_to(b"x", (target, 7777));
        spawn_in(&a.namespace, work).join().unwrap().unwrap();
    };
    send("10.77.0.99");
    eventually("counted", || b.drops("source_not_allowed") == 1);
    assert!(listener.recv(&mut [0; 9]).is_err(), "the packet got in");
    listener.set_read_timeout(Some(PATIENCE)).unwrap();
    send("10.77.0.1");
    assert_eq!(listener.recv(&mut [0; 9]).unwrap(), 1, "the valid packet did not");
}

#[test]
fn changes_of_the_set_do_not_disturb_a_peer_that_stays() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    thread::scope(|scope| {
        scope.spawn(|| transfer(&a, &b, b.overlay4(), 64 << 20));
        for round in 0..40u8 {
            let stranger = Peer {
                public_key: PrivateKey::generate().public_key(),
                endpoint: None,
                allowed_ips: vec![format!("10.99.{round}.0/24").parse().unwrap()],
                keepalive: None,
                overlay_addresses: None,
                paths: None,
                cipher: Cipher::default(),
            };
            let peers = vec![stranger, b.as_peer(Net::underlay4(1))];
            a.engine.set_peers(peers).unwrap();
            thread::sleep(Duration::from_millis(5));
        }
    });
    assert_eq!(a.engine.status().peers.len(), 2);
    let status = a.status_of(&b);
    assert_eq!(status.handshakes, 1, "there is a new session");
    assert!(status.tx_bytes > 64 << 20, "the counters were reset: {status:?}");
}

#[test]
fn three_nodes_connect_until_one_is_removed() {
    let net = Net::new(3);
    let nodes: Vec<_> = (0..3).map(|i| Node::start(&net, i)).collect();
    Node::connect_all(&nodes);
    let [a, b, c] = &nodes[..] else { unreachable!() };
    for (from, to) in [(a, b), (b, c), (c, a)] {
        assert!(from.pings(to.overlay4()), "{} to {}", from.number, to.number);
    }
    a.engine.set_peers(vec![b.as_peer(Net::underlay4(1))]).unwrap();
    assert!(a.gets_no_echo(c.overlay4()), "a still reaches c");
    assert!(c.gets_no_echo(a.overlay4()), "c still reaches a");
    assert!(a.pings(b.overlay4()) && c.pings(b.overlay4()), "the other connections failed");
    assert!(a.drops("no_peer") >= 2);
    assert!(a.drops("unknown_session") >= 2);
}

#[test]
fn a_restarted_node_is_reached_after_it_sends() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    let key = b.key.clone();
    drop(b);
    let b = Node::start_with(&net, 1, key);
    b.engine.set_peers(vec![a.as_peer(Net::underlay4(0))]).unwrap();
    assert!(b.pings(a.overlay4()));
    assert!(a.pings(b.overlay4()));
    assert_eq!(a.status_of(&b).handshakes, 2);
}

#[test]
fn start_errors_name_the_reason() {
    let net = Net::new(1);
    let a = Node::start(&net, 0);
    let start = |device: &str, port, mtu| -> OverlayError {
        let config = EngineConfig {
            device: device.into(),
            listen_port: port,
            mtu,
            ..config(&PrivateKey::generate())
        };
        spawn_in(&a.namespace, || UserspaceEngine::start(config)).join().unwrap().err().unwrap()
    };
    let busy = start(DEVICE, 0, 1420).to_string();
    assert!(busy.contains(DEVICE) && busy.contains("in use"), "{busy}");
    let port = start("other0", a.engine.listen_port(), 1420).to_string();
    assert!(port.contains("51820") && port.contains("in use"), "{port}");
    for name in ["", "a/b", "sixteen-letters-", "with space", ".."] {
        let message = start(name, 0, 1420).to_string();
        assert!(message.contains(&format!("{name:?}")), "{message}");
    }
    assert!(start("other0", 0, 500).to_string().contains("500"));
}

#[test]
fn a_bad_set_of_peers_changes_nothing() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    let peer = b.as_peer(Net::underlay4(1));
    let message = a.engine.set_peers(vec![peer.clone(), peer]).unwrap_err().to_string();
    assert!(message.contains("listed twice"), "{message}");
    assert!(a.pings(b.overlay4()));
    assert_eq!(a.status_of(&b).handshakes, 1);
}

#[test]
fn a_peer_that_is_gone_is_unresponsive_after_a_packet_until_it_is_back() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    assert!(a.pings(b.overlay4()));
    let gone = b.engine.public_key();
    let (key, address) = (b.key.clone(), b.overlay4());
    drop(b);
    thread::sleep(Duration::from_secs(1));
    assert!(a.engine.unresponsive().is_empty(), "nothing was sent to it");
    let sender = spawn_in(&a.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
    let sender = sender.join().unwrap();
    sender.send_to(b"there?", (address, 9)).unwrap();
    eventually("unresponsive", || a.engine.unresponsive() == [gone]);
    assert!(a.engine.status().peers[0].unresponsive);

    // An unresponsive peer still gets echo requests. So its return is detected without traffic.
    let nodes = [a, Node::start_with(&net, 1, key)];
    let known = nodes[0].as_peer(Net::underlay4(0));
    nodes[1].engine.set_peers(vec![known]).unwrap();
    let end = Instant::now() + timing::limit(Duration::from_secs(15));
    while !nodes[0].engine.unresponsive().is_empty() {
        assert!(Instant::now() < end, "{:?}", nodes[0].engine.status());
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_peer_that_only_receives_is_not_unresponsive() {
    let net = Net::new(2);
    let [a, b] = pair(&net);
    // The engine answers the echo requests itself.
    run(&format!("ip netns exec {} sysctl -qw net.ipv4.icmp_echo_ignore_all=1", b.namespace));
    let listener = spawn_in(&b.namespace, || UdpSocket::bind("0.0.0.0:7777").unwrap());
    let _listener = listener.join().unwrap();
    let sender = spawn_in(&a.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
    let sender = sender.join().unwrap();
    for _ in 0..30 {
        sender.send_to(b"word", (b.overlay4(), 7777)).unwrap();
        thread::sleep(Duration::from_millis(50));
        // A peer that waits half a second for a CPU is rightly unresponsive.
        assert!(!timing::is_on() || a.engine.unresponsive().is_empty());
    }
    eventually("responses of the peer's engine", || {
        sender.send_to(b"word", (b.overlay4(), 7777)).unwrap();
        a.status_of(&b).rx_packets >= 3 && a.engine.unresponsive().is_empty()
    });
}
