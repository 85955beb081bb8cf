//! One node with many peers: what a peer costs, and that it is reached on demand.

use super::*;
use crate::{
    OwnTraffic, PeerStatus,
    clock::{self, advance},
};
use std::collections::VecDeque;

const STEP: Duration = Duration::from_millis(50);
/// The node under test. It has all the others as its peers.
const HUB: usize = 0;

struct InFlight {
    arrives: Instant,
    from: usize,
    to: usize,
    datagram: Vec<u8>,
}

struct Star {
    nodes: Vec<Node>,
    /// The hub's records, by node.
    records: HashMap<usize, Arc<PeerRecord>>,
    wire: VecDeque<InFlight>,
    delay: Duration,
    max_datagram: usize,
    blocked: HashSet<usize>,
    /// Packets that have reached a kernel.
    delivered: usize,
    /// Otherwise a busy machine would make timers and replies late.
    _clock: clock::Stopped,
}

fn overlay(node: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a00_0001 + node as u32)
}

impl Star {
    fn new(peers: usize) -> Star {
        let mut star = Star {
            nodes: (0..=peers)
                .map(|node| Node::new(&format!("{}:{}", overlay(node), node + 1)))
                .collect(),
            records: HashMap::new(),
            wire: VecDeque::new(),
            delay: Duration::ZERO,
            max_datagram: usize::MAX,
            blocked: HashSet::new(),
            delivered: 0,
            _clock: clock::stop(),
        };
        star.start(HUB, 1..=peers);
        for node in 1..=peers {
            star.start(node, HUB..=HUB);
            star.nodes[node].peers.change_all(|session| session.set_among_few(false));
        }
        star
    }

    /// Gives a node new sessions, as a restart does.
    fn start(&mut self, node: usize, others: impl Iterator<Item = usize>) {
        let mut routes = Routes::default();
        let mut new_sessions = Vec::new();
        let mut peers = Vec::new();
        for other in others {
            let number = other as u32;
            let key = *self.nodes[other].identity.public();
            let record = Arc::new(PeerRecord::default());
            self.records.insert(other, record.clone());
            let own = &mut self.nodes[node];
            own.known.insert(key, number);
            let tunnel = Tunnel::new(own.identity.clone(), key, session_index(number, 0));
            new_sessions
                .push((number, PeerSession::new(tunnel, record, own.peers.node.budget.clone())));
            routes.insert(IpAddr::from(overlay(other)).into(), number);
            peers.push(PeerUpdate {
                number,
                endpoint: Some(self.nodes[other].address),
                keepalive: Some(25),
                addresses: Some(OverlayAddresses { own: overlay(node), peer: overlay(other) }),
                cipher: Cipher::default(),
            });
        }
        self.nodes[node].peers.apply(PeerTableUpdate {
            new_sessions,
            peers: peers.into(),
            routes: routes.into(),
        });
    }

    fn without_rotation(mut self) -> Star {
        self.nodes[HUB].peers.survey.set_rotation(Vec::new());
        self
    }

    fn send(&mut self, from: usize, to: usize, bytes: usize) {
        self.nodes[from].send(&echo::echo(
            overlay(from),
            overlay(to),
            echo::REQUEST,
            &vec![0; bytes],
        ));
    }

    fn transmit(&mut self, from: usize) {
        let out = &mut self.nodes[from].out;
        for group in out.groups() {
            let to = usize::from(group.to.peer.port()) - 1;
            for datagram in out.bytes(group).chunks(group.size) {
                if datagram.len() <= self.max_datagram && !self.blocked.contains(&to) {
                    let arrives = Instant::now() + self.delay;
                    self.wire.push_back(InFlight {
                        arrives,
                        from,
                        to,
                        datagram: datagram.to_vec(),
                    });
                }
            }
        }
        out.clear();
    }

    /// Delivers datagrams, and runs no timer.
    fn deliver(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.transmit(node));
        while self.wire.front().is_some_and(|first| first.arrives <= Instant::now()) {
            let InFlight { from, to, datagram, .. } = self.wire.pop_front().unwrap();
            let address = self.nodes[from].address;
            self.delivered += usize::from(self.nodes[to].receive(address, &datagram).is_some());
            self.transmit(to);
        }
    }

    fn pass(&mut self, seconds: u32) {
        let mut probes = Batch::new();
        for step in 0..seconds * 20 {
            self.deliver();
            advance(STEP);
            let now = Instant::now();
            for node in 0..self.nodes.len() {
                let Node { peers, out, demux, .. } = &mut self.nodes[node];
                if step % 2 == 0 && peers.schedule.awake() > 0 {
                    peers.check_liveness(out, now, false, &mut Vec::new(), |_| {});
                }
                if step % 5 == 0 && now >= peers.last_tick + peers.tick_interval() {
                    demux.tick(now);
                    peers.tick(out, &mut probes, now, |_, _| {});
                    self.transmit(node);
                    std::mem::swap(&mut self.nodes[node].out, &mut probes);
                }
            }
        }
    }

    fn status(&self, peer: usize) -> PeerStatus {
        self.records[&peer].status([0; 32], Instant::now())
    }

    fn count(&self, holds: impl Fn(PeerStatus) -> bool) -> usize {
        (1..self.nodes.len()).filter(|peer| holds(self.status(*peer))).count()
    }

    fn own(&self) -> OwnTraffic {
        OwnTraffic::of(&self.nodes[HUB].peers.node.budget)
    }
}

#[test]
fn idle_peers_get_no_ticks_and_only_the_rotations_packets() {
    let mut star = Star::new(100);
    for _ in 0..70 {
        star.pass(1);
        assert!(star.nodes[HUB].peers.schedule.awake() <= 3);
    }
    let visited = star.count(|peer| peer.tx_packets > 0);
    assert!((4..=12).contains(&visited), "{visited}");
    assert_eq!(star.count(|peer| peer.tx_packets > 5), 0);
    assert!(star.count(|peer| peer.path.is_some()) >= visited - 1);
}

#[test]
fn segments_are_short_until_the_path_is_measured() {
    let limit = |star: &mut Star| star.nodes[HUB].peers.session_of(1).unwrap().segment_limit(1_420);
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 1_000);
    assert_eq!(limit(&mut star), 1_200);
    star.pass(2);
    assert_eq!(limit(&mut star), 1_420);
}

#[test]
fn the_failures_that_the_rotation_found_during_an_outage_end_with_it() {
    let mut star = Star::new(20);
    star.blocked.extend(HUB..=20);
    star.pass(60);
    assert!(star.count(|peer| peer.unanswered) >= 3);
    star.blocked.clear();
    star.pass(15);
    assert_eq!(star.count(|peer| peer.unanswered), 0);
}

#[test]
fn a_path_that_failed_in_an_outage_is_measured_when_its_peer_returns() {
    // After the longer pause the probes have no session, and the peer begins the next one.
    for idle_seconds in [1, 40] {
        let mut star = Star::new(10).without_rotation();
        let loss = |star: &Star| star.status(1).path.and_then(|(path, _)| path.loss);
        star.send(1, HUB, 100);
        star.pass(idle_seconds);
        star.blocked.extend(HUB..=10);
        let Node { peers, out, .. } = &mut star.nodes[HUB];
        peers.probe_paths(vec![1], out, Instant::now());
        star.pass(10);
        assert_eq!(loss(&star), Some(1.0));
        star.blocked.clear();
        star.send(1, HUB, 100);
        star.pass(2);
        assert_eq!(loss(&star), Some(0.0), "after {idle_seconds} s without traffic");
    }
}

#[test]
fn a_short_exchange_needs_no_timer_and_costs_one_handshake() {
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 100);
    star.deliver();
    star.send(1, HUB, 100);
    star.deliver();
    assert_eq!(star.delivered, 2);
    star.pass(400);
    assert_eq!(star.own().sent, 3, "an initiation and two keepalives");
    assert_eq!(star.nodes[HUB].peers.schedule.poll_timeout(), None);
}

#[test]
fn one_long_packet_finds_the_mtu_of_a_narrow_path() {
    let mut star = Star::new(10).without_rotation();
    star.max_datagram = 1_300 + 32;
    star.send(HUB, 1, 1_380);
    star.pass(4);
    let mtu = star.records[&1].path_mtu().unwrap();
    assert!((1_284..=1_300).contains(&mtu), "{mtu}");
}

#[test]
fn only_sustained_traffic_asks_for_the_peers_workers() {
    let mut star = Star::new(10).without_rotation();
    for (packets, announced) in [(20, 0), (100, 1)] {
        (0..packets).for_each(|_| star.send(HUB, 1, 100));
        star.pass(3);
        assert_eq!(star.nodes[HUB].peers.take_announced().len(), announced);
        assert_eq!(star.count(|peer| peer.path.is_some()), announced);
    }
}

#[test]
fn packets_wait_for_the_budget_and_their_peers_stay_responsive() {
    let mut star = Star::new(20);
    let budget = Arc::clone(&star.nodes[HUB].peers.node.budget);
    let exhaust = || budget.charge(20 * Budget::PACKETS_PER_SECOND, Instant::now());
    exhaust();
    (1..=20).for_each(|peer| star.send(HUB, peer, 100));
    for _ in 0..8 {
        star.pass(1);
        exhaust();
    }
    assert_eq!(star.count(|peer| peer.tx_packets > 0 || peer.unresponsive || peer.unanswered), 0);
    star.pass(12);
    assert_eq!(star.delivered, 20);
}

#[test]
fn the_rotation_finds_a_blocked_port_and_its_repair() {
    let mut star = Star::new(8);
    star.blocked.insert(3);
    star.pass(240);
    assert!(star.status(3).unanswered);
    assert_eq!(star.count(|peer| peer.path.is_some_and(|(path, _)| path.round_trip.is_some())), 7);
    star.blocked.clear();
    star.pass(30);
    assert!(!star.status(3).unanswered);
}

#[test]
fn a_check_measures_all_peers_in_turn() {
    let mut star = Star::new(60).without_rotation();
    star.blocked.insert(3);
    let Node { peers, out, .. } = &mut star.nodes[HUB];
    peers.probe_paths((1..=60).collect(), out, Instant::now());
    star.pass(1);
    assert!(star.count(|peer| peer.tx_packets > 0) <= 16);
    star.pass(12);
    assert_eq!(star.count(|peer| peer.pending), 0);
    assert_eq!(star.count(|peer| peer.path.is_some_and(|(path, _)| path.loss == Some(0.0))), 59);
    assert!(star.status(3).unanswered);
}

#[test]
fn a_restarted_node_reconnects_at_the_first_message_of_a_lost_session() {
    let mut star = Star::new(10);
    star.send(1, HUB, 100);
    star.pass(1);
    star.start(HUB, 1..=10);
    for delivered in [1, 2] {
        star.send(1, HUB, 100);
        star.deliver();
        assert_eq!(star.delivered, delivered);
    }
}

#[test]
fn the_first_packet_after_a_pause_reaches_a_peer_that_has_restarted() {
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 100);
    star.pass(40);
    star.start(1, HUB..=HUB);
    star.send(HUB, 1, 100);
    star.deliver();
    assert_eq!(star.delivered, 2);
}

#[test]
fn behind_nat_a_node_keeps_paths_open_only_to_anchors_and_possible_kernels() {
    let mut star = Star::new(10).without_rotation();
    let peers = &mut star.nodes[HUB].peers;
    peers.change_all(|session| session.set_cipher(Cipher::Aes256Gcm));
    peers.session_of(1).unwrap().set_anchor(true);
    peers.session_of(2).unwrap().set_cipher(Cipher::default());
    star.pass(60);
    let before = [1, 2].map(|peer| star.status(peer).tx_packets);
    star.pass(30);
    assert!(star.status(1).tx_packets > before[0] && star.status(2).tx_packets > before[1]);
    assert_eq!(star.count(|peer| peer.tx_packets > 0), 2);
}

#[test]
fn late_peers_mean_overload_until_they_are_prompt_and_silent_peers_do_not() {
    let mut star = Star::new(20);
    let talk = |star: &mut Star, seconds| {
        for _ in 0..seconds {
            (1..=20).for_each(|peer| star.send(HUB, peer, 100));
            star.pass(1);
        }
    };
    talk(&mut star, 1);
    star.blocked.extend(HUB..=20);
    talk(&mut star, 10);
    assert_eq!(star.count(|peer| peer.unresponsive), 20);
    star.blocked.clear();
    talk(&mut star, 3);
    assert_eq!(star.nodes[HUB].peers.node.budget.slowdown(), 1);
    star.delay = Duration::from_secs(1);
    talk(&mut star, 20);
    assert!(star.own().is_overloaded);
    assert_eq!(star.count(|peer| peer.unresponsive), 0);
    star.delay = Duration::ZERO;
    talk(&mut star, 22);
    assert_eq!(star.nodes[HUB].peers.node.budget.slowdown(), 1);
}

#[test]
fn a_peer_with_traffic_learns_a_lower_mtu_at_once_and_a_higher_one_by_probes() {
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 1_380);
    star.pass(4);
    let path_mtu = |star: &Star| star.records[&1].path_mtu().unwrap();
    assert_eq!(path_mtu(&star), 1_420);
    star.max_datagram = 1_300 - 28;
    star.nodes[1].peers.set_link_mtu(1_300, Instant::now());
    star.pass(1);
    assert_eq!(path_mtu(&star), 1_220);
    star.pass(4);
    assert!((1_224..=1_240).contains(&path_mtu(&star)), "{}", path_mtu(&star));

    // Another link of the path stays narrow.
    star.max_datagram = 1_350 + 32;
    star.nodes[1].peers.set_link_mtu(1_500, Instant::now());
    for _ in 0..5 {
        star.pass(1);
        assert!(path_mtu(&star) <= 1_350, "{}", path_mtu(&star));
    }
    assert!(path_mtu(&star) > 1_330, "{}", path_mtu(&star));
}

#[test]
fn an_idle_peer_learns_a_lower_mtu_only_with_its_next_traffic() {
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 1_380);
    star.pass(60);
    star.max_datagram = 1_300 - 28;
    star.nodes[1].peers.set_link_mtu(1_300, Instant::now());
    star.pass(5);
    assert_eq!(star.records[&1].path_mtu(), Some(1_420));
    star.send(HUB, 1, 10);
    star.pass(1);
    assert_eq!(star.records[&1].path_mtu(), Some(1_220));
}

#[test]
fn a_peer_whose_handshakes_arrive_but_that_receives_nothing_stays_unresponsive() {
    let mut star = Star::new(10).without_rotation();
    star.send(HUB, 1, 10);
    star.pass(1);
    star.blocked.insert(1);
    star.send(HUB, 1, 10);
    star.pass(2);
    let Node { peers, out, .. } = &mut star.nodes[1];
    peers.session_of(HUB as u32).unwrap().renew(out, Instant::now());
    let received = star.status(1).rx_packets;
    star.pass(1);
    assert!(star.status(1).rx_packets > received && star.status(1).unresponsive);
    star.blocked.clear();
    star.pass(2);
    assert!(!star.status(1).unresponsive);
}
