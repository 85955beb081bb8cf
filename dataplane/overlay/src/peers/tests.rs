//! Two peer tables that exchange datagrams through memory.

mod day;
mod many;
mod storm;
mod waiver;

use super::*;
use crate::{
    PrivateKey,
    handshakes::demux::HandshakeDemux,
    packet::{
        samples::{fix, is_right, packet},
        vnet::Kind,
    },
    peers::peer::PeerRecord,
};
use shoal_maps::session_index;
use shoal_test_support::timing;
use shoal_wireguard::{Identity, Tunnel};
use std::{cell::Cell, net::IpAddr, time::Duration};

/// The MTU of the nodes' devices.
const MTU: usize = 1_420;

thread_local! {
    /// Whether both nodes are behind a NAT device.
    static IS_BEHIND_NAT: Cell<bool> = const { Cell::new(false) };
}

/// The source addresses of the two nodes in [`pair`].
fn own_address(to: SocketAddr) -> Option<IpAddr> {
    if IS_BEHIND_NAT.get() {
        return Some([172, 31, 0, 1].into());
    }
    Some(if to.is_ipv6() { "192.0.2.1" } else { "2001:db8::2" }.parse().unwrap())
}

struct Node {
    peers: PeerTable,
    demux: HandshakeDemux,
    /// The peers whose handshakes are accepted.
    known: HashMap<[u8; 32], u32>,
    identity: Arc<Identity>,
    /// For the sessions that it begins.
    cipher: Cipher,
    record: Arc<PeerRecord>,
    drops: Arc<Drops>,
    address: SocketAddr,
    out: Batch,
}

impl Node {
    fn new(address: &str) -> Node {
        let (identity, drops) = (PrivateKey::generate().identity(), Arc::new(Drops::default()));
        let budget = Arc::new(Budget::new(Instant::now()));
        let node = LocalNode { worker_keys: Arc::default(), source_to: own_address, budget };
        Node {
            peers: PeerTable::new(*identity.public(), true, node, MTU as u16, drops.clone()),
            demux: HandshakeDemux::new(std::slice::from_ref(&identity), true, Instant::now()),
            known: HashMap::new(),
            identity,
            cipher: Cipher::default(),
            record: Arc::default(),
            drops,
            address: address.parse().unwrap(),
            out: Batch::new(),
        }
    }

    /// Makes `other` the only peer, with this number.
    fn set_peer(&mut self, other: &Node, number: u32, is_new: bool, endpoint: bool, nets: &[&str]) {
        let session = || {
            let (own, theirs) = (self.identity.clone(), *other.identity.public());
            PeerSession::new(
                Tunnel::new(own, theirs, session_index(number, 0)),
                self.record.clone(),
                self.peers.node.budget.clone(),
            )
        };
        let mut routes = Routes::default();
        nets.iter().for_each(|net| routes.insert(net.parse().unwrap(), number));
        let endpoint = endpoint.then_some(other.address);
        let cipher = self.cipher;
        let peers = [PeerUpdate { number, endpoint, keepalive: None, addresses: None, cipher }];
        self.known = HashMap::from([(*other.identity.public(), number)]);
        self.peers.apply(PeerTableUpdate {
            new_sessions: is_new.then(|| (number, session())).into_iter().collect(),
            peers: Arc::from(peers),
            routes: Arc::new(routes),
        });
    }

    fn send(&mut self, packet: &[u8]) {
        let now = Instant::now();
        match self.peers.route(packet, &mut self.out, now) {
            Ok(SendVia::Session(_, session)) => {
                session.send_packet(packet, MTU, &mut self.out, &self.drops, now)
            }
            Ok(SendVia::FirstWorker) => panic!("it is the first one"),
            Err(reason) => self.drops.count(reason, 1),
        }
    }

    /// Takes all datagrams from the batch.
    fn datagrams(&mut self) -> Vec<Vec<u8>> {
        let groups = self.out.groups().iter();
        let all =
            groups.flat_map(|g| self.out.bytes(g).chunks(g.size).map(<[u8]>::to_vec)).collect();
        self.out.clear();
        all
    }

    fn receive(&mut self, from: SocketAddr, datagram: &[u8]) -> Option<Vec<u8>> {
        self.receive_with(from.into(), datagram)
    }

    fn receive_with(&mut self, from: OuterHeader, datagram: &[u8]) -> Option<Vec<u8>> {
        if datagram.first() == Some(&1) {
            let admitted = self.demux.admit(from, datagram, &mut self.out);
            let known = |(_, initiation): (_, Initiation)| {
                let peer = self.known.get(initiation.peer()).copied();
                peer.map(|peer| (peer, initiation)).ok_or(DropReason::UnknownPeer)
            };
            match admitted.and_then(known) {
                Ok((peer, initiation)) => {
                    self.peers.handle_initiation(
                        peer,
                        from,
                        initiation,
                        &mut self.out,
                        Instant::now(),
                    );
                }
                Err(reason) => self.drops.count(reason, 1),
            }
            return None;
        }
        let (mut datagram, now) = (datagram.to_vec(), Instant::now());
        let (len, _) = self.peers.handle_datagram(from, &mut datagram, &mut self.out, now)?;
        Some(datagram[HEADER..HEADER + len].to_vec())
    }

    fn dropped(&self, reason: DropReason) -> u64 {
        let mut all = std::collections::BTreeMap::new();
        self.drops.add_to(&mut all);
        all[reason.name()]
    }

    fn handshakes(&self) -> u64 {
        self.record.status([0; 32], Instant::now()).handshakes
    }
}

/// Exchanges datagrams until there are none. Returns the packets that arrived at a and at b.
fn exchange(a: &mut Node, b: &mut Node) -> [Vec<Vec<u8>>; 2] {
    let mut got = [vec![], vec![]];
    loop {
        let (from_a, from_b) = (a.datagrams(), b.datagrams());
        if from_a.is_empty() && from_b.is_empty() {
            return got;
        }
        got[1].extend(from_a.iter().filter_map(|d| b.receive(a.address, d)));
        got[0].extend(from_b.iter().filter_map(|d| a.receive(b.address, d)));
    }
}

/// a has 10.0.0.1, b has 10.0.0.2. The packets of [`ping`] go from a to b.
fn pair() -> (Node, Node) {
    let (mut a, mut b) = (Node::new("192.0.2.1:1000"), Node::new("[2001:db8::2]:2000"));
    a.set_peer(&b, 7, true, true, &["10.0.0.2/32", "fd00::2/128"]);
    b.set_peer(&a, 3, true, false, &["10.0.0.1/32", "fd00::1/128"]);
    (a, b)
}

fn ping(n: u32) -> Vec<u8> {
    packet(n.is_multiple_of(2), Kind::Udp, &n.to_be_bytes(), 0, 0)
}

/// The same from b to a.
fn answer(n: u32) -> Vec<u8> {
    let mut packet = ping(n);
    let (first, length) = if packet[0] >> 4 == 4 { (12, 4) } else { (8, 16) };
    let (from, to) = packet[first..first + 2 * length].split_at_mut(length);
    from.swap_with_slice(to);
    packet
}

#[test]
fn queued_packets_arrive_in_order_after_the_handshake() {
    let (mut a, mut b) = pair();
    let packets: Vec<_> = (0..20).map(ping).collect();
    packets.iter().for_each(|p| a.send(p));
    assert_eq!(exchange(&mut a, &mut b)[1], packets);
    assert_eq!((a.handshakes(), b.handshakes()), (1, 1));
    let status = b.record.status([0; 32], Instant::now());
    assert_eq!(status.endpoint, Some(a.address), "the endpoint was learned");
    // An initiation, a keepalive, and the padded packets with 32 more bytes each.
    let padded = packets.iter().map(|p| p.len().next_multiple_of(16) + 32);
    let bytes = 148 + 32 + padded.sum::<usize>();
    assert_eq!((status.rx_packets, status.rx_bytes), (22, bytes as u64));
}

#[test]
fn messages_do_not_show_the_exact_length_of_packets_and_fit_the_path() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    // A packet with 28 bytes of headers.
    for (data, expected) in
        [(1, 32), (4, 32), (5, 48), (1_380, 1_408), (1_381, 1_420), (1_392, 1_420)]
    {
        let packet = packet(true, Kind::Udp, &vec![1; data], 0, 0);
        a.send(&packet);
        let datagram = a.datagrams().remove(0);
        assert_eq!(datagram.len(), expected + 32, "{data} bytes");
        assert_eq!(b.receive(a.address, &datagram), Some(packet));
    }
}

#[test]
fn a_packet_is_marked_when_its_datagram_was() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    for v4 in [true, false] {
        let mut packet = packet(v4, Kind::Udp, b"some", 0, 0);
        let shift = if v4 { 0 } else { 4 };
        packet[1] |= 2 << shift;
        fix(&mut packet);
        a.send(&packet);
        assert_eq!(a.out.groups()[0].to.ecn, 2);
        let datagram = a.datagrams().remove(0);
        let marked = OuterHeader { ecn: ecn::MARKED, ..a.address.into() };
        let received = b.receive_with(marked, &datagram).unwrap();
        assert_eq!(received[1], packet[1] | 3 << shift);
        assert!(is_right(&received));
    }
}

#[test]
fn a_source_outside_the_allowed_ips_is_dropped_and_counted() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    b.set_peer(&a, 3, false, false, &["10.0.0.9/32"]);
    a.send(&ping(0));
    assert!(exchange(&mut a, &mut b)[1].is_empty());
    assert_eq!(b.dropped(DropReason::SourceNotAllowed), 1);
}

#[test]
fn a_replayed_or_altered_datagram_is_dropped_and_counted() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    a.send(&ping(1));
    let datagram = a.datagrams().remove(0);
    let mut altered = datagram.clone();
    altered[40] ^= 1;
    let (address, elsewhere) = (a.address, "192.0.2.66:6".parse().unwrap());
    assert_eq!(b.receive(elsewhere, &altered), None);
    assert_eq!(b.receive(address, &datagram), Some(ping(1)));
    assert_eq!(b.receive(elsewhere, &datagram), None);
    assert_eq!(b.dropped(DropReason::NotAuthentic), 1);
    assert_eq!(b.dropped(DropReason::Replayed), 1);
    assert_eq!(b.record.status([0; 32], Instant::now()).endpoint, Some(address));
}

#[test]
fn the_endpoint_follows_a_peer_that_moves() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    a.address = "198.51.100.7:77".parse().unwrap();
    a.send(&ping(1));
    exchange(&mut a, &mut b);
    assert_eq!(b.record.status([0; 32], Instant::now()).endpoint, Some(a.address));
}

#[test]
fn an_update_keeps_the_session_of_a_peer_that_stays() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    a.set_peer(&b, 7, false, false, &["10.0.0.2/32", "10.0.0.3/32"]);
    a.send(&ping(2));
    let datagrams = a.datagrams();
    assert_eq!(datagrams[0][0], 4, "data, not a handshake");
    assert_eq!(b.receive(a.address, &datagrams[0]), Some(ping(2)));
}

#[test]
fn during_a_handover_another_worker_begins_no_session_and_loses_no_packet() {
    let ((mut a, b), now) = (pair(), Instant::now());
    a.peers.is_first = false;
    a.peers.set_available(7, true);
    a.peers.set_hands_over(true, &mut a.out, now, |_| {});
    let tunnel = Tunnel::new(a.identity.clone(), *b.identity.public(), session_index(7, 1));
    let session = PeerSession::new(tunnel, Arc::default(), a.peers.node.budget.clone())
        .of_other_worker(a.record.clone());
    a.peers.add_session(7, session, &mut a.out, now);
    assert!(matches!(a.peers.route(&ping(0), &mut a.out, now), Ok(SendVia::FirstWorker)));
    assert!(a.datagrams().is_empty());
    a.peers.set_hands_over(false, &mut a.out, now, |_| {});
    assert_eq!(a.datagrams().len(), 1, "it begins the session if the handover fails");
}

#[test]
fn a_change_of_the_cipher_applies_to_the_next_session() {
    let (mut a, mut b) = pair();
    let ciphers =
        |a: &Node, b: &Node| [a, b].map(|n| n.record.status([0; 32], Instant::now()).cipher);
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    a.cipher = Cipher::Aes256Gcm;
    a.set_peer(&b, 7, false, false, &["10.0.0.2/32"]);
    a.send(&ping(2));
    assert_eq!(exchange(&mut a, &mut b)[1], [ping(2)], "the session goes on");
    assert_eq!(ciphers(&a, &b), [Some(Cipher::ChaCha20Poly1305); 2]);
    a.peers.set_hands_over(true, &mut a.out, Instant::now(), |_| {});
    a.peers.set_hands_over(false, &mut a.out, Instant::now(), |_| {});
    a.send(&ping(4));
    assert_eq!(exchange(&mut a, &mut b)[1], [ping(4)]);
    assert_eq!(ciphers(&a, &b), [Some(Cipher::Aes256Gcm); 2]);
}

#[test]
fn an_unknown_peer_gets_no_answer() {
    let (mut a, mut b) = pair();
    let mut stranger = Node::new("192.0.2.99:9");
    stranger.set_peer(&b, 1, true, true, &["0.0.0.0/0"]);
    stranger.send(&ping(0));
    exchange(&mut stranger, &mut b);
    assert_eq!(b.dropped(DropReason::UnknownPeer), 1);
    assert_eq!(stranger.handshakes(), 0);
    // Malformed datagrams.
    for datagram in [&[][..], &[4, 0, 0, 0], &[4; 200], &[1, 0, 0, 0], &[9; 40]] {
        assert_eq!(a.receive(b.address, datagram), None);
    }
    assert_eq!(a.dropped(DropReason::Malformed), 5);
}

#[test]
fn a_counter_at_the_end_of_its_range_is_refused() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    a.send(&ping(1));
    let mut datagram = a.datagrams().remove(0);
    datagram[8..16].fill(0xff);
    assert_eq!(b.receive(a.address, &datagram), None);
    assert_eq!(b.dropped(DropReason::Replayed), 1);
}

#[test]
fn packets_that_cannot_be_sent_are_counted_by_reason() {
    let (mut a, mut b) = pair();
    b.send(&packet(true, Kind::Udp, b"x", 0, 0)); // to 10.0.0.2, itself
    assert_eq!(b.dropped(DropReason::NoPeer), 1);
    b.set_peer(&a, 3, false, false, &["10.0.0.0/24"]);
    b.send(&ping(0));
    assert_eq!(b.dropped(DropReason::NoEndpoint), 1);
    (0..300).for_each(|n| a.send(&ping(n)));
    assert_eq!(a.dropped(DropReason::QueueFull), 300 - 256);
    b.set_peer(&a, 3, false, false, &["10.0.0.1/32", "fd00::1/128"]);
    assert_eq!(exchange(&mut a, &mut b)[1].len(), 256);
}

#[test]
fn a_flood_of_handshakes_gets_cookies_and_known_peers_connect() {
    let (mut a, mut b) = pair();
    for i in 0..HANDSHAKES_PER_SECOND + 5 {
        let mut stranger = Node::new(&format!("198.51.100.{i}:9"));
        stranger.set_peer(&b, i as u32, true, true, &["0.0.0.0/0"]);
        stranger.send(&ping(0));
        let flood = stranger.datagrams();
        flood.iter().for_each(|d| assert_eq!(b.receive(stranger.address, d), None));
    }
    assert!(b.dropped(DropReason::UnderLoad) >= 5);
    b.out.clear();
    a.send(&ping(0));
    exchange(&mut a, &mut b); // b answers with a cookie
    assert_eq!(a.handshakes(), 0);
    // The handshake is retried after five seconds.
    let end = Instant::now() + timing::limit(Duration::from_secs(8));
    while a.handshakes() == 0 && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(250));
        // Runs only a's timers: b's would reset its limit.
        let Node { peers, out, .. } = &mut a;
        peers.tick(out, &mut Batch::new(), Instant::now(), |_, _| {});
        exchange(&mut a, &mut b);
    }
    assert_eq!(a.handshakes(), 1);
}

#[test]
fn a_flood_of_handshakes_from_one_address_leaves_room_for_others() {
    let (mut a, mut b) = pair();
    let mut stranger = Node::new("192.0.2.99:9");
    stranger.set_peer(&b, 1, true, true, &["0.0.0.0/0"]);
    stranger.send(&ping(0));
    let initiation = stranger.datagrams().remove(0);
    (0..HANDSHAKES_PER_SECOND)
        .for_each(|_| assert_eq!(b.receive(stranger.address, &initiation), None));
    assert!(b.dropped(DropReason::UnderLoad) > 0);
    b.out.clear();
    a.send(&ping(0));
    assert_eq!(exchange(&mut a, &mut b)[1], [ping(0)]);
}

#[test]
fn keepalives_are_sent_in_time_and_begin_a_session() {
    let (mut a, mut b) = pair();
    let peer = PeerUpdate {
        number: 7,
        endpoint: Some(b.address),
        keepalive: Some(5),
        addresses: None,
        cipher: Cipher::default(),
    };
    let (peers, routes) = (Arc::from([peer]), Arc::default());
    a.peers.apply(PeerTableUpdate { new_sessions: vec![], peers, routes });
    let start = Instant::now();
    let tick = |a: &mut Node, seconds| {
        let Node { peers, out, .. } = a;
        peers.tick(out, &mut Batch::new(), start + Duration::from_secs(seconds), |_, _| {});
    };
    tick(&mut a, 0);
    exchange(&mut a, &mut b);
    assert_eq!((a.handshakes(), b.handshakes()), (1, 1));
    tick(&mut a, 1);
    tick(&mut a, 5);
    assert!(a.datagrams().is_empty(), "something was sent at second 1");
    tick(&mut a, 6);
    let datagrams = a.datagrams();
    assert_eq!(datagrams.iter().map(Vec::len).collect::<Vec<_>>(), [32]);
}

#[test]
fn a_further_worker_leaves_a_lost_session_although_it_has_just_answered_a_handshake() {
    let (mut a, mut b) = pair();
    let first = Arc::new(PeerRecord::default());
    first.set_endpoint(a.address);
    let session = b.peers.sessions.remove(&3).unwrap().of_other_worker(first.clone());
    b.peers.sessions.insert(3, session);
    b.peers.is_first = false;
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    b.send(&answer(0));
    assert_eq!(exchange(&mut a, &mut b)[0], [answer(0)]);
    b.peers.tick(&mut b.out, &mut Batch::new(), Instant::now(), |_, _| {});

    // A handshake's timestamp is coarse, and must be later than the last one.
    std::thread::sleep(Duration::from_millis(50));
    a.set_peer(&b, 8, true, true, &["10.0.0.2/32", "fd00::2/128"]);
    first.handshake_completed(None, Instant::now());
    a.send(&ping(1));
    b.receive(a.address, &a.datagrams()[0]);
    assert_eq!(b.datagrams().len(), 1, "the response");
    let after_a_pause = Instant::now() + Duration::from_secs(1);
    let via = b.peers.route(&answer(1), &mut b.out, after_a_pause);
    assert!(matches!(via, Ok(SendVia::FirstWorker)));
}
