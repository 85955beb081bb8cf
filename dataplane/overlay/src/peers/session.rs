//! The state of one peer at one worker: the tunnel, the address, and whether the peer responds.

mod demand;
pub(crate) mod endpoint;
mod handshake;
mod links;
mod measuring;
pub(crate) mod shaping;
mod timers;
mod waiver;

use crate::{
    address::OuterHeader,
    drops::{DropReason, Drops},
    lane,
    packet::{
        ecn,
        omitted::{self, Checksums},
    },
    peers::{
        announcement::WorkerAnnouncement,
        echo::{ICMP, OverlayAddresses, REQUEST},
        health::ReplyTimes,
        link_mtu::{LinkMessage, LinkNotice},
        liveness::Liveness,
        nat::Nat,
        path::PathProber,
        peer::PeerRecord,
        probe::{self, Probe},
        routes::source,
        schedule::Slot,
    },
    worker::batch::Batch,
};
use shoal_paths::{Budget, Priority};
use shoal_shaper::{Cadence, Reply};
use shoal_wireguard::{Cipher, OVERHEAD, Refused, Sending, Tunnel};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// Bytes in front of the encrypted part of a message.
pub(crate) const HEADER: usize = 16;
/// Maximum number of requests for a peer's workers' keys. The pause between them doubles.
const MAX_ANNOUNCEMENTS: u8 = 8;
/// After this time without a packet, flows can move to another worker and keep their order.
const PAUSE: Duration = Duration::from_millis(100);
/// Silence after which a session is not trusted with a packet. Many routers forget a flow after 30 s.
const STALE_AFTER: Duration = Duration::from_secs(25);

/// Properties of this node that sessions need.
pub(crate) struct LocalNode {
    /// Public keys of the workers beyond the first.
    pub(crate) worker_keys: Arc<[[u8; 32]]>,
    /// Returns this node's source address of datagrams to an address.
    pub(crate) source_to: fn(SocketAddr) -> Option<IpAddr>,
    /// Shared by all threads.
    pub(crate) budget: Arc<Budget>,
}

/// Whether a packet from a peer was for the engine itself.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Consumed {
    /// No: it is for the kernel.
    No,
    /// Yes.
    Yes,
    /// Yes: it announced the public keys of the peer's workers beyond the first.
    WorkerKeys(Vec<[u8; 32]>),
    /// Yes: it answered one of the shaper's probes.
    LoadReply(Reply),
}

/// The content of an authentic data message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// An IP packet of that length behind the [header](HEADER), and its source address.
    Packet(usize, IpAddr, Checksums),
    /// Nothing for the kernel.
    Keepalive,
}

/// The state of one peer at one worker. It needs no lock, since no other worker uses it.
pub(crate) struct PeerSession {
    tunnel: Tunnel,
    record: Arc<PeerRecord>,
    budget: Arc<Budget>,
    pub(super) slot: Slot,
    pub(super) replies: ReplyTimes,
    demand: demand::Demand,
    handshakes: handshake::Handshakes,
    visit: Option<measuring::Visit>,
    total_loss: Option<measuring::TotalLoss>,
    cipher: Cipher,
    /// When the peer last responded in a session.
    last_heard: Option<Instant>,
    last_probes: Option<Instant>,
    /// Whether the keepalive that acknowledges the peer's packets waits for the budget.
    owes_keepalive: bool,
    endpoint: Option<SocketAddr>,
    /// This node's address at which the peer's last message arrived.
    arrived_at: Option<IpAddr>,
    /// The same, if the kernel would choose another one for datagrams to the peer. Firewalls drop
    /// answers from another address than the one that was asked.
    source: Option<IpAddr>,
    /// Returns the kernel's choice.
    source_to: fn(SocketAddr) -> Option<IpAddr>,
    keepalive: Option<Duration>,
    /// When something was sent last, with the precision of a tick.
    last_sent: Option<Instant>,
    sent_since_tick: bool,
    /// When the kernel last had a packet for the peer. Not set at the first worker.
    last_packet: Option<Instant>,
    liveness: Liveness,
    /// Addresses of echo requests. Without them the peer is never unresponsive.
    addresses: Option<OverlayAddresses>,
    /// Number of requests for the peer's workers' keys that are still to be sent.
    announcements_left: u8,
    next_announcement: Option<Instant>,
    /// Whether the peer has ever announced its workers. They must learn this node's after a restart.
    has_announced: bool,
    /// Whether a packet from the kernel was sent in this session. Only then the peer's workers'
    /// keys are requested. A session in which anything was sent is followed by another one. So the
    /// engine's own requests would cause endless handshakes with idle peers.
    carried_packets: bool,
    /// Set only at the first worker. Used only if the overlay addresses are known.
    path: Option<PathProber>,
    link_notice: LinkNotice,
    /// The MTU of the peer's uplink in its last notice.
    peer_link_mtu: Option<u16>,
    cadence: Cadence,
    nat: Nat,
    path_state: endpoint::PathState,
    /// Whether a [waiver] was sent since the last tick.
    waived_since_tick: bool,
    /// The state of the peer at the first worker. Only the other workers have it, since they send
    /// to the address that the first one has learned.
    first_worker: Option<Arc<PeerRecord>>,
}

impl PeerSession {
    pub(crate) fn new(tunnel: Tunnel, record: Arc<PeerRecord>, budget: Arc<Budget>) -> PeerSession {
        PeerSession {
            tunnel,
            record,
            budget,
            slot: Slot::default(),
            replies: ReplyTimes::default(),
            demand: demand::Demand::default(),
            handshakes: handshake::Handshakes::default(),
            visit: None,
            total_loss: None,
            cipher: Cipher::default(),
            last_heard: None,
            last_probes: None,
            owes_keepalive: false,
            endpoint: None,
            arrived_at: None,
            source: None,
            source_to: |_| None,
            keepalive: None,
            last_sent: None,
            sent_since_tick: false,
            last_packet: None,
            liveness: Liveness::default(),
            addresses: None,
            announcements_left: 0,
            next_announcement: None,
            has_announced: false,
            carried_packets: false,
            path: None,
            link_notice: LinkNotice::default(),
            peer_link_mtu: None,
            cadence: Cadence::default(),
            nat: Nat::default(),
            path_state: endpoint::PathState::default(),
            waived_since_tick: false,
            first_worker: None,
        }
    }

    /// Makes it the session of a worker beyond the first. Such a session does not learn the peer's
    /// address from packets, because the peer's workers beyond the first send from ports at which
    /// they do not receive.
    pub(crate) fn of_other_worker(mut self, first: Arc<PeerRecord>) -> PeerSession {
        // The peer has announced its workers.
        self.tunnel.set_peer_is_shoal();
        self.first_worker = Some(first);
        self.follow_first_worker();
        self
    }

    pub(crate) fn set_overlay_addresses(&mut self, addresses: Option<OverlayAddresses>) {
        if self.addresses != addresses {
            self.addresses = addresses;
            self.end_visit();
            self.request_announcement();
        }
    }

    /// Sets the function that returns this node's source address of datagrams to an address.
    pub(crate) fn set_source_lookup(&mut self, source_to: fn(SocketAddr) -> Option<IpAddr>) {
        self.source_to = source_to;
    }

    /// Sets the cipher of the next session that this node begins.
    pub(crate) fn set_cipher(&mut self, cipher: Cipher) {
        self.cipher = cipher;
        self.tunnel.set_cipher(cipher);
    }

    /// Makes the next ticks request the peer's workers' keys.
    fn request_announcement(&mut self) {
        let is_wanted = self.first_worker.is_none() && self.addresses.is_some();
        self.announcements_left = if is_wanted { MAX_ANNOUNCEMENTS } else { 0 };
        self.next_announcement = None;
    }

    /// Switches path probing on, for packets up to the device's MTU.
    pub(crate) fn set_device_mtu(&mut self, mtu: u16) {
        if self.path.as_ref().is_none_or(|path| path.device_mtu() != mtu) {
            self.path = Some(PathProber::new(mtu));
            self.end_visit();
        }
    }

    /// The path MTU inside the tunnel, if it is known.
    pub(crate) fn path_mtu(&self) -> Option<usize> {
        self.record().path_mtu()
    }

    /// Call it before a packet is sent. A peer that has restarted renews only the first worker's
    /// session, and has lost all that are older. So after a pause such a session is not used again.
    /// One that is busy stays, as it finds out by itself whether the peer responds.
    /// The engine's own messages do not end a pause: the answer to the restarted peer's handshake
    /// is one of them.
    pub(crate) fn retire_if_doubtful(&mut self, now: Instant) {
        let is_long_ago = |then| now.saturating_duration_since(then) >= PAUSE;
        if let Some(first) = &self.first_worker
            && self.last_packet.replace(now).is_none_or(is_long_ago)
            && let Some(renewed) = first.last_handshake()
        {
            self.tunnel.retire_before(renewed);
        }
    }

    /// Call it before a packet is sent. After a long silence the peer may have restarted, or its
    /// router may have closed. The packet then waits for a handshake instead of getting lost.
    pub(crate) fn retire_if_stale(&mut self, now: Instant) {
        if !self.demand.is_among_few
            && self.last_heard.is_some_and(|last| now >= last + STALE_AFTER)
        {
            self.tunnel.retire_before(now);
        }
    }

    /// Whether packets can be sent now, and the peer responds.
    pub(crate) fn is_ready(&self, now: Instant) -> bool {
        self.is_up(now) && !self.liveness.is_unresponsive()
    }

    pub(crate) fn is_up(&self, now: Instant) -> bool {
        self.tunnel.age(now).is_some()
    }

    /// Starts to check whether the peer responds, because another worker waits for its response.
    pub(crate) fn expect_response(&mut self) {
        self.liveness.sent();
    }

    pub(crate) fn set_keepalive(&mut self, seconds: Option<u16>) {
        self.keepalive = seconds.filter(|&s| s > 0).map(|s| Duration::from_secs(s.into()));
    }

    /// Sets the peer's address. This also implements roaming: the source of every authentic message
    /// becomes the endpoint.
    pub(crate) fn set_endpoint(&mut self, endpoint: SocketAddr) {
        if self.endpoint != Some(endpoint) {
            self.endpoint = Some(endpoint);
            self.record.set_endpoint(endpoint);
            self.path_changed();
        }
    }

    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        self.endpoint
    }

    /// This node or the peer has another address. The next tick measures the path.
    pub(crate) fn path_changed(&mut self) {
        self.path.iter_mut().for_each(PathProber::path_changed);
        self.nat = Nat::default();
        self.arrived_at = None;
        self.set_source(None);
    }

    fn set_source(&mut self, source: Option<IpAddr>) {
        if self.source != source {
            self.source = source;
            self.record.set_source(source);
        }
    }

    /// Encrypts a packet from the kernel. Without a session the packet is queued, and a handshake
    /// begins. `mtu`: that of the path.
    pub(crate) fn send_packet(
        &mut self,
        packet: &[u8],
        mtu: usize,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        self.liveness.sent();
        self.demand.handle_packet(packet.len(), now);
        self.carried_packets = true;
        self.send_padded(packet, padded_length(packet.len(), mtu), out, drops, now);
    }

    /// Encrypts a message about a lane. Requests stand in for the lane's packets, which no worker
    /// sees: they need a response, and keep the path measured.
    pub(crate) fn send_for_lane(
        &mut self,
        packet: &[u8],
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        let Some(addresses) = self.addresses.filter(|_| self.is_up(now)) else { return };
        if lane::message::kind_of(packet, addresses.peer) == Some(REQUEST) {
            self.liveness.sent();
            // A check opens lanes too, and is no reason for more effort.
            if self.demand.has_traffic(now) {
                self.handle_unseen_traffic(now);
            }
        }
        self.send_own_packet(packet, out, drops, now);
    }

    /// Encrypts a packet of the engine's own. It is not counted as one that needs a response.
    fn send_own_packet(&mut self, packet: &[u8], out: &mut Batch, drops: &Drops, now: Instant) {
        self.send_padded(packet, padded_length(packet.len(), usize::MAX), out, drops, now);
    }

    fn send_padded(
        &mut self,
        packet: &[u8],
        length: usize,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        let Some(to) = self.endpoint else {
            return drops.count(DropReason::NoEndpoint, 1);
        };
        if !self.write(packet, length, to, out, now) {
            if !self.tunnel.enqueue(packet, length) {
                drops.count(DropReason::QueueFull, 1);
            }
            self.ensure_handshake(Priority::Waiting, out, now);
        }
    }

    /// Adds a data message to the batch, with the packet and zeros up to `length`. If both are
    /// empty, the message is a keepalive. False if there is no session.
    fn write(
        &mut self,
        packet: &[u8],
        length: usize,
        to: SocketAddr,
        out: &mut Batch,
        now: Instant,
    ) -> bool {
        let len = length + OVERHEAD;
        let room = &mut out.room(len)[..len];
        let (header, text) = room.split_first_chunk_mut().expect("it has that length");
        let is_packet = !packet.is_empty();
        let Some(Sending { key, counter }) = self.tunnel.begin_message(is_packet, header, now)
        else {
            return false;
        };
        text[..packet.len()].copy_from_slice(packet);
        text[packet.len()..length].fill(0);
        key.seal(counter, text);
        out.commit(len, OuterHeader { ecn: ecn::bits(packet), ..self.header_to(to) });
        self.sent(len);
        true
    }

    /// Handles the data message number `counter` of session `index`, and decrypts it in place.
    pub(crate) fn handle_data(
        &mut self,
        from: OuterHeader,
        (index, counter): (u32, u64),
        datagram: &mut [u8],
        out: &mut Batch,
        now: Instant,
    ) -> Result<Received, DropReason> {
        let key = self.tunnel.receiving_key(index, counter, now).map_err(reason)?;
        key.open(counter, &mut datagram[HEADER..]).map_err(|_| DropReason::NotAuthentic)?;
        let end = datagram.len() + HEADER - OVERHEAD;
        let checksums = omitted::take_mark(&mut datagram[HEADER..end]);
        let text = &datagram[HEADER..end];
        let is_packet = !text.is_empty();
        let accepted = self.tunnel.accept(index, counter, is_packet, now).map_err(reason)?;
        self.authentic(from, datagram.len());
        let received = match text {
            [] => Received::Keepalive,
            _ => source(text)
                .map(|(len, from)| Received::Packet(len, from, checksums))
                .ok_or(DropReason::Malformed)?,
        };
        // A peer sends liveness requests when it has received nothing from this node. So a request
        // is no sign that this node's packets arrive, and does not count as a response. Nor do
        // its requests for a lane.
        let is_request = |addresses: OverlayAddresses| match received {
            Received::Packet(len, ..) => {
                addresses.is_request(&text[..len])
                    || lane::message::kind_of(text, addresses.own) == Some(REQUEST)
            }
            Received::Keepalive => false,
        };
        if !self.addresses.is_some_and(is_request) {
            self.liveness.received();
            self.last_heard = Some(now);
        }
        if let Received::Packet(len, ..) = received {
            self.handle_echo_reply(index, text.split_at(len), now);
        }
        if accepted.is_confirmation {
            self.handshake_completed(now);
            if self.has_announced {
                // The peer may have restarted.
                self.request_announcement();
                self.carried_packets = self.tunnel.is_busy();
            }
            self.send_queued(self.reply_address(from), out, now);
        }
        Ok(received)
    }

    /// Answers the peer's liveness requests, probes and announcements. These packets, and the
    /// replies to this node's own, are not passed to the kernel.
    pub(crate) fn handle_engine_packet(
        &mut self,
        packet: &[u8],
        node: &LocalNode,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) -> Consumed {
        let Some(addresses) = self.addresses.filter(|_| packet.get(9) == Some(&ICMP)) else {
            return Consumed::No;
        };
        if addresses.is_request(packet) {
            self.send_own_packet(&addresses.reply(), out, drops, now);
            return Consumed::Yes;
        }
        if addresses.is_reply(packet) {
            return Consumed::Yes;
        }
        if let Some(message) = LinkMessage::parse(packet, addresses) {
            self.handle_link_message(message, out, drops, now);
            return Consumed::Yes;
        }
        match (probe::parse(packet, addresses), self.endpoint) {
            (Some(Probe::Request(number)), Some(from)) => {
                let received = self.record().bytes_on_line().received;
                let reply = probe::reply(number, SystemTime::now(), from.ip(), received, addresses);
                self.send_own_packet(&reply, out, drops, now);
                return Consumed::Yes;
            }
            (Some(Probe::Reply(number, data)), Some(from)) => {
                if let Some(number) = shaping::load_probe_number(number) {
                    let reply = Reply { number, clock: data.clock, received: data.received };
                    return Consumed::LoadReply(reply);
                }
                // The clock is read again, because `now` was read before the earlier packets of
                // this batch were handled.
                let now = Instant::now().max(now);
                if let Some(path) = &mut self.path {
                    path.handle_reply(number, data.clock, now);
                    if let Some(sent) = path.sent_at(number) {
                        self.replies.handle_round_trip(now.saturating_duration_since(sent));
                    }
                }
                let source = self.source;
                data.seen_address.into_iter().for_each(|seen| {
                    self.nat.set_seen_address(seen, || source.or_else(|| (node.source_to)(from)));
                });
                return Consumed::Yes;
            }
            _ => {}
        }
        let Some(announcement) = WorkerAnnouncement::parse(packet, addresses) else {
            return Consumed::No;
        };
        if announcement.wants_reply {
            let reply = WorkerAnnouncement::encode(false, &node.worker_keys, addresses);
            self.send_own_packet(&reply, out, drops, now);
        }
        self.announcements_left = 0;
        // The kernel of a peer with another implementation sends this node's own request back.
        if announcement.wants_reply || announcement.worker_keys[..] != node.worker_keys[..] {
            self.has_announced = true;
            self.tunnel.set_peer_is_shoal();
        }
        Consumed::WorkerKeys(announcement.worker_keys)
    }

    fn send(&mut self, len: usize, to: SocketAddr, out: &mut Batch) {
        out.commit(len, self.header_to(to));
        self.sent(len);
    }

    fn header_to(&self, peer: SocketAddr) -> OuterHeader {
        OuterHeader { peer, own: self.source, ecn: 0, needs_common_port: self.path_state.is_chosen }
    }

    fn sent(&mut self, len: usize) {
        self.record.sent(len);
        self.sent_since_tick = true;
    }
}

/// Length of a packet in a message: a multiple of 16 bytes, so that an observer does not see the
/// exact length (section 5.4.6 of WireGuard's paper). Packets of the path's MTU stay as long as
/// they are.
fn padded_length(length: usize, mtu: usize) -> usize {
    length.next_multiple_of(16).min(length.max(mtu))
}

fn reason(refused: Refused) -> DropReason {
    match refused {
        Refused::UnknownSession => DropReason::UnknownSession,
        Refused::Replayed => DropReason::Replayed,
        Refused::NotAuthentic => DropReason::NotAuthentic,
    }
}
