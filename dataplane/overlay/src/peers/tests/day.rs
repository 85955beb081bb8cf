//! Sessions over a long time and under network faults. The tests set the clock.

use super::{
    Cipher, IS_BEHIND_NAT, Node, PeerTableUpdate, PeerUpdate, Routes, answer, exchange, pair, ping,
};
use crate::{
    clock::advance,
    peers::echo::OverlayAddresses,
    worker::{TICK, batch::Batch},
};
use proptest::prelude::*;
use shoal_common::effort::short_or_long;
use std::{collections::HashMap, net::Ipv4Addr, sync::Arc, time::Instant};

impl Node {
    /// Runs the timers, as a worker does.
    fn tick(&mut self) {
        let mut unfragmented = Batch::new();
        let now = Instant::now();
        self.demux.tick(now);
        self.peers.tick(&mut self.out, &mut unfragmented, now, |_, _| {});
    }
}

/// Sends packets in both directions for hours. Each takes one tick, so that sessions change
/// while packets of the old one are in flight.
#[test]
fn hours_of_new_sessions_lose_no_packet() {
    const A_SECOND: u32 = 4;
    let (mut a, mut b) = pair();
    let (mut wire, mut sent, mut got) = ([vec![], vec![]], 0_u32, [0_u32; 2]);
    let hours = short_or_long(2, 24);
    for tick in 0..hours * 3_600 * A_SECOND {
        advance(TICK);
        a.tick();
        b.tick();
        // No packets in the first four seconds: b learns a's address from the handshake.
        if tick % A_SECOND == 0 && tick >= 4 * A_SECOND {
            a.send(&ping(sent));
            b.send(&answer(sent));
            sent += 1;
        } else if tick == 0 {
            a.send(&ping(0));
        }
        let [to_a, to_b] = std::mem::replace(&mut wire, [b.datagrams(), a.datagrams()]);
        got[0] += to_a.iter().filter_map(|d| a.receive(b.address, d)).count() as u32;
        got[1] += to_b.iter().filter_map(|d| b.receive(a.address, d)).count() as u32;
    }
    // Missing are at most the packets that are still in flight.
    assert!(sent - got[0] <= 1 && sent + 1 - got[1] <= 1, "{got:?} of {sent}");
    // One handshake every two minutes.
    let handshakes = a.handshakes().max(b.handshakes());
    assert!((650..=800).contains(&(handshakes * 24 / u64::from(hours))), "{handshakes} handshakes");
}

/// Sessions are not renewed between peers without traffic.
#[test]
fn after_idle_minutes_the_next_packet_begins_a_session() {
    let (mut a, mut b) = pair();
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    for idle in [30, 170, 400, 600, short_or_long(3_600, 86_400)] {
        let before = a.handshakes();
        for _ in 0..idle * 4 {
            advance(TICK);
            a.tick();
            b.tick();
            exchange(&mut a, &mut b);
        }
        // A session that was used is renewed once, the next one is not. There are two if both nodes
        // began one at the same time.
        let after_idle = a.handshakes();
        assert!(after_idle <= before + 2, "{} handshakes in {idle} s", after_idle - before);
        b.send(&answer(1));
        a.send(&ping(2));
        assert_eq!(exchange(&mut a, &mut b), [vec![answer(1)], vec![ping(2)]], "{idle} s");
        assert_eq!(a.handshakes() > after_idle, idle > 300, "{idle} s");
    }
}

#[test]
fn an_idle_worker_sleeps_and_misses_no_timer() {
    for offset in 0..4 {
        let (mut a, mut b) = pair();
        a.send(&ping(0));
        assert_eq!(a.peers.tick_interval(), TICK, "a handshake is in progress");
        exchange(&mut a, &mut b);
        let start = Instant::now();
        let mut now = start + TICK * offset;
        let mut ticks = 0;
        // WireGuard answers a packet with a keepalive after ten seconds.
        while b.datagrams().is_empty() {
            assert!(ticks <= 4, "no keepalive after {:?}", now - start);
            b.peers.tick(&mut b.out, &mut Batch::new(), now, |_, _| {});
            now += b.peers.tick_interval();
            ticks += 1;
        }
        assert!(now - start <= TICK * 48, "the keepalive is late: {:?}", now - start);
    }
}

/// Two nodes with overlay addresses, which send each other keepalives.
fn pair_with_keepalives() -> (Node, Node) {
    let (mut a, mut b) = pair();
    let [one, two] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(Ipv4Addr::from);
    for (node, peer, number, own, theirs) in
        [(&mut a, b.address, 7, one, two), (&mut b, "192.0.2.1:1000".parse().unwrap(), 3, two, one)]
    {
        let mut routes = Routes::default();
        routes.insert(std::net::IpAddr::from(theirs).into(), number);
        let addresses = Some(OverlayAddresses { own, peer: theirs });
        let (endpoint, keepalive, cipher) = (Some(peer), Some(25), Cipher::default());
        let peer = PeerUpdate { number, endpoint, keepalive, addresses, cipher };
        let (peers, routes) = (Arc::from([peer]), Arc::new(routes));
        node.peers.apply(PeerTableUpdate { new_sessions: vec![], peers, routes });
    }
    (a, b)
}

/// Lets this time pass, without packets of the nodes' kernels.
fn pass(a: &mut Node, b: &mut Node, seconds: u32) {
    for _ in 0..seconds * 4 {
        advance(TICK);
        for node in [&mut *a, &mut *b] {
            let mut unfragmented = Batch::new();
            let Node { peers, out, .. } = node;
            peers.tick(out, &mut unfragmented, Instant::now(), |_, _| {});
            for group in unfragmented.groups() {
                for datagram in unfragmented.bytes(group).chunks(group.size) {
                    node.out.room(datagram.len())[..datagram.len()].copy_from_slice(datagram);
                    node.out.commit(datagram.len(), group.to);
                }
            }
        }
        exchange(a, b);
    }
}

/// Requests for workers and path probes cause no further handshakes.
#[test]
fn engines_without_traffic_stop_sending() {
    let (mut a, mut b) = pair_with_keepalives();
    let sent = [(); 2].map(|()| {
        pass(&mut a, &mut b, 1_800);
        a.handshakes() + b.handshakes()
    });
    assert!(
        sent[0] > 0 && sent[1] == sent[0],
        "{sent:?} handshakes after half an hour and an hour"
    );
}

/// The device would forget an idle flow within minutes.
#[test]
fn a_node_that_gets_behind_a_nat_device_sends_keepalives_again() {
    let (mut a, mut b) = pair_with_keepalives();
    pass(&mut a, &mut b, 1_800);
    let sent = |a: &Node| a.record.status([0; 32], Instant::now()).tx_packets;
    let before = sent(&a);
    pass(&mut a, &mut b, 60);
    assert_eq!(sent(&a), before, "there is no such device yet");
    IS_BEHIND_NAT.set(true);
    pass(&mut a, &mut b, 40);
    let begun = sent(&a);
    assert!(begun > before, "it notices its new address only when it sends something");
    pass(&mut a, &mut b, 60);
    assert!(sent(&a) >= begun + 2, "{} messages in a minute", sent(&a) - begun);
}

/// One step of the test. A `bool` selects the node.
#[derive(Clone, Debug)]
enum Event {
    Send(bool),
    /// This number of ticks passes.
    Pass(u16),
    /// An earlier datagram arrives, perhaps again.
    Arrive(bool, prop::sample::Index),
    /// An earlier datagram arrives with a bit changed, or cut short.
    Change(bool, prop::sample::Index, prop::sample::Index, bool),
    /// All datagrams since the last flush arrive.
    Flush,
    /// An unknown sender sends these bytes.
    Stranger(bool, Vec<u8>),
}

fn event() -> impl Strategy<Value = Event> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        4 => any::<bool>().prop_map(Event::Send),
        // Mostly less than a second, at most four minutes.
        2 => prop_oneof![3 => 1..5_u16, 1 => 1..1_000_u16].prop_map(Event::Pass),
        4 => (any::<bool>(), index()).prop_map(|(to, at)| Event::Arrive(to, at)),
        2 => (any::<bool>(), index(), index(), any::<bool>())
            .prop_map(|(to, at, byte, cut)| Event::Change(to, at, byte, cut)),
        2 => Just(Event::Flush),
        1 => (any::<bool>(), prop::collection::vec(any::<u8>(), 0..200))
            .prop_map(|(to, bytes)| Event::Stranger(to, bytes)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_long(30, 200), ..ProptestConfig::default() })]

    /// Datagrams are reordered, lost, repeated, changed or minutes late. Only packets that were
    /// sent arrive, each at most once, and afterwards the peers connect again.
    #[test]
    fn network_faults_cause_no_duplicates_or_changes_and_the_peers_recover(
        events in prop::collection::vec(event(), 1..120),
    ) {
        let (a, b) = pair();
        let (mut nodes, mut left, mut flushed) = ([a, b], [vec![], vec![]], [0, 0]);
        let (mut sent, mut got) = (0_u32, HashMap::<Vec<u8>, u32>::new());
        let mut receive = |node: &mut Node, from, datagram: &[u8]| {
            if let Some(packet) = node.receive(from, datagram) {
                *got.entry(packet).or_default() += 1;
            }
        };
        // b learns a's address.
        nodes[0].send(&ping(sent));
        for event in events.into_iter().chain([Event::Flush]) {
            let addresses = nodes.each_ref().map(|node| node.address);
            match event {
                Event::Send(by) => {
                    sent += 1;
                    let packet = if by { answer(sent) } else { ping(sent) };
                    nodes[usize::from(by)].send(&packet);
                }
                Event::Pass(ticks) => (0..ticks).for_each(|_| {
                    advance(TICK);
                    nodes.iter_mut().for_each(Node::tick);
                }),
                Event::Arrive(to, at) | Event::Change(to, at, ..) if left[usize::from(!to)].is_empty() => {
                    let _ = at;
                }
                Event::Arrive(to, at) => {
                    let by = usize::from(!to);
                    let datagram: &Vec<u8> = at.get(&left[by]);
                    receive(&mut nodes[usize::from(to)], addresses[by], datagram);
                }
                Event::Change(to, at, byte, cut) => {
                    let by = usize::from(!to);
                    let mut datagram: Vec<u8> = at.get(&left[by]).clone();
                    let position = byte.index(datagram.len());
                    if cut { datagram.truncate(position) } else { datagram[position] ^= 1 }
                    receive(&mut nodes[usize::from(to)], addresses[by], &datagram);
                }
                Event::Flush => for by in [0, 1] {
                    for datagram in &left[by][flushed[by]..] {
                        receive(&mut nodes[1 - by], addresses[by], datagram);
                    }
                    flushed[by] = left[by].len();
                },
                Event::Stranger(to, bytes) => {
                    receive(&mut nodes[usize::from(to)], "[::9]:9".parse().unwrap(), &bytes);
                }
            }
            for (node, left) in nodes.iter_mut().zip(&mut left) {
                left.extend(node.datagrams());
            }
        }
        for (packet, times) in got {
            prop_assert_eq!(times, 1, "a packet arrived twice");
            let is_sent = (0..=sent).any(|n| packet == ping(n) || packet == answer(n));
            prop_assert!(is_sent, "no node sent {:?}", packet);
        }
        // Without faults a packet arrives after some retries of the handshake.
        let [mut a, mut b] = nodes;
        let arrived = (0..40 * 4).any(|_| {
            advance(TICK);
            a.tick();
            b.tick();
            a.send(&ping(u32::MAX));
            !exchange(&mut a, &mut b)[1].is_empty()
        });
        prop_assert!(arrived, "the peers did not recover");
    }
}
