//! The peer table of one worker: its input is datagrams, packets and the time, its output is
//! datagrams and packets. No sockets, no threads.

pub(crate) mod announcement;
pub(crate) mod echo;
pub(crate) mod liveness;
pub(crate) mod nat;
pub(crate) mod path;
pub(crate) mod peer;
pub(crate) mod probe;
pub(crate) mod routes;
pub(crate) mod session;
pub(crate) mod set;
pub(crate) mod validation;

use crate::{
    address::OuterHeader,
    drops::{DropReason, Drops},
    packet::{ecn, mss, omitted::Checksums},
    worker::{TICK, batch::Batch},
};
use echo::OverlayAddresses;
use routes::{LastRoute, Routes, destination};
use session::{Consumed, HEADER, LocalNode, PeerSession, Received, endpoint::PathEvent};
use shoal_maps::peer_of_index;
use shoal_wireguard::{Admission, Cipher, HandshakeLimiter, Initiation, Message};
use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// Handshake messages per second and worker that are handled without a cookie, the proof of the
/// sender's address: some 20 ms of CPU time.
pub(crate) const HANDSHAKES_PER_SECOND: u64 = 100;
/// An idle session is checked once in this many ticks, so that a thousand idle peers cost almost
/// nothing.
const IDLE_TICKS: u32 = 4;

/// Ticks after which this node's own address is checked: five seconds.
const SOURCE_TICKS: u32 = 20;

/// Time between two ticks of a worker without sessions, which has no timers to run.
const UNUSED_INTERVAL: Duration = Duration::from_secs(60);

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
    /// This worker, in this session.
    Session(&'a mut PeerSession),
    /// The first worker, which serves every peer.
    FirstWorker,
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
    /// This node's overlay address, if it is known.
    own_address: Option<Ipv4Addr>,
    /// The address of one peer outside the tunnel, and this node's address towards it.
    last_source: Option<(IpAddr, IpAddr)>,
    /// Peers that announced their workers' keys.
    announced: Vec<(u32, Vec<[u8; 32]>)>,
    /// Only the first worker has any.
    path_events: Vec<PathEvent>,
    ticks: u32,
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
            limiter: HandshakeLimiter::new(&key, HANDSHAKES_PER_SECOND, Instant::now()),
            sessions: HashMap::new(),
            available: HashSet::new(),
            needed: Vec::new(),
            routes: Arc::default(),
            last_routes: Default::default(),
            device_mtu,
            own_address: None,
            last_source: None,
            announced: Vec::new(),
            path_events: Vec::new(),
            ticks: 0,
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
            self.sessions.values_mut().for_each(|session| session.set_device_mtu(mtu));
        }
    }

    /// Applies a new set of peers. Sessions of peers that stay are not touched.
    pub(crate) fn apply(&mut self, update: PeerTableUpdate) {
        let addresses = update.peers.iter().find_map(|peer| peer.addresses);
        self.own_address = addresses.map(|addresses| addresses.own);
        let mut sessions = std::mem::take(&mut self.sessions);
        sessions.extend(update.new_sessions);
        let available = std::mem::take(&mut self.available);
        for peer in update.peers.iter() {
            if available.contains(&peer.number) {
                self.available.insert(peer.number);
            }
            let Some(mut session) = sessions.remove(&peer.number) else { continue };
            session.set_overlay_addresses(peer.addresses);
            session.set_cipher(peer.cipher);
            session.set_source_lookup(self.node.source_to);
            if self.is_first {
                session.set_keepalive(peer.keepalive);
                session.set_device_mtu(self.device_mtu);
                peer.endpoint.into_iter().for_each(|endpoint| session.set_endpoint(endpoint));
            }
            self.sessions.insert(peer.number, session);
        }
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
        if !self.hands_over {
            session.prepare(out, now);
        }
        self.sessions.insert(peer, session);
    }

    /// Sets whether another engine replaces this one. If the other engine fails, this is called
    /// with false. Then all peers get new sessions, since they may have changed to the other
    /// engine's.
    pub(crate) fn set_hands_over(
        &mut self,
        hands_over: bool,
        out: &mut Batch,
        now: Instant,
        flush: impl Fn(&mut Batch),
    ) {
        if self.hands_over && !hands_over {
            for session in self.sessions.values_mut() {
                session.renew(out, now);
                if out.is_full() {
                    flush(out);
                }
            }
        }
        self.hands_over = hands_over;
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

    pub(crate) fn take_path_events(&mut self) -> Vec<PathEvent> {
        std::mem::take(&mut self.path_events)
    }

    pub(crate) fn session_of(&mut self, peer: u32) -> Option<&mut PeerSession> {
        self.sessions.get_mut(&peer)
    }

    /// See [`PeerSession::retry`].
    pub(crate) fn retry(&mut self, peer: u32, out: &mut Batch, now: Instant) {
        if !self.hands_over
            && let Some(session) = self.sessions.get_mut(&peer)
        {
            session.retry(out, &self.drops, now);
        }
    }

    /// Starts to check whether the peer responds, because another worker waits for its response.
    pub(crate) fn expect_response(&mut self, peer: u32) {
        self.sessions.get_mut(&peer).into_iter().for_each(PeerSession::expect_response);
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
            session.retire_if_doubtful(now);
            session.follow_first_worker();
        }
        match session {
            // The peer's first worker receives everything that takes a detour.
            Some(session) if !self.is_first && session.has_detour() => Ok(SendVia::FirstWorker),
            // No handshake may begin: the peer would prefer its session to the other engine's.
            Some(session) if self.hands_over && !session.is_up(now) => match self.is_first {
                true => Err(DropReason::NoAnswer),
                false => Ok(SendVia::FirstWorker),
            },
            Some(session) if self.is_first || session.is_ready(now) => {
                Ok(SendVia::Session(session))
            }
            None if self.is_first => Err(DropReason::NoPeer),
            Some(session) => {
                session.prepare(out, now);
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
            Some(Message::Data { receiver, counter }) => {
                self.handle_data(from, (receiver, counter), datagram, out, now)
            }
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
        let session = receiver.and_then(|index| self.sessions.get_mut(&peer_of_index(index)));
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
        let result = match self.sessions.get_mut(&peer) {
            Some(session) => session
                .handle_initiation(from, initiation, out, now)
                .map(|()| self.path_events.extend(session.take_new_source())),
            None => Err(DropReason::UnknownPeer),
        };
        result.unwrap_or_else(|reason| self.drops.count(reason, 1));
    }

    /// How long the next tick can wait if the table gets no input meanwhile.
    pub(crate) fn tick_interval(&self) -> Duration {
        if self.sessions.is_empty() {
            UNUSED_INTERVAL
        } else if self.sessions.values().all(PeerSession::is_idle) {
            TICK * IDLE_TICKS
        } else {
            TICK
        }
    }

    /// Runs the timers of all sessions. Call it every 250 ms, or after [`Self::tick_interval`].
    /// `flush` is called when a batch is full. Datagrams in `unfragmented` must be sent with DF set.
    pub(crate) fn tick(
        &mut self,
        out: &mut Batch,
        unfragmented: &mut Batch,
        now: Instant,
        mut flush: impl FnMut(&mut Batch, &mut Batch),
    ) {
        self.limiter.tick(now);
        // This call also stands for the ticks that the worker has slept through.
        let passed = now.saturating_duration_since(self.last_tick);
        let steps = (passed.div_duration_f64(TICK) as u32).max(1);
        self.last_tick = now;
        self.ticks = self.ticks.wrapping_add(steps);
        if self.is_first && self.ticks % SOURCE_TICKS < steps {
            self.check_source();
        }
        for (number, session) in &mut self.sessions {
            let idle_tick = number.wrapping_add(self.ticks) % IDLE_TICKS < steps;
            if !idle_tick && session.is_idle() {
                continue;
            }
            session.tick(&self.node, out, unfragmented, &self.drops, now);
            if session.is_handshake_overdue() {
                self.path_events.extend(session.silence());
            }
            if out.is_full() || unfragmented.is_full() {
                flush(out, unfragmented);
            }
        }
    }

    /// Measures all paths again if this node has another address outside the tunnel than before. It
    /// may be behind a NAT device now.
    fn check_source(&mut self) {
        let direct = self.sessions.iter().filter(|(_, session)| !session.has_detour());
        let endpoints = direct.filter_map(|(peer, s)| Some((peer, s.endpoint()?)));
        let Some((_, to)) = endpoints.min_by_key(|(peer, _)| **peer) else { return };
        let Some(source) = (self.node.source_to)(to) else { return };
        let last = self.last_source.replace((to.ip(), source));
        if last.is_some_and(|(peer, last)| peer == to.ip() && last != source) {
            self.sessions.values_mut().for_each(PeerSession::path_changed);
        }
    }

    /// Starts a measurement of the path to every peer.
    pub(crate) fn probe_paths(
        &mut self,
        out: &mut Batch,
        now: Instant,
        flush: impl Fn(&mut Batch),
    ) {
        for session in self.sessions.values_mut() {
            session.probe_path(out, now);
            if out.is_full() {
                flush(out);
            }
        }
    }

    /// Checks which peers respond. `late`: this check is later than it should be. Returns whether
    /// responses are missing, and whether a peer became unresponsive or responds again. Peers that
    /// get an echo request are added to `requested`.
    pub(crate) fn check_liveness(
        &mut self,
        out: &mut Batch,
        now: Instant,
        late: bool,
        requested: &mut Vec<u32>,
        mut flush: impl FnMut(&mut Batch),
    ) -> (bool, bool) {
        let (mut is_waiting, mut changed) = (false, false);
        for (peer, session) in &mut self.sessions {
            let check = session.check_liveness(out, &self.drops, now, late);
            is_waiting |= check.is_waiting;
            changed |= check.changed;
            if check.is_overdue {
                self.path_events.extend(session.silence());
            }
            requested.extend(check.send_request.then_some(*peer));
            if out.is_full() {
                flush(out);
            }
        }
        (is_waiting, changed)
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
