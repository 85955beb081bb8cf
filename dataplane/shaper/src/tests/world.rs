//! A node whose senders reach their peers through simulated modems.

use crate::{Cadence, Class, OVERHEAD, Packet, Reply, Shaper};
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

const STEP: f64 = 0.000_25;
const LONG: usize = 1_420;
const SHORT: usize = 64;
pub(super) const MEGABIT: f64 = 125_000.0;

/// Times are in seconds, and rates in bytes per second.
#[derive(Clone, Copy)]
pub(super) struct Line {
    pub(super) rate: f64,
    pub(super) round_trip: f64,
    pub(super) buffer: f64,
    /// The largest random delay. Packets keep their order.
    pub(super) jitter: f64,
    pub(super) loss: f64,
    /// A queue in the other direction.
    pub(super) return_delay: f64,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Behaviour {
    /// Grows its window until a packet is lost, like CUBIC.
    Tcp,
    /// Keeps so many packets on their way, whatever is lost, like BBR.
    Window(f64),
    /// Sends so many bytes per second.
    Flood(f64),
    /// Sends a short packet every 20 ms.
    Requests,
}

#[derive(Clone, Copy)]
pub(super) struct Flow {
    pub(super) behaviour: Behaviour,
    pub(super) class: Class,
    pub(super) peer: usize,
    /// Whether another host in the home sends it.
    pub(super) is_foreign: bool,
}

struct Sender {
    flow: Flow,
    is_stopped: bool,
    window: f64,
    threshold: f64,
    next: u32,
    acknowledged: u32,
    recovers_until: u32,
    last_event: f64,
    next_send: f64,
    delivered: f64,
    delays: Vec<f64>,
}

enum Content {
    Data { sender: usize, sequence: u32, sent_at: f64 },
    Probe(u16),
}

enum Response {
    Acknowledgement { sender: usize, sequence: u32 },
    Reply(Reply),
}

struct Frame {
    arrives: f64,
    size: usize,
    content: Content,
}

struct Modem {
    line: Line,
    busy_until: f64,
}

#[derive(Default)]
pub(super) struct Peer {
    modem: usize,
    cadence: Cadence,
    sent: u64,
    received: u64,
    frames: VecDeque<Frame>,
    responses: VecDeque<(f64, Response)>,
    /// Whether it only returns probes, as the kernel's WireGuard does.
    pub(super) is_kernel: bool,
    pub(super) clock_offset: f64,
    pub(super) clock_drift: f64,
}

pub(super) struct World {
    pub(super) shaper: Shaper,
    pub(super) peers: Vec<Peer>,
    /// Without probes nothing is shaped.
    pub(super) sends_probes: bool,
    /// The node runs only for the first millisecond of each such period.
    pub(super) starved_period: Option<f64>,
    pub(super) probes: u64,
    pub(super) most_queued: usize,
    pub(super) was_shaped: bool,
    modems: Vec<Modem>,
    senders: Vec<Sender>,
    start: Instant,
    time: f64,
    measured_since: f64,
    random: u64,
}

impl World {
    /// Peer `n` is behind the line `lines_of_peers[n]`.
    pub(super) fn new(lines: &[Line], lines_of_peers: &[usize], seed: u64) -> World {
        let peer = |modem: &usize| Peer { modem: *modem, clock_offset: 1.8e9, ..Peer::default() };
        World {
            shaper: Shaper::default(),
            peers: lines_of_peers.iter().map(peer).collect(),
            sends_probes: true,
            starved_period: None,
            probes: 0,
            most_queued: 0,
            was_shaped: false,
            modems: lines.iter().map(|line| Modem { line: *line, busy_until: 0.0 }).collect(),
            senders: Vec::new(),
            start: Instant::now(),
            time: 0.0,
            measured_since: 0.0,
            random: seed,
        }
    }

    pub(super) fn line(&mut self) -> &mut Line {
        &mut self.modems[0].line
    }

    pub(super) fn add(&mut self, flow: Flow) -> usize {
        self.senders.push(Sender {
            flow,
            is_stopped: false,
            window: 10.0,
            threshold: f64::INFINITY,
            next: 0,
            acknowledged: 0,
            recovers_until: 0,
            last_event: self.time,
            next_send: self.time,
            delivered: 0.0,
            delays: Vec::new(),
        });
        self.senders.len() - 1
    }

    pub(super) fn stop(&mut self, sender: usize) {
        self.senders[sender].is_stopped = true;
    }

    pub(super) fn begin_measuring(&mut self) {
        self.measured_since = self.time;
        for sender in &mut self.senders {
            sender.delivered = 0.0;
            sender.delays.clear();
        }
    }

    /// Bytes per second that have arrived.
    pub(super) fn rate(&self, senders: &[usize]) -> f64 {
        let bytes: f64 = senders.iter().map(|sender| self.senders[*sender].delivered).sum();
        bytes / (self.time - self.measured_since)
    }

    /// A percentile of the time that requests have spent in queues.
    pub(super) fn delay(&self, sender: usize, percent: usize) -> f64 {
        let mut delays = self.senders[sender].delays.clone();
        delays.sort_by(f64::total_cmp);
        delays[delays.len() * percent / 100]
    }

    pub(super) fn run(&mut self, seconds: f64) {
        for _ in 0..(seconds / STEP).round() as usize {
            self.time += STEP;
            (0..self.peers.len()).for_each(|peer| self.arrive(peer));
            if self.starved_period.is_some_and(|period| self.time % period > 0.001) {
                continue;
            }
            (0..self.peers.len()).for_each(|peer| self.respond(peer));
            (0..self.senders.len()).for_each(|sender| self.produce(sender));
            self.most_queued = self.most_queued.max(self.shaper.queued_bytes());
            self.was_shaped |= !self.shaper.shaped().is_empty();
            let now = self.now();
            if self.shaper.poll_timeout(now).is_some_and(|due| due <= now) {
                for peer in self.shaper.shaped().clone() {
                    while let Some(packet) = self.shaper.poll_packet(peer, now) {
                        self.transmit(peer as usize, &packet);
                    }
                }
            }
        }
    }

    fn now(&self) -> Instant {
        self.start + Duration::from_secs_f64(self.time)
    }

    /// Between 0 and 1.
    fn random(&mut self) -> f64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn arrive(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        let line = self.modems[peer.modem].line;
        while let Some(frame) = peer.frames.pop_front_if(|frame| frame.arrives <= self.time) {
            let response = match frame.content {
                Content::Data { sender, sequence, sent_at } => {
                    let state = &mut self.senders[sender];
                    state.delivered += frame.size as f64;
                    if state.flow.behaviour == Behaviour::Requests {
                        state.delays.push(frame.arrives - sent_at - line.round_trip / 2.0);
                    }
                    if !state.flow.is_foreign {
                        peer.received += frame.size as u64;
                    }
                    Response::Acknowledgement { sender, sequence }
                }
                Content::Probe(number) => {
                    peer.received += frame.size as u64;
                    let clock = peer.clock_offset + frame.arrives * (1.0 + peer.clock_drift);
                    Response::Reply(Reply {
                        number,
                        clock: (!peer.is_kernel).then(|| Duration::from_secs_f64(clock)),
                        received: (!peer.is_kernel).then_some(peer.received),
                    })
                }
            };
            let returns = frame.arrives + line.round_trip / 2.0 + line.return_delay;
            peer.responses.push_back((returns, response));
        }
    }

    fn respond(&mut self, number: usize) {
        let now = self.now();
        let peer = &mut self.peers[number];
        while let Some((_, response)) = peer.responses.pop_front_if(|(due, _)| *due <= self.time) {
            match response {
                Response::Reply(reply) => {
                    self.shaper.handle_reply(number as u32, reply, peer.sent, now);
                }
                Response::Acknowledgement { sender, sequence } => {
                    self.senders[sender].acknowledge(sequence, self.time);
                }
            }
        }
    }

    fn produce(&mut self, number: usize) {
        while let Some(length) = self.senders[number].poll_packet(self.time) {
            let sender = &mut self.senders[number];
            let flow = sender.flow;
            let mut bytes = vec![0; length];
            bytes[0] = number as u8;
            bytes[1..5].copy_from_slice(&sender.next.to_ne_bytes());
            bytes[5..13].copy_from_slice(&self.time.to_ne_bytes());
            sender.next += 1;
            if flow.is_foreign {
                self.enter_modem(flow.peer, length, content(&bytes));
            } else if self.shaper.shaped().contains(&(flow.peer as u32)) {
                let packet = Packet { bytes, flow: number as u64, class: flow.class };
                self.shaper.handle_packet(flow.peer as u32, packet, self.now());
            } else {
                self.transmit(flow.peer, &bytes);
            }
        }
    }

    fn transmit(&mut self, number: usize, packet: &[u8]) {
        self.enter_modem(number, packet.len(), content(packet));
        let now = self.now();
        let peer = &mut self.peers[number];
        peer.sent += (packet.len() + OVERHEAD) as u64;
        let interval = self.shaper.probe_interval(number as u32);
        if !self.sends_probes || !peer.cadence.handle_sent(packet.len(), interval, now) {
            return;
        }
        self.shaper.add_path(number as u32, None, now);
        if let Some(probe) = self.shaper.poll_probe(number as u32, peer.sent, || true, now) {
            self.probes += 1;
            peer.sent += (SHORT + OVERHEAD) as u64;
            self.enter_modem(number, SHORT, Content::Probe(probe.number));
        }
    }

    fn enter_modem(&mut self, peer: usize, length: usize, content: Content) {
        let chance = self.random();
        let lateness = self.random();
        let peer = &mut self.peers[peer];
        let Modem { line, busy_until } = &mut self.modems[peer.modem];
        let start = busy_until.max(self.time);
        // The limit varies, or the order within a step would decide who gets the last place.
        if start - self.time > line.buffer - lateness * 0.002 || chance < line.loss {
            return;
        }
        let size = length + OVERHEAD;
        *busy_until = start + size as f64 / line.rate;
        let arrives = *busy_until + line.round_trip / 2.0 + line.jitter * lateness;
        let arrives = peer.frames.back().map_or(arrives, |last| last.arrives.max(arrives));
        peer.frames.push_back(Frame { arrives, size, content });
    }
}

impl Sender {
    /// The length of the next packet, if one is due.
    fn poll_packet(&mut self, time: f64) -> Option<usize> {
        const TIMEOUT: f64 = 1.0;
        if self.is_stopped {
            return None;
        }
        let (length, pause) = match self.flow.behaviour {
            Behaviour::Requests => (SHORT, 0.02),
            Behaviour::Flood(rate) => (LONG, (LONG + OVERHEAD) as f64 / rate),
            Behaviour::Tcp | Behaviour::Window(_) => {
                if time > self.last_event + TIMEOUT {
                    self.acknowledged = self.next;
                    self.last_event = time;
                    self.window = 2.0;
                }
                return (f64::from(self.next - self.acknowledged) < self.window).then_some(LONG);
            }
        };
        if time < self.next_send {
            return None;
        }
        self.next_send += pause;
        Some(length)
    }

    fn acknowledge(&mut self, sequence: u32, time: f64) {
        let has_lost = sequence > self.acknowledged;
        self.acknowledged = self.acknowledged.max(sequence + 1);
        self.last_event = time;
        if let Behaviour::Window(limit) = self.flow.behaviour {
            self.window = limit.min(self.window + 1.0);
        } else if sequence < self.recovers_until {
        } else if has_lost {
            self.window = (self.window * 0.7).max(2.0);
            self.threshold = self.window;
            self.recovers_until = self.next;
        } else if self.window < self.threshold {
            self.window += 1.0;
        } else {
            self.window += 1.0 / self.window;
        }
    }
}

fn content(packet: &[u8]) -> Content {
    Content::Data {
        sender: packet[0].into(),
        sequence: u32::from_ne_bytes(packet[1..5].try_into().unwrap()),
        sent_at: f64::from_ne_bytes(packet[5..13].try_into().unwrap()),
    }
}
