//! The peer table of one worker: its input is datagrams, packets and the time, its output is
//! datagrams and packets. No sockets, no threads.

pub(crate) mod announcement;
pub(crate) mod echo;
pub(crate) mod health;
pub(crate) mod link_mtu;
pub(crate) mod liveness;
pub(crate) mod nat;
pub(crate) mod path;
pub(crate) mod peer;
pub(crate) mod probe;
pub(crate) mod routes;
mod schedule;
pub(crate) mod session;
pub(crate) mod set;
pub(crate) mod survey;
mod timers;
pub(crate) mod validation;

use crate::{
    address::OuterHeader,
    detours::placeholder,
    drops::{DropReason, Drops},
    packet::{ecn, mss, omitted::Checksums},
    worker::batch::Batch,
};
use echo::OverlayAddresses;
use health::Health;
use routes::{LastRoute, Routes, destination};
use schedule::Schedule;
use session::{Consumed, HEADER, LocalNode, PeerSession, Received, endpoint::PathEvent};
use shoal_maps::peer_of_index;
use shoal_paths::{Budget, Member};
use shoal_shaper::Reply;
use shoal_wireguard::{Admission, Cipher, HandshakeLimiter, Initiation, Message};
use std::{
    collections::{HashMap, HashSet},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};
use survey::Survey;

/// Handshake messages per second and worker that are handled without a cookie, the proof of the
/// sender's address: some 20 ms of CPU time.
pub(crate) const HANDSHAKES_PER_SECOND: u64 = 100;
/// The same for responses, which must cover all the handshakes that the budget allows in a second.
const RESPONSES_PER_SECOND: u64 = Budget::PACKETS_PER_SECOND as u64 * (Budget::BURST.as_secs() + 1);
/// Up to this many peers are connected and measured before they have traffic. That fits into one
/// burst of the budget.
pub(crate) const FEW_PEERS: usize = 7;

/// The whole set of peers, with the changes since the previous set.
pub(crate) struct PeerTableUpdate {
    /// Sessions of new peers, for the first worker.
    pub(crate) new_sessions: Vec<(u32, PeerSession)>,
    pub(crate) peers: Arc<[PeerUpdate]>,
    pub(crate) routes: Arc<Routes>,
}

/// One peer of a [`PeerTableUpdate`].
pub(crate) struct PeerUpdate {
    /// Identifies the peer while it is in the set. A peer that is removed and added again gets
    /// another number.
    pub(crate) number: u32,
    /// Set only if the configured endpoint has changed. Otherwise the learned endpoint stays.
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) keepalive: Option<u16>,
    pub(crate) addresses: Option<OverlayAddresses>,
    pub(crate) cipher: Cipher,
}

/// The worker that sends a packet.
pub(crate) enum SendVia<'a> {
    /// This worker, in this session with the peer of this number.
    Session(u32, &'a mut PeerSession),
    /// The first worker, which serves every peer.
    FirstWorker,
}

/// A reply to one of the shaper's probes.
pub(crate) struct LoadReply {
    pub(crate) peer: u32,
    pub(crate) reply: Reply,
    pub(crate) at: Instant,
}

pub(crate) struct PeerTable {
    node: LocalNode,
    /// The first worker has a session with each peer and reports the peers' state.
    is_first: bool,
    limiter: HandshakeLimiter,
    /// By the peer's number.
    sessions: HashMap<u32, PeerSession>,
    /// Peers that have a worker with this one's number, but no session with it yet.
    available: HashSet<u32>,
    /// Available peers with which a session is needed now.
    needed: Vec<u32>,
    routes: Arc<Routes>,
    /// The last route of packets from the kernel, and that of packets from peers.
    last_routes: [LastRoute; 2],
    device_mtu: u16,
    /// The MTU of this node's uplink.
    link_mtu: u16,
    /// This node's overlay address, if it is known.
    own_address: Option<Ipv4Addr>,
    last_source: Option<timers::Source>,
    next_source_check: Instant,
    /// Whether an anchor sees this node at a translated address.
    is_behind_nat: bool,
    /// Peers that announced their workers' keys.
    announced: Vec<(u32, Vec<[u8; 32]>)>,
    /// Only the first worker has any.
    path_events: Vec<PathEvent>,
    /// The worker takes them after each pass.
    load_replies: Vec<LoadReply>,
    has_few_peers: bool,
    schedule: Schedule,
    survey: Survey,
    health: Health,
    /// Peers by the addresses from which their messages are expected. Empty if there are few, because
    /// they all get a handshake anyway.
    senders: HashMap<SocketAddr, u32>,
    /// Peers with traffic that the first worker does not see.
    used: Vec<u32>,
    /// Peers whose checks have begun.
    checked: Vec<u32>,
    last_tick: Instant,
    /// Whether another engine replaces this one. It begins all new sessions.
    hands_over: bool,
    drops: Arc<Drops>,
}

impl PeerTable {
    /// `key`: the worker's public key. `is_first`: whether it is the first worker.
    pub(crate) fn new(
        key: [u8; 32],
        is_first: bool,
        node: LocalNode,
        device_mtu: u16,
        drops: Arc<Drops>,
    ) -> PeerTable {
        PeerTable {
            node,
            is_first,
            limiter: HandshakeLimiter::new(&key, RESPONSES_PER_SECOND, Instant::now()),
            sessions: HashMap::new(),
            available: HashSet::new(),
            needed: Vec::new(),
            routes: Arc::default(),
            last_routes: Default::default(),
            device_mtu,
            link_mtu: link_mtu::ETHERNET_MTU,
            own_address: None,
            last_source: None,
            next_source_check: Instant::now(),
            is_behind_nat: false,
            announced: Vec::new(),
            path_events: Vec::new(),
            load_replies: Vec::new(),
            has_few_peers: true,
            schedule: Schedule::default(),
            survey: Survey::new(u16::from_le_bytes([key[0], key[1]])),
            health: Health::new(Instant::now()),
            senders: HashMap::new(),
            used: Vec::new(),
            checked: Vec::new(),
            last_tick: Instant::now(),
            hands_over: false,
            drops,
        }
    }

    /// This node's overlay address.
    pub(crate) fn own_address(&self) -> Option<Ipv4Addr> {
        self.own_address
    }

    /// The device has another MTU.
    pub(crate) fn set_device_mtu(&mut self, mtu: u16) {
        self.device_mtu = mtu;
        if self.is_first {
            self.change_all(|session| session.set_device_mtu(mtu));
        }
    }

    /// This node's uplink has another MTU. Only the first worker needs it.
    pub(crate) fn set_link_mtu(&mut self, mtu: u16, now: Instant) {
        if std::mem::replace(&mut self.link_mtu, mtu) != mtu {
            self.change_all(|session| session.set_link_mtu(mtu, now));
        }
    }

    fn change_all(&mut self, mut change: impl FnMut(&mut PeerSession)) {
        for (peer, session) in &mut self.sessions {
            change(session);
            self.schedule.wake(*peer, &mut session.slot);
        }
    }

    /// Applies a new set of peers. Sessions of peers that stay are not touched.
    pub(crate) fn apply(&mut self, update: PeerTableUpdate) {
        let addresses = update.peers.iter().find_map(|peer| peer.addresses);
        self.own_address = addresses.map(|addresses| addresses.own);
        let mut sessions = std::mem::take(&mut self.sessions);
        sessions.extend(update.new_sessions);
        let available = std::mem::take(&mut self.available);
        self.has_few_peers = update.peers.len() <= FEW_PEERS;
        self.senders.clear();
        let mut rotation = Vec::new();
        for peer in update.peers.iter() {
            if available.contains(&peer.number) {
                self.available.insert(peer.number);
            }
            let Some(mut session) = sessions.remove(&peer.number) else { continue };
            session.set_overlay_addresses(peer.addresses);
            session.set_cipher(peer.cipher);
            session.set_among_few(self.has_few_peers);
            session.set_source_lookup(self.node.source_to);
            if self.is_first {
                session.set_keepalive(peer.keepalive);
                session.set_behind_nat(self.is_behind_nat);
                session.set_device_mtu(self.device_mtu);
                session.set_link_mtu(self.link_mtu, self.last_tick);
                peer.endpoint.into_iter().for_each(|endpoint| session.set_endpoint(endpoint));
            }
            if self.is_first
                && !self.has_few_peers
                && let Some(addresses) = peer.addresses
            {
                rotation.push(peer.number);
                self.senders.insert(placeholder(Member(addresses.peer)), peer.number);
                self.senders.extend(session.endpoint().map(|endpoint| (endpoint, peer.number)));
            }
            self.schedule.wake(peer.number, &mut session.slot);
            self.sessions.insert(peer.number, session);
        }
        self.survey.set_rotation(rotation);
        self.set_routes(update.routes);
    }

    pub(crate) fn set_routes(&mut self, routes: Arc<Routes>) {
        self.routes = routes;
        self.last_routes = Default::default();
    }

    /// Sets whether a peer has a worker with this one's number. Removes the present session with
    /// the peer.
    pub(crate) fn set_available(&mut self, peer: u32, is_available: bool) {
        self.sessions.remove(&peer);
        self.available.remove(&peer);
        self.available.extend(is_available.then_some(peer));
    }

    /// Adds the session with an available peer. Begins a handshake, except during a handover.
    pub(crate) fn add_session(
        &mut self,
        peer: u32,
        mut session: PeerSession,
        out: &mut Batch,
        now: Instant,
    ) {
        self.available.remove(&peer);
        session.set_among_few(self.has_few_peers);
        if !self.hands_over {
            session.prepare(out, now);
        }
        self.schedule.wake(peer, &mut session.slot);
        self.sessions.insert(peer, session);
    }

    /// Sets whether another engine replaces this one. If the other engine fails, this is called
    /// with false. Then sessions are renewed, since peers may have changed to the other engine's.
    pub(crate) fn set_hands_over(
        &mut self,
        hands_over: bool,
        out: &mut Batch,
        now: Instant,
        flush: impl Fn(&mut Batch),
    ) {
        if self.hands_over && !hands_over {
            let has_few_peers = self.has_few_peers;
            self.change_all(|session| {
                if has_few_peers || session.is_up(now) {
                    session.renew(out, now);
                }
                if out.is_full() {
                    flush(out);
                }
            });
        }
        self.hands_over = hands_over;
    }

    /// See [`PeerSession::take_over`].
    pub(crate) fn take_over(&mut self, peer: u32, out: &mut Batch, now: Instant) {
        if let Some(session) = self.session_of(peer) {
            session.take_over(out, now);
        }
    }

    /// Whether a message is for this engine, and not for another one that shares its port.
    pub(crate) fn is_for_this_engine(&self, message: &[u8]) -> bool {
        let receiver = Message::parse(message).and_then(|message| message.receiver());
        receiver.is_none_or(|index| self.sessions.contains_key(&peer_of_index(index)))
    }

    /// Peers with which a session was needed since the last call.
    pub(crate) fn take_needed(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.needed)
    }

    /// Peers that announced their workers' keys since the last call.
    pub(crate) fn take_announced(&mut self) -> Vec<(u32, Vec<[u8; 32]>)> {
        std::mem::take(&mut self.announced)
    }

    /// Peers whose traffic has to be reported to the first worker.
    pub(crate) fn take_used(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.used)
    }

    /// Peers whose checks have begun since the last call.
    pub(crate) fn take_checked(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.checked)
    }

    pub(crate) fn take_path_events(&mut self) -> Vec<PathEvent> {
        std::mem::take(&mut self.path_events)
    }

    pub(crate) fn has_load_replies(&self) -> bool {
        !self.load_replies.is_empty()
    }

    pub(crate) fn take_load_replies(&mut self) -> Vec<LoadReply> {
        std::mem::take(&mut self.load_replies)
    }

    pub(crate) fn contains(&self, peer: u32) -> bool {
        self.sessions.contains_key(&peer)
    }

    /// Wakes the session, since the caller may change it.
    pub(crate) fn session_of(&mut self, peer: u32) -> Option<&mut PeerSession> {
        let session = self.sessions.get_mut(&peer)?;
        self.schedule.wake(peer, &mut session.slot);
        Some(session)
    }

    /// See [`PeerSession::retry`].
    pub(crate) fn retry(&mut self, peer: u32, out: &mut Batch, now: Instant) {
        if !self.hands_over
            && let Some(session) = self.sessions.get_mut(&peer)
        {
            self.schedule.wake(peer, &mut session.slot);
            session.retry(out, &self.drops, now);
        }
    }

    /// Starts to check whether the peer responds, because another worker waits for its response.
    pub(crate) fn expect_response(&mut self, peer: u32) {
        self.session_of(peer).into_iter().for_each(PeerSession::expect_response);
    }

    /// Sends a packet of the lane's thread.
    pub(crate) fn send_for_lane(
        &mut self,
        peer: u32,
        packet: &[u8],
        out: &mut Batch,
        now: Instant,
    ) {
        if let Some(session) = self.sessions.get_mut(&peer) {
            self.schedule.wake(peer, &mut session.slot);
            session.send_for_lane(packet, out, &self.drops, now);
        }
    }

    /// Finds the session, or the worker, that sends `packet` from the kernel.
    pub(crate) fn route(
        &mut self,
        packet: &[u8],
        out: &mut Batch,
        now: Instant,
    ) -> Result<SendVia<'_>, DropReason> {
        let address = destination(packet).ok_or(DropReason::Malformed)?;
        let peer = self.last_routes[0].peer_of(address, &self.routes).ok_or(DropReason::NoPeer)?;
        let mut session = self.sessions.get_mut(&peer);
        if let Some(session) = &mut session {
            self.schedule.wake(peer, &mut session.slot);
            if !self.hands_over {
                session.retire_if_stale(now);
            }
            session.retire_if_doubtful(now);
            session.follow_first_worker();
        }
        match session {
            // The peer's first worker receives everything that takes a detour.
            Some(session) if !self.is_first && session.has_detour() => Ok(SendVia::FirstWorker),
            Some(session) if !self.is_first && session.is_shaped() => Ok(SendVia::FirstWorker),
            // No handshake may begin: the peer would prefer its session to the other engine's.
            Some(session) if self.hands_over && !session.is_up(now) => match self.is_first {
                true => Err(DropReason::NoAnswer),
                false => Ok(SendVia::FirstWorker),
            },
            Some(session) if self.is_first || session.is_ready(now) => {
                Ok(SendVia::Session(peer, session))
            }
            None if self.is_first => Err(DropReason::NoPeer),
            Some(session) => {
                session.handle_diverted_packet(out, now);
                Ok(SendVia::FirstWorker)
            }
            None => {
                self.needed.extend(self.available.take(&peer));
                Ok(SendVia::FirstWorker)
            }
        }
    }

    /// Handles any datagram from the network but an initiation. Returns the length of the packet
    /// for the kernel, if there is one: it is in `datagram`, behind the [header](HEADER). Replies
    /// go to `out`.
    pub(crate) fn handle_datagram(
        &mut self,
        from: OuterHeader,
        datagram: &mut [u8],
        out: &mut Batch,
        now: Instant,
    ) -> Option<(usize, Checksums)> {
        let result = match Message::parse(datagram) {
            Some(Message::Data { receiver, counter }) => self
                .handle_data(from, (receiver, counter), datagram, out, now)
                .inspect_err(|_| self.handle_stray_message(from.peer, out, now)),
            Some(Message::Response(response)) => admit(&mut self.limiter, from, response, out)
                .and_then(|()| {
                    let session = self.session(datagram)?;
                    session.handle_response(from, response, out, now)?;
                    let event = session.take_new_source();
                    self.path_events.extend(event);
                    Ok(None)
                }),
            Some(Message::Cookie(cookie)) => self
                .session(datagram)
                .and_then(|session| session.handle_cookie(cookie, now))
                .map(|()| None),
            Some(Message::Initiation(_)) | None => Err(DropReason::Malformed),
        };
        result.unwrap_or_else(|reason| {
            self.drops.count(reason, 1);
            None
        })
    }

    fn handle_stray_message(&mut self, from: SocketAddr, out: &mut Batch, now: Instant) {
        if !self.hands_over
            && let Some(peer) = self.senders.get(&from)
            && let Some(session) = self.session_of(*peer)
        {
            session.handle_stray_message(out, now);
        }
    }

    fn handle_data(
        &mut self,
        from: OuterHeader,
        message: (u32, u64),
        datagram: &mut [u8],
        out: &mut Batch,
        now: Instant,
    ) -> Result<Option<(usize, Checksums)>, DropReason> {
        let peer = peer_of_index(message.0);
        let session = self.sessions.get_mut(&peer).ok_or(DropReason::UnknownSession)?;
        self.schedule.wake(peer, &mut session.slot);
        let received = session.handle_data(from, message, datagram, out, now)?;
        self.path_events.extend(session.take_new_source());
        match received {
            Received::Keepalive => Ok(None),
            Received::Packet(len, source, checksums)
                if self.last_routes[1].peer_of(source, &self.routes) == Some(peer) =>
            {
                let packet = &mut datagram[HEADER..HEADER + len];
                match session.handle_engine_packet(packet, &self.node, out, &self.drops, now) {
                    Consumed::No => {
                        let is_of_lane = |own| crate::lane::message::kind_of(packet, own).is_some();
                        if !self.own_address.is_some_and(is_of_lane) {
                            session.handle_delivery(len, now);
                        }
                        // The local kernel sends TCP segments of the size (MSS) that the peer's SYN
                        // offers.
                        let path_mtu = session.path_mtu();
                        if let Some(mtu) = path_mtu.filter(|mtu| *mtu < self.device_mtu.into()) {
                            mss::clamp(packet, mtu);
                        }
                        if from.ecn == ecn::MARKED {
                            ecn::mark(packet);
                        }
                        if checksums == Checksums::Present {
                            session.waive_checksums(len, out, now);
                        }
                        Ok(Some((len, checksums)))
                    }
                    Consumed::Yes => Ok(None),
                    Consumed::LoadReply(reply) => {
                        self.load_replies.push(LoadReply { peer, reply, at: Instant::now() });
                        Ok(None)
                    }
                    Consumed::WorkerKeys(keys) => {
                        self.announced.push((peer, keys));
                        Ok(None)
                    }
                }
            }
            Received::Packet(..) => Err(DropReason::SourceNotAllowed),
        }
    }

    /// The session that a message is for.
    fn session(&mut self, message: &[u8]) -> Result<&mut PeerSession, DropReason> {
        let receiver = Message::parse(message).and_then(|message| message.receiver());
        let session = receiver.and_then(|index| self.session_of(peer_of_index(index)));
        session.ok_or(DropReason::UnknownSession)
    }

    /// Answers a handshake that a peer has begun and that
    /// [`HandshakeDemux`](crate::handshakes::demux::HandshakeDemux) has admitted.
    pub(crate) fn handle_initiation(
        &mut self,
        peer: u32,
        from: OuterHeader,
        initiation: Initiation,
        out: &mut Batch,
        now: Instant,
    ) {
        let Some(session) = self.session_of(peer) else {
            return self.drops.count(DropReason::UnknownPeer, 1);
        };
        match session
            .handle_initiation(from, initiation, out, now)
            .map(|()| session.take_new_source())
        {
            Ok(event) => self.path_events.extend(event),
            Err(reason) => self.drops.count(reason, 1),
        }
    }
}

/// Checks that a handshake message is for the limiter's worker. Above the limit its sender gets a
/// cookie instead of an answer.
pub(crate) fn admit(
    limiter: &mut HandshakeLimiter,
    from: OuterHeader,
    message: &[u8],
    out: &mut Batch,
) -> Result<(), DropReason> {
    match limiter.admit(from.peer, message) {
        Admission::Accepted => Ok(()),
        Admission::Cookie(cookie) => {
            out.room(cookie.len())[..cookie.len()].copy_from_slice(&cookie);
            out.commit(cookie.len(), OuterHeader { ecn: 0, ..from });
            Err(DropReason::UnderLoad)
        }
        Admission::TooMany => Err(DropReason::UnderLoad),
        Admission::Rejected => Err(DropReason::NotAuthentic),
    }
}

#[cfg(test)]
mod tests;
