//! Host 0 with limited CPU time, among peers that only respond.

use super::host::{Datagram, Host, MANAGERS, overlay};
use crate::{
    clock,
    detours::stream::Streams,
    packet::{
        samples::{fix, packet},
        vnet::Kind,
    },
    peers::liveness::CHECK_INTERVAL,
    worker::{TICK, channel::channel},
};
use shoal_paths::FRAME_HEADER;
use shoal_wireguard::Message;
use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hasher as _},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

const STEPS_PER_SECOND: i64 = 100;
const STEP: Duration = Duration::from_millis(10);
/// Datagrams that fit into the socket's buffer. Further ones are lost.
const SOCKET_BUFFER: usize = 4_096;
/// A handshake message takes the CPU time of this many other datagrams.
const HANDSHAKE_COST: i64 = 5;
/// Bytes of a request's payload and of its datagram. None of the engine's own has that length.
const PAYLOAD: usize = 372;
const REQUEST_DATAGRAM: usize = 432;
/// The first byte of a datagram to a relay.
const TO_RELAY: u8 = 0x51;

pub(super) struct Conditions {
    /// How many datagrams host 0 can send or receive.
    pub(super) datagrams_per_second: i64,
    /// How long datagrams to host 0 take.
    pub(super) delay_ms: Range<u64>,
}

pub(super) struct Cluster {
    pub(super) conditions: Conditions,
    /// Whether all datagrams are lost.
    pub(super) is_cut: bool,
    /// What host 0 has sent in each second, apart from requests.
    pub(super) own_packets: Vec<usize>,
    /// Its datagrams to relays.
    pub(super) relayed: usize,
    pub(super) answered: usize,
    pub(super) unanswered: usize,
    hosts: Vec<Host>,
    _clock: clock::Stopped,
    now: Instant,
    random: DefaultHasher,
    in_flight: BTreeMap<Instant, Vec<Datagram>>,
    socket: VecDeque<Datagram>,
    /// Host 0 runs only while this is positive, so its timers are late after a burst.
    cpu_left: i64,
    next_tick: Instant,
    next_check: Option<Instant>,
}

impl Cluster {
    /// The seed decides the network's delays.
    pub(super) fn new(peers: usize, conditions: Conditions, seed: u64) -> Cluster {
        let clock = clock::stop();
        let streams = Arc::new(Streams::new(channel().unwrap().0));
        let mut hosts = Vec::from_iter((0..=peers).map(|index| Host::new(index, streams.clone())));
        let keys = Vec::from_iter(hosts.iter().map(|host| *host.identity.public()));
        let now = Instant::now();
        for (index, host) in hosts.iter_mut().enumerate() {
            host.set_peers(if index <= MANAGERS { &keys } else { &keys[..=MANAGERS] }, now);
        }
        let mut random = DefaultHasher::new();
        random.write_u64(seed);
        Cluster {
            conditions,
            is_cut: false,
            own_packets: Vec::new(),
            relayed: 0,
            answered: 0,
            unanswered: 0,
            hosts,
            _clock: clock,
            now,
            random,
            in_flight: BTreeMap::new(),
            socket: VecDeque::new(),
            cpu_left: 0,
            next_tick: now,
            next_check: None,
        }
    }

    /// Sends each of these peers one packet, which is never repeated.
    pub(super) fn request(&mut self, peers: Range<usize>) {
        self.unanswered += peers.len();
        for peer in peers {
            self.hosts[0].send(&packet_between(0, peer), self.now);
        }
        self.next_check.get_or_insert(self.now + CHECK_INTERVAL);
    }

    pub(super) fn check_all_paths(&mut self) {
        self.hosts[0].check_all_paths(self.now);
    }

    /// The number of peers that count as unresponsive or are reached through a relay.
    pub(super) fn troubled_peers(&self) -> usize {
        let peers = self.hosts[0].records.iter().map(|record| record.status([0; 32], self.now));
        peers
            .filter(|peer| {
                peer.unresponsive || peer.chosen.is_some_and(|path| path.relay.is_some())
            })
            .count()
    }

    /// Returns the number of host 0's own packets in that time.
    pub(super) fn run(&mut self, seconds: usize) -> usize {
        for _ in 0..seconds {
            self.own_packets.push(0);
            (0..STEPS_PER_SECOND).for_each(|_| self.step());
        }
        self.own_packets.iter().rev().take(seconds).sum()
    }

    fn step(&mut self) {
        self.now += STEP;
        // Handshakes and probes read the clock themselves.
        clock::advance(STEP);
        let now = self.now;
        while let Some(arrived) = self.in_flight.first_entry().filter(|next| *next.key() <= now) {
            self.socket.extend(arrived.remove());
        }
        self.socket.truncate(SOCKET_BUFFER);
        self.cpu_left =
            self.cpu_left.min(0) + self.conditions.datagrams_per_second / STEPS_PER_SECOND;
        if self.cpu_left > 0 {
            self.run_worker(now);
        }
    }

    fn run_worker(&mut self, now: Instant) {
        let host = &mut self.hosts[0];
        if now >= self.next_tick {
            host.tick(self.next_tick, now);
            self.next_tick = now + TICK;
        }
        while self.cpu_left > 0
            && let Some(datagram) = self.socket.pop_front()
        {
            self.cpu_left -= cost(&datagram);
            if host.receive(datagram, now).is_some_and(|packet| packet.len() > PAYLOAD) {
                self.answered += 1;
                self.unanswered -= 1;
            }
        }
        if let Some(due) = self.next_check.filter(|due| now >= *due) {
            let is_waiting = host.check_liveness(now - due > CHECK_INTERVAL, now);
            self.next_check = is_waiting.then(|| now + CHECK_INTERVAL);
        }
        for datagram in host.flush(now) {
            let is_relayed = datagram.bytes[0] == TO_RELAY;
            let length = datagram.bytes.len() - if is_relayed { FRAME_HEADER } else { 0 };
            *self.own_packets.last_mut().unwrap() += usize::from(length != REQUEST_DATAGRAM);
            self.relayed += usize::from(is_relayed);
            self.cpu_left -= cost(&datagram);
            self.transmit(datagram);
        }
    }

    fn transmit(&mut self, datagram: Datagram) {
        if self.is_cut {
            return;
        }
        let to = datagram.to;
        if to == 0 {
            let Range { start, end } = self.conditions.delay_ms;
            self.random.write_u8(0);
            let delay = Duration::from_millis(start + self.random.finish() % (end - start));
            return self.in_flight.entry(self.now + delay).or_default().push(datagram);
        }
        let peer = &mut self.hosts[to];
        if peer.receive(datagram, self.now).is_some_and(|packet| packet.len() > PAYLOAD) {
            peer.send(&packet_between(to, 0), self.now);
        }
        for reply in peer.flush(self.now) {
            self.transmit(reply);
        }
    }
}

fn cost(datagram: &Datagram) -> i64 {
    match Message::parse(&datagram.bytes) {
        Some(Message::Initiation(_) | Message::Response(_)) => HANDSHAKE_COST,
        _ => 1,
    }
}

fn packet_between(from: usize, to: usize) -> Vec<u8> {
    let mut bytes = packet(true, Kind::Udp, &[0; PAYLOAD], 0, 0);
    bytes[12..16].copy_from_slice(&overlay(from).octets());
    bytes[16..20].copy_from_slice(&overlay(to).octets());
    fix(&mut bytes);
    bytes
}
