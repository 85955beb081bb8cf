//! The kernel's counters and the peers' replies are simulated, and so is the time.

use super::*;
use crate::{peers::echo::OverlayAddresses, worker::TICK};
use shoal_paths::PathOptions;
use shoal_wireguard::{Cipher, INITIATION_LEN};
use std::time::UNIX_EPOCH;

const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 0);
const SOURCE: [u8; 4] = [172, 16, 1, 0];
const LAN: [u8; 4] = [172, 16, 0, 1];
const PUBLIC: [u8; 4] = [192, 0, 2, 1];

struct Node {
    watch: Watch,
    states: BTreeMap<PublicKey, KernelPeer>,
    /// The address at which peers see this node.
    seen: [u8; 4],
    dead: Option<u8>,
    now: Instant,
}

impl Node {
    /// The first five peers are managers.
    fn new(peers: u8, address: [u8; 4]) -> Node {
        let now = Instant::now();
        let endpoint = Some(SocketAddr::from((address, 51_820)));
        let configs = Vec::from_iter((0..peers).map(|peer| Peer {
            public_key: [peer; 32],
            endpoint,
            allowed_ips: Vec::new(),
            keepalive: Some(25),
            overlay_addresses: Some(OverlayAddresses { own: OWN, peer: [10, 0, 0, peer].into() }),
            cipher: Cipher::default(),
            paths: Some(PathOptions {
                stream_addresses: Vec::from_iter(endpoint.filter(|_| peer < 5)),
                ..PathOptions::default()
            }),
        }));
        let mut watch = Watch::new([0; 32], 1_420, |_| Some(SOURCE.into()), now);
        watch.set_peers(&configs);
        let states = configs.iter().map(|config| {
            let age = watch.keepalive(&config.public_key).map(|_| Duration::ZERO);
            (config.public_key, KernelPeer { endpoint, age, ..KernelPeer::default() })
        });
        Node { states: states.collect(), watch, seen: SOURCE, dead: None, now }
    }

    /// Returns the number of requests.
    fn run(&mut self, seconds: u32) -> usize {
        let mut count = 0;
        for _ in 0..4 * seconds {
            self.now += TICK;
            self.watch.handle_states(&self.states);
            self.watch.check_liveness(Duration::ZERO, self.now);
            self.watch.tick(self.now);
            for request in self.watch.take_requests() {
                count += 1;
                self.respond(&request);
            }
        }
        count
    }

    fn respond(&mut self, request: &[u8]) {
        let peer = request[19];
        if self.dead == Some(peer) {
            return;
        }
        let state = self.states.get_mut(&[peer; 32]).unwrap();
        state.age = Some(Duration::ZERO);
        state.received += 1;
        let addresses = OverlayAddresses { own: [10, 0, 0, peer].into(), peer: OWN };
        if let Some(Probe::Request(number)) = probe::parse(request, addresses) {
            let reply = probe::reply(number, UNIX_EPOCH, self.seen.into(), 0, addresses);
            self.watch.handle_echo(&reply, self.now);
        }
    }

    fn keepalives(&self) -> usize {
        self.states.keys().filter_map(|key| self.watch.keepalive(key)).count()
    }
}

#[test]
fn idle_peers_get_no_keepalives_and_only_the_rotations_probes() {
    let mut node = Node::new(250, LAN);
    assert_eq!(node.keepalives(), 3);
    assert_eq!(node.run(5), 3 * 31, "only the anchors are measured");
    assert!((4..=30).contains(&node.run(60)));
    assert_eq!(node.keepalives(), 3);
}

#[test]
fn few_peers_are_measured_at_once_and_get_keepalives_until_nat_is_ruled_out() {
    let mut node = Node::new(7, LAN);
    assert_eq!(node.keepalives(), 7);
    node.run(2);
    assert!(node.watch.status(node.now).iter().all(|peer| peer.path.is_some()));
    assert_eq!(node.keepalives(), 3);
}

#[test]
fn a_node_behind_nat_keeps_its_router_open_for_every_peer() {
    assert_eq!(Node::new(20, PUBLIC).keepalives(), 20);

    let mut node = Node::new(20, LAN);
    node.seen = PUBLIC;
    node.run(1);
    assert_eq!(node.keepalives(), 20);
}

#[test]
fn a_check_stays_within_the_budget_and_names_a_blocked_peer() {
    let mut node = Node::new(250, LAN);
    node.dead = Some(100);
    node.watch.probe_paths(None);
    assert!(node.run(5) <= 7 * Budget::PACKETS_PER_SECOND as usize);
    assert!(node.watch.status(node.now).iter().any(|peer| peer.pending));
    node.run(20);
    for peer in node.watch.status(node.now) {
        let is_dead = peer.public_key == [100; 32];
        assert_eq!([peer.pending, peer.unanswered, peer.path.is_none()], [false, is_dead, is_dead]);
    }
}

#[test]
fn first_traffic_to_a_dead_peer_makes_it_unresponsive_until_it_returns() {
    let mut node = Node::new(20, LAN);
    node.dead = Some(10);
    node.states.get_mut(&[10; 32]).unwrap().sent += INITIATION_LEN as u64;
    node.run(2);
    assert_eq!(node.watch.unresponsive(), [[10; 32]]);
    node.dead = None;
    node.run(2);
    assert!(node.watch.unresponsive().is_empty());
}
